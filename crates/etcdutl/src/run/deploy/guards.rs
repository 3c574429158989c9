//! The reasons for which a run refuses a host, or warns of it. All are pure functions of what the host has said.

use super::installed::edited_names;
use super::protocol::Facts;
use super::reports::CheckReport;
use super::situation::{HostView, Run, Task};
use crate::settings_file::{in_effect, is_for_one_use};

const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Each text continues a sentence that begins with the member's name.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Findings {
    pub(super) lines: Vec<String>,
    pub(super) refusal: Option<String>,
}

impl Findings {
    fn warn(&mut self, text: impl std::fmt::Display) {
        self.lines.push(format!("warning: {text}"));
    }

    fn refuse(text: Option<impl Into<String>>) -> Self {
        Self {
            lines: Vec::new(),
            refusal: text.map(Into::into),
        }
    }
}

/// Refuses what would lose a setting or the way to the data.
pub(super) fn review_host(run: &Run, host: &HostView) -> Findings {
    let (mut found, facts) = (Findings::default(), &host.facts);
    // Otherwise an upgrade would look finished although this host has been forgotten.
    if facts.release != RELEASE {
        found.warn(format!(
            "this host has Kvorum {} installed, and your machine has {RELEASE}",
            facts.release
        ));
    }
    let (lost, rejected) = (lost_names(run, host), facts.rejected_lines.join(" "));
    let refusal = guard_service(run.task, host).or_else(|| guard_data(run.task, facts));
    // A line that the member already runs with may have been deprecated by an upgrade of systemd.
    let newly_rejected = if facts.does_drop_in_change {
        &rejected
    } else {
        ""
    };
    found.refusal =
        refusal.or_else(|| guard_routine(&lost, newly_rejected).filter(|_| run.task.is_routine()));
    found.refusal = found.refusal.or_else(|| guard_against_old_copy(run, host));
    if found.refusal.is_some() {
        return found;
    }
    if !lost.is_empty() {
        found.warn(format!(
            "loses {}, which the directory lacks",
            lost.join(", ")
        ));
    }
    if !rejected.is_empty() {
        found.warn(format!(
            "systemd rejects a line of service.conf: {rejected}"
        ));
    }
    for (file, names) in &facts.later_drop_ins {
        found.warn(format!(
            "{file} also sets {}, and takes precedence over service.conf",
            names.join(" ")
        ));
    }
    if run.task == Task::Update && facts.has_task {
        found.warn(
            "has not finished a restore, recovery or replacement; to give that up, use --cancel",
        );
    }
    found
}

fn guard_service(task: Task, host: &HostView) -> Option<String> {
    let (
        HostView {
            name,
            facts,
            wanted,
            ..
        },
        current,
    ) = (host, host.current());
    let deployed = in_effect(facts.deployed_settings.as_deref().unwrap_or_default());
    let edited = edited_names(&current, &deployed, wanted);
    Some(if !task.is_routine() && !facts.takes_tasks {
        "kvorum.service is too old for this task; install the package of this release".to_owned()
    } else if task.is_routine() && facts.is_superseded {
        format!(
            "was stopped for a recovery, and its data could bring the old cluster back. Run `etcdutl deploy --replace {name}`.\n\
             Only if no member has recovered, use --cancel instead."
        )
    } else if !edited.is_empty() {
        format!(
            "{} has been edited on this host: {}\n\
             To keep a setting, add it with --set NAME=VALUE. To drop it, delete its line there.",
            facts.settings_path,
            edited.join(" ")
        )
    } else if task != Task::Cancel && !facts.taken_addresses.is_empty() {
        format!(
            "cannot listen on {}, which another program uses.\n\
             If that is etcd, switch its members over as the manual's page migrate.md shows. Otherwise stop that program, or choose other ports.",
            facts.taken_addresses.join(" and ")
        )
    } else if facts.has_config_file {
        "the service has ETCD_CONFIG_FILE, which turns off all other settings".to_owned()
    } else {
        let folder = facts.temporary_folders.first()?;
        format!(
            "{folder} is in a folder for temporary files, which the system cleans; choose another"
        )
    })
}

