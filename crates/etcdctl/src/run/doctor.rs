//! `doctor`: the checks of `kvorum-findings` judge the facts of a `survey`.

use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_findings::report::SlowReport;
use kvorum_findings::{CHECKS, Check, ClusterFacts, Severity, examine};
use kvorum_proto::list;

use super::load_settings;
use super::survey::facts;
use super::survey::probe::{self, Probe};
use crate::output::findings::{self, Examination, SkippedChecks};
use crate::output::slow_requests;
use crate::settings::GlobalSettings;

const WARNING: u8 = 1;
pub(super) const FAILURE: u8 = 2;

pub(crate) async fn run_doctor(line: ParsedArgs) -> Result<(), CommandError> {
    kvorum_cli::set_failed_write_code(FAILURE);
    match examine_and_print(line).await.map_err(as_doctor_error)? {
        Some(Severity::Fail) => Err(CommandError::silent(FAILURE)),
        Some(Severity::Warn) => Err(CommandError::silent(WARNING)),
        Some(Severity::Note) | None => Ok(()),
    }
}

/// An error must not have the exit code of a mere warning.
pub(crate) fn as_doctor_error(error: CommandError) -> CommandError {
    CommandError::verbatim(FAILURE, error.text)
}

/// Returns the severity of the worst finding.
async fn examine_and_print(mut line: ParsedArgs) -> Result<Option<Severity>, CommandError> {
    if !line.arguments.is_empty() {
        return Err(CommandError::error(
            "doctor takes no arguments; separate the items of --endpoints and --ignore by commas",
        ));
    }
    let settings = load_settings(&mut line).await?;
    let is_json = settings.printer.wants_json()?;
    let checks = select_checks(&line.list_flag("ignore").join(","))?;
    if line.bool_flag("slow") {
        return print_slow_requests(&settings, is_json).await.map(|()| None);
    }
    let probes = probe::probe_cluster(&settings, "doctor").await?;
    let mut cluster = facts::combine(&probes);
    cluster.client_certificate = own_certificate(&line);
    let mut found = examine(&cluster);
    found.retain(|finding| checks.iter().any(|check| check.id == finding.id));
    let passed = checks
        .iter()
        .filter(|check| check.has_run(&cluster) && found.iter().all(|it| it.id != check.id));
    let examination = Examination {
        passed: passed.map(|it| it.id).collect(),
        findings: &found,
        skipped: skipped_checks(&cluster, &probes, &checks),
    };
    findings::print_examination(&examination, is_json);
    Ok(found.first().map(|it| it.severity))
}

/// The checks that lacked the facts to judge a member, grouped by the reason.
pub(super) fn skipped_checks(
    cluster: &ClusterFacts,
    probes: &[Probe],
    checks: &[&Check],
) -> Vec<SkippedChecks> {
    let mut skipped: Vec<SkippedChecks> = Vec::new();
    // A member that is down has a finding of its own.
    for member in cluster
        .members
        .iter()
        .filter(|it| !it.is_confirmed_down() && !cluster.is_split())
    {
        let missed = checks.iter().filter(|it| !it.covers(cluster, member));
        let checks: Vec<_> = missed.map(|it| it.id).collect();
        let reason =
            probe::of_member(probes, member.id).map_or("not reached".to_owned(), Probe::obstacle);
        match skipped
            .iter_mut()
            .find(|it| it.checks == checks && it.reason == reason)
        {
            Some(same) => same.members.push(member.to_string()),
            None if checks.is_empty() => {}
            None => skipped.push(SkippedChecks {
                members: vec![member.to_string()],
                reason,
                checks,
            }),
        }
    }
    skipped
}

fn own_certificate(line: &ParsedArgs) -> Option<(String, f64)> {
    let (cert, key) = (line.path_flag("cert"), line.path_flag("key"));
    let name = kvorum_cli::input::display_path(&cert);
    let (_, certificate) = kvorum_net::files::CertKeyFiles { cert, key }.load().ok()?;
    Some((
        name,
        (certificate.not_after() - chrono::Utc::now().timestamp()) as f64 / 86_400.0,
    ))
}

/// Returns the checks that are not in the list `ignored`. IDs may be pasted with their brackets.
fn select_checks(ignored: &str) -> Result<Vec<&'static Check>, CommandError> {
    let ignored = ignored.to_lowercase().replace(['[', ']'], "");
    let ignored = list::items(&ignored);
    let ids = Vec::from_iter(CHECKS.iter().map(|check| check.id));
    if let Some(unknown) = ignored
        .iter()
        .find(|id| !id.is_empty() && !ids.contains(id))
    {
        let known = findings::wrap("  ", &ids.join(", "));
        return Err(CommandError::error(format!(
            "unknown check {unknown:?} in --ignore. The checks are:\n{}",
            known.trim_end()
        )));
    }
    Ok(CHECKS
        .iter()
        .filter(|check| !ignored.contains(&check.id))
        .collect())
}

async fn print_slow_requests(settings: &GlobalSettings, is_json: bool) -> Result<(), CommandError> {
    let probes = probe::probe_cluster(settings, "doctor-slow").await?;
    let (mut seen, mut unseen) = (Vec::new(), Vec::new());
    let mut asked = std::collections::BTreeSet::new();
    for probe in probes
        .iter()
        .filter(|it| it.id().is_none_or(|id| asked.insert(id)))
    {
        let name = probe.member_name(&probes);
        match probe
            .report
            .as_ref()
            .map(|json| serde_json::from_slice::<SlowReport>(json))
        {
            Ok(Ok(report)) => seen.push((name, report)),
            _ => unseen.push((name, probe.obstacle())),
        }
    }
    if seen.is_empty() {
        let causes = slow_requests::describe_unseen(&unseen);
        return Err(CommandError::error(format!(
            "no member reports its slow requests\n{}",
            causes.trim_end()
        )));
    }
    slow_requests::print_slow_requests(&seen, &unseen, is_json);
    Ok(())
}
