//! The `status` command.

use std::time::{Duration, Instant};

use kvorum_cli::{CommandError, ParsedArgs, go};
use kvorum_findings::{Health, Overview};

use super::load_settings;
use super::survey::{facts, probe};
use crate::output::status::{StopVerdict, print_status};
use crate::settings::GlobalSettings;

const NOT_WELL: u8 = 1;
/// Also the time that a member has to apply what the leader had at the last look.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run_status(line: ParsedArgs) -> Result<(), CommandError> {
    match print_when_ready(line)
        .await
        .map_err(super::as_doctor_error)?
    {
        true => Ok(()),
        false => Err(CommandError::silent(NOT_WELL)),
    }
}

/// Returns whether all is well, or with `--can-stop`, whether that is safe.
async fn print_when_ready(mut line: ParsedArgs) -> Result<bool, CommandError> {
    if !line.arguments.is_empty() {
        return Err(CommandError::error(
            "status takes only flags, as in `status --can-stop m1`",
        ));
    }
    // An empty name comes from an unset shell variable, and must not pass for no question.
    let name = line
        .is_flag_set("can-stop")
        .then(|| line.string_flag("can-stop"));
    let settings = load_settings(&mut line).await?;
    let is_json = settings.printer.wants_json()?;
    let (waits, timeout) = (line.bool_flag("wait"), line.duration_flag("timeout"));
    if line.is_flag_set("timeout") && !waits {
        return Err(CommandError::error("--timeout needs --wait"));
    }
    let (started, mut goal) = (Instant::now(), None);
    loop {
        let may_wait = waits && (timeout.is_zero() || started.elapsed() < timeout);
        match look(&settings, goal).await? {
            Err(nobody) if !may_wait => return Err(nobody),
            Err(_) => goal = None,
            Ok(overview) => {
                let verdict = name
                    .as_deref()
                    .map(|name| judge_stop(&overview, name))
                    .transpose()?;
                let is_well = verdict
                    .as_ref()
                    .map_or(overview.is_healthy(), |it| it.obstacle.is_none());
                let needs_goal = goal.is_none()
                    && overview
                        .members
                        .iter()
                        .any(|it| it.health == Health::Behind);
                if !needs_goal && (is_well || !may_wait) {
                    print_status(&overview, verdict.as_ref(), is_json);
                    return Ok(is_well);
                }
                goal = overview.leader_applied;
            }
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// The inner error says that no member answers, which may change.
async fn look(
    settings: &GlobalSettings,
    goal: Option<u64>,
) -> Result<Result<Overview, CommandError>, CommandError> {
    let given = probe::probe_given_endpoints(settings, "doctor").await?;
    if let Err(nobody) = probe::require_answer(&given) {
        return Ok(Err(nobody));
    }
    let probes = probe::probe_other_members(settings, given, "doctor").await?;
    Ok(Ok(Overview::new(&facts::combine(&probes), goal)))
}

fn judge_stop(overview: &Overview, name: &str) -> Result<StopVerdict, CommandError> {
    let (found, quoted) = (
        Vec::from_iter(overview.find(name.trim())),
        go::quote(name.as_bytes()),
    );
    match found[..] {
        [member] => Ok(StopVerdict {
            name: member.name.clone(),
            obstacle: overview.check_stop(member.id).err(),
        }),
        // Without a quorum, the names may be unknown.
        [] if overview.can_lose.is_none() => Ok(StopVerdict {
            name: name.to_owned(),
            obstacle: Some("the cluster has no healthy quorum".to_owned()),
        }),
        [] => {
            let names = overview
                .members
                .iter()
                .map(|it| go::quote(it.name.as_bytes()));
            let names = Vec::from_iter(names).join(", ");
            Err(CommandError::error(format!(
                "no member is named {quoted}; there are {names}"
            )))
        }
        _ => Err(CommandError::error(format!(
            "several members are named {quoted}; use an ID"
        ))),
    }
}