fn guard_data(task: Task, facts: &Facts) -> Option<String> {
    let Facts { old, new, .. } = facts;
    // A host that was installed anew may have its old data. The check tells that from the data of a single member.
    if old.name.is_empty() || !old.has_data {
        return None;
    }
    let identity = [
        ("ETCD_NAME", old.name != new.name),
        ("ETCD_INITIAL_CLUSTER_TOKEN", old.token != new.token),
    ];
    if let Some((variable, _)) = identity.iter().find(|it| it.1 && new.has_data) {
        return Some(format!(
            "{} has the data of a member with another {variable}.\n\
             Check --dir. If you do not need that member, stop it and move its data away.",
            new.data_directory
        ));
    }
    // A copy of a running member's data lacks votes and writes that it has acknowledged since.
    (!facts.is_same_data_directory && task != Task::Replace).then(|| {
        format!(
            "the data is still in {}. Stop the member, and move its data to {} first.",
            old.data_directory, new.data_directory
        )
    })
}

/// The variables that the host would lose without `--set`. An old copy must not quietly turn off a backup or a quota.
fn lost_names(run: &Run, host: &HostView) -> Vec<String> {
    let (current, mut names) = (host.current(), host.changes());
    names.retain(|it| {
        current.contains_key(it) && !host.wanted.contains_key(it) && !run.set_names.contains(it)
    });
    names.retain(|it| !is_for_one_use(it) && it != "ETCD_KVORUM_SERVE_AS_LEARNER");
    names
}

fn guard_routine(lost: &[String], rejected_lines: &str) -> Option<String> {
    if !lost.is_empty() {
        return Some(format!(
            "has {}, which the directory lacks. Is that an old copy, or has a removal not finished?\nTo go on without, add{}",
            lost.join(", "),
            String::from_iter(lost.iter().map(|it| format!(" --set {it}=")))
        ));
    }
    (!rejected_lines.is_empty()).then(|| {
        format!("systemd rejects a line of service.conf: {rejected_lines}\nWrite sizes as in 4G or 512M, and comments on lines of their own.")
    })
}

fn guard_against_old_copy(run: &Run, host: &HostView) -> Option<String> {
    let (ledger, values) = (host.ledger(), host.replaced_values());
    let reverted = values.iter().filter(|(name, [_, new])| {
        !run.set_names.contains(name)
            && !is_for_one_use(name)
            && ledger.is_roll_back(host.generation, new)
    });
    let names = Vec::from_iter(reverted.map(|it| &*it.0));
    (!names.is_empty() && !run.may_roll_back).then(|| {
        format!(
            "has been deployed from a newer copy of the directory, and this one would take back: {}\n\
             Use the newer copy. To install the old values all the same, add --roll-back.",
            names.join(" ")
        )
    })
}

pub(super) fn review_quorum(host: &HostView) -> Findings {
    let text =
        "has a quorum, so there is nothing to recover. For members that are lost, use --replace.";
    Findings::refuse(host.facts.serves.then_some(text))
}

/// A recovery compares the logs of the members that run, so a stopped one with data could have writes that it misses.
pub(super) fn review_bystander(HostView { facts, .. }: &HostView) -> Findings {
    Findings::refuse(if facts.is_superseded {
        Some(
            "was stopped for a recovery. Start its survivor, and recover that one again to finish it.\n\
             Only if no member has recovered, run `etcdutl deploy --cancel` for the hosts that are up, and begin again.",
        )
    } else {
        (!facts.state.is_running && facts.old.has_state).then_some(
            "is stopped, but has data. Start it: the quorum may return, or it may be the better survivor.\n\
             If you do not want its data, move that away.",
        )
    })
}

pub(super) fn review_replacement(host: &HostView) -> Findings {
    let text = "serves, so it is not replaced. To replace it all the same, ask `etcdctl status --can-stop` whether the \
                others can spare it, and only then stop its service.";
    Findings {
        lines: Vec::from_iter(host.facts.serves.then(|| text.to_owned())),
        refusal: None,
    }
}

