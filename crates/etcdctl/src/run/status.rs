//! The `status` command.

use std::time::{Duration, Instant};

use kvorum_cli::{CommandError, ParsedArgs, go, print_stderr};
use kvorum_client::{Code, Error};
use kvorum_findings::{CHECKS, EndpointFacts, Overview};

use super::doctor::skipped_checks;
use super::load_settings;
use super::survey::facts;
use super::survey::probe::{self, Probe};
use crate::output::findings::SkippedChecks;
use crate::output::status::{StopVerdict, describe_wait, print_status};
use crate::settings::GlobalSettings;

const NOT_WELL: u8 = 1;
/// Also the time that a member has to apply what the leader had at the last look.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// A restart takes less, so scripts normally print only the result.
const QUIET_WAIT: Duration = Duration::from_secs(10);
/// A look that is under way at the end of `--timeout` gets this much longer for each of its three steps, so that one silent
/// member does not cost the answers of the others.
const LAST_STEP_TIME: Duration = Duration::from_secs(1);
const PROOF_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn run_status(line: ParsedArgs) -> Result<(), CommandError> {
    kvorum_cli::set_failed_write_code(super::doctor::FAILURE);
    let is_well = print_when_ready(line).await;
    match is_well.map_err(super::as_doctor_error)? {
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
    let (started, mut goal, mut reported) = (Instant::now(), None, String::new());
    let end = started
        .checked_add(timeout)
        .filter(|_| waits && !timeout.is_zero());
    let judge = |overview: &Overview| {
        let verdict = name.as_deref().map(|name| judge_stop(overview, name));
        let verdict = verdict.transpose()?;
        let is_well = (verdict.as_ref()).map_or(overview.is_healthy(), |it| it.obstacle.is_none());
        Ok::<_, CommandError>((verdict, is_well))
    };
    let mut last_fault = None;
    loop {
        let mut seen = look(&settings, goal, name.is_some(), end).await?;
        // In a look that was cut short, a member that is only slow to answer would seem to be broken.
        let is_cut_short = end.is_some_and(|end| end.elapsed() >= LAST_STEP_TIME);
        if let Some(earlier) = last_fault.take().filter(|_| is_cut_short)
            && !(seen.as_ref()).is_ok_and(|(it, _)| matches!(judge(it), Ok((_, true))))
        {
            seen = Ok(earlier);
        }
        // The next look would begin this long after the end.
        let overrun =
            end.and_then(|end| (Instant::now() + LOOK_INTERVAL).checked_duration_since(end));
        let may_wait = waits && overrun.is_none_or(|it| it < LOOK_INTERVAL);
        let reason = match seen {
            Err(nobody) if !may_wait => return Err(nobody),
            Err(_) => {
                goal = None;
                "no member answers, or none can check the password".to_owned()
            }
            Ok((overview, skipped)) => {
                let (verdict, is_well) = judge(&overview)?;
                let needs_goal = goal.is_none()
                    && overview.needs_second_look()
                    && overrun.is_none_or(|it| it < LAST_STEP_TIME);
                if !needs_goal && (is_well || !may_wait) {
                    print_status(&overview, &skipped, verdict.as_ref(), is_json);
                    return Ok(is_well);
                }
                goal = overview.leader_applied;
                let reason = describe_wait(&overview);
                last_fault = (!is_well).then_some((overview, skipped));
                reason
            }
        };
        if may_wait && started.elapsed() >= QUIET_WAIT && reason != reported {
            print_stderr(&format!("Waiting: {reason}"));
            reported = reason;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// The inner error says that no member answers or can check the password, which may change.
async fn look(
    settings: &GlobalSettings,
    goal: Option<u64>,
    needs_proof: bool,
    end: Option<Instant>,
) -> Result<Result<(Overview, Vec<SkippedChecks>), CommandError>, CommandError> {
    let deadline = || end.map(|end| end.max(Instant::now()) + LAST_STEP_TIME);
    let given = probe::probe_given_endpoints(settings, "doctor", deadline()).await?;
    if let Err(nobody) = probe::require_answer(&given) {
        return Ok(Err(nobody));
    }
    let probes = probe::probe_other_members(settings, given, "doctor", deadline()).await?;
    match require_own_answers(&probes) {
        // A member can name a leader before logins work again, or just after this probe's has failed.
        Err(refusal) if probes.iter().any(|it| it.lacks_login) => return Ok(Err(refusal)),
        answered => answered?,
    }
    let mut cluster = facts::combine(&probes);
    if needs_proof {
        let ask = |it: &EndpointFacts| {
            tokio::spawn(reaches_quorum(
                settings.for_endpoint(&it.endpoint),
                it.leader.is_some(),
                deadline(),
            ))
        };
        let answers = Vec::from_iter(cluster.endpoints.iter().map(ask));
        for (endpoint, answer) in cluster.endpoints.iter_mut().zip(answers) {
            let is_confirmed = answer.await.unwrap_or_default();
            endpoint.leader = endpoint.leader.filter(|_| is_confirmed);
        }
    }
    let vital = Vec::from_iter(CHECKS.iter().filter(|it| it.is_vital));
    let skipped = skipped_checks(&cluster, &probes, &vital);
    Ok(Ok((Overview::new(&cluster, goal), skipped)))
}

/// Otherwise a healthy cluster would seem to be down.
fn require_own_answers(probes: &[Probe]) -> Result<(), CommandError> {
    let answering = || probes.iter().filter(|it| it.id().is_some());
    let is_refused = |it: &Probe| {
        it.is_serving
            && it.status.is_none()
            && it.metrics.value("etcd_server_has_leader") == Some(1.0)
    };
    if answering().all(|it| it.is_proxy) {
        Err(CommandError::error(
            "status cannot see through a gRPC proxy; put the members into --endpoints",
        ))
    } else if answering().all(is_refused) {
        Err(CommandError::error(
            "the members tell their status only after a login with --user or --cert; if you gave one, the cluster may be at fault: a password works only while a quorum stores writes, and not on a learner or a member that has stepped aside; `etcdctl doctor` finds such faults without a login",
        ))
    } else {
        Ok(())
    }
}

/// A member that has just been cut off still names its leader, but cannot finish a linearizable read.
async fn reaches_quorum(
    settings: GlobalSettings,
    has_leader: bool,
    deadline: Option<Instant>,
) -> bool {
    let Some(client) = settings.new_client().ok().filter(|_| has_leader) else {
        return false;
    };
    let read = async { settings.log_in(&client).await?.member_list(true).await };
    proves_quorum(probe::ask_until(deadline, read)).await
}

/// Whether a linearizable `read` ends in time, and not for lack of a quorum.
pub(super) async fn proves_quorum<T>(read: impl Future<Output = Result<T, Error>>) -> bool {
    // Learners and some users are refused, which takes no quorum to say.
    let is_refusal = |error: Error| {
        error
            .status()
            .is_some_and(|it| it.code != Code::UNAVAILABLE || it.message.contains("learner"))
    };
    tokio::time::timeout(PROOF_TIMEOUT, read)
        .await
        .is_ok_and(|read| read.err().is_none_or(is_refusal))
}

fn judge_stop(overview: &Overview, name: &str) -> Result<StopVerdict, CommandError> {
    let found = Vec::from_iter(overview.find(name.trim()));
    let quoted = go::quote(name.as_bytes());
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