/// Judges the result of `etcd --kvorum-check=json` with the new settings.
pub(super) fn review_check(run: &Run, host: &HostView, report: &CheckReport) -> Findings {
    let mut found = Findings::default();
    let is_tolerated = |area: &str| area == "backup" && host.may_lack_backup(run.task);
    let (tolerated, problems): (Vec<_>, Vec<_>) = report
        .problems
        .iter()
        .partition(|it| is_tolerated(&it.area));
    report
        .warnings
        .iter()
        .chain(tolerated.iter().map(|it| &it.description))
        .for_each(|it| found.warn(it));
    let (name, data) = (&host.name, &host.facts.new.data_directory);
    found.refusal = if report.refusal.as_deref() == Some("already_bootstrapped") {
        Some(format!(
            "has no data in {data}, but the cluster knows it.\n\
             Mount its volume. If the data is lost, run `etcdutl deploy --replace {name}`."
        ))
    } else if report.refusal.as_deref() == Some("removed") {
        Some(describe_removal(name))
    } else if !problems.is_empty() {
        let lines = problems
            .iter()
            .map(|it| format!("problem: {}\n remedy: {}\n", it.description, it.remedy));
        let hints = host.facts.missing_files.iter().map(|it| {
            format!("To get {it} to all hosts, put it into the folder `cluster` of the cluster's directory.\n")
        });
        // The operator has given these options to `deploy`, under shorter names.
        Some(String::from_iter(lines.chain(hints)).replace("--kvorum-restore-", "--"))
    } else {
        guard_next_start(run, host, report)
    };
    if run.task == Task::Restore && found.refusal.is_none() {
        found.lines.extend(
            report
                .steps
                .iter()
                .map(|it| format!("next start: the member {}", it.text)),
        );
    }
    found
}

/// What to do about a member that knows of its removal, or that learns of it as it starts.
pub(super) fn describe_removal(name: &str) -> String {
    format!(
        "has been removed from the cluster.\n\
         Take it out with `etcdutl init --remove {name}`, or bring it back with `etcdutl deploy --replace {name}`."
    )
}

/// Refuses a start that the server would allow, but that is not what the directory means.
fn guard_next_start(run: &Run, host: &HostView, report: &CheckReport) -> Option<String> {
    let step = |name: &str| report.steps.iter().find(|it| it.name == name);
    let (data, changes) = (&host.facts.new.data_directory, host.changes());
    let is_new = |name: &&String| {
        changes.contains(name) && host.wanted.get(*name).is_some_and(|it| !it.is_empty())
    };
    let stranger = (report.restore_waits_for.iter()).find(|it| !run.peer_urls.contains(*it));
    Some(if let Some(step) = step("refuse_recovery") {
        format!("next start: the member {}", step.text)
    } else if let Some(file) = host.foreign_ca.as_ref().filter(|_| run.task.is_routine()) {
        // The members reload this file, so all of them would lock their clients out at once.
        format!(
            "would turn away the cluster's own clients, because {file} lacks the CA of its client.pem.\n\
             To trust a further CA, append it to the file that the member has now."
        )
    } else if let Some(url) = stranger {
        format!(
            "would stop and wait for the member at {url}, which runs, but is not in the directory.\n\
             Stop that member, or add it with `etcdutl init --add`."
        )
    } else if report.settings_contradict_data && host.facts.old.name.is_empty() {
        format!(
            "{data} has the data of another member, as after a start with the defaults.\n\
             If you do not need it, stop the service and move that directory away."
        )
    } else if run.was_founded && step("found").is_some() {
        format!(
            "has no data in {data}, and would found an empty cluster. Mount its volume, or use --replace or --restore.\n\
             To start over without the data, delete the file `founded` in the cluster's directory."
        )
    } else {
        format!(
            "{} is not a setting of this release",
            report.unknown_variables.iter().find(is_new)?
        )
    })
}
