//! The plan for each task and condition, as a table. A row changes a healthy cluster of three that is up to date.

use super::{Action, Phase, plan};
use crate::run::deploy::guards::review_check;
use crate::run::deploy::ledger::Ledger;
use crate::run::deploy::protocol::{Effects, Facts, Health, Identity, State, Step};
use crate::run::deploy::reports::CheckReport;
use crate::run::deploy::situation::Task::{Cancel, Recover, Replace, Restart, Restore, Update};
use crate::run::deploy::situation::{HostView, Run, Task};
use crate::settings_file::in_effect;

type Change = fn(&mut Run, &mut Vec<HostView>);

const SETTINGS: &[u8] = b"ETCD_QUOTA=1\nETCD_INITIAL_CLUSTER=a\n";

fn cluster(task: Task, change: Change) -> (Run, Vec<HostView>) {
    let identity = Identity {
        name: "m".to_owned(),
        has_data: true,
        has_state: true,
        ..Identity::default()
    };
    let facts = Facts {
        release: env!("CARGO_PKG_VERSION").to_owned(),
        takes_tasks: true,
        settings: SETTINGS.to_vec(),
        deployed_settings: Some(SETTINGS.to_vec()),
        old: identity.clone(),
        new: identity,
        is_same_data_directory: true,
        serves: task != Recover,
        state: State {
            is_running: true,
            is_ready: true,
            last_restore: None,
        },
        ..Facts::default()
    };
    let host = |_| HostView {
        wanted: in_effect(SETTINGS),
        facts: facts.clone(),
        health: Health {
            is_cluster_healthy: true,
            can_be_spared: true,
        },
        recovery_token: Some("r1".to_owned()),
        ..HostView::default()
    };
    let mut run = Run {
        task,
        has_consent: true,
        voters: 3,
        ..Run::default()
    };
    let mut hosts = Vec::from_iter((0..3).map(host));
    change(&mut run, &mut hosts);
    (run, hosts)
}

fn set(host: &mut HostView, name: &str, value: &str) {
    host.wanted.insert(name.to_owned(), value.into());
}

fn stop(host: &mut HostView) {
    (host.facts.state, host.facts.serves) = (State::default(), false);
}

/// Another copy of the directory has replaced all that this one would install.
fn outdate(host: &mut HostView) {
    let mut ledger = Ledger::default();
    ledger.note_changes(
        0,
        host.replaced_values()
            .into_iter()
            .map(|(_, [_, new])| new)
            .collect(),
    );
    host.facts.ledger = serde_json::to_vec(&ledger).unwrap();
}

/// Lists the actions of all phases, each with its hosts. `!` marks a restart, and `-` data that is set aside.
fn render(phase: Phase, run: &Run, hosts: &[HostView]) -> String {
    let number = |(at, step): &(usize, Step)| match step {
        Step::Apply {
            effects: Effects::SetDataAside,
            ..
        } => format!("{at}-"),
        Step::Apply {
            restart: Some(_), ..
        } => format!("{at}!"),
        _ => at.to_string(),
    };
    let words = plan(phase, run, hosts)
        .into_iter()
        .map(|action| match action {
            Action::Run(steps) => {
                let name = format!("{:?}", steps[0].1);
                let name = name
                    .split(['(', ' '])
                    .next()
                    .unwrap()
                    .trim_start_matches("WaitUntil");
                format!("{name}:{}", String::from_iter(steps.iter().map(number)))
            }
            Action::Report(found) => {
                let word = |(at, it): (usize, super::Findings)| {
                    format!(
                        "{}:{at}",
                        if it.refusal.is_some() {
                            "Refuse"
                        } else {
                            "Warn"
                        }
                    )
                };
                Vec::from_iter(found.into_iter().map(word)).join(" ")
            }
            Action::Record(hosts) => format!(
                "Record:{}",
                String::from_iter(hosts.iter().map(usize::to_string))
            ),
            Action::Then(phase) => render(phase, run, hosts),
            other => format!("{other:?}"),
        });
    Vec::from_iter(words).join(" ").trim().to_owned()
}

#[test]
#[rustfmt::skip]
fn steps_follow_from_the_task_and_the_hosts() {
    let checks = "ProvideFolders:012 Check:012 Record:012 Observe:012";
    let preview = "ProvideFolders:0 Pause:0 PlanRecovery:0 Confirm SetOnce:0 CopyData:0";
    let rows: &[(&str, Task, Change, String)] = &[
        ("nothing has changed", Update, |_, _| {}, format!("{checks} Apply:012 Ready:012")),
        ("one setting has", Update, |_, h| set(&mut h[1], "ETCD_QUOTA", "2"),
            format!("{checks} Apply:02 Ready:02 AskHealth:1 Spared:1 Apply:1! Ready:1 CheckHealth:1")),
        ("a new list restarts only a member that waits", Update,
            |_, h| { h.iter_mut().for_each(|it| set(it, "ETCD_INITIAL_CLUSTER", "b")); h[2].facts.state.is_ready = false; },
            format!("{checks} Apply:012! Ready:012")),
        ("stopped members come first, then those that can be spared", Restart, |_, h| { stop(&mut h[2]); h[0].health.can_be_spared = false; },
            format!("{checks} Apply:2! Ready:2 AskHealth:01 Spared:1 Apply:1! Ready:1 Spared:0 Apply:0! Ready:0 CheckHealth:0")),
        ("two voters cannot spare one", Restart, |r, h| { r.voters = 2; h.truncate(1); },
            "ProvideFolders:0 Check:0 Record:0 Observe:0 AskHealth:0 Apply:0! Ready:0 CheckHealth:0".into()),
        ("only a member with a task restarts", Cancel, |_, h| { h[0].facts.has_task = true; h[0].facts.state.is_ready = false; },
            format!("{checks} Apply:0!12 Ready:012")),
        ("one refusal keeps all hosts as they are", Update, |_, h| h[2].facts.has_config_file = true, "Refuse:2".into()),
        ("a snapshot", Restore, |_, _| {},
            "ProvideFolders:012 RequireLinks:012 SendRestore Check:012 Observe:012 Confirm Record:012 Apply:0!1!2! Ready:012".into()),
        ("a backup", Restore, |r, h| { r.replays_backup = true; h.truncate(1); },
            "ProvideFolders:0 RequireLinks:0 SendRestore RequireSpaceForReplay:0 Check:0 Observe:0 Confirm Record:0 Apply:0! Ready:0".into()),
        ("members that serve stay", Replace, |_, h| h[1..].iter_mut().for_each(stop),
            "ProvideFolders:012 Warn:0 SetOnce:12 Check:12 Pause:12 RequireQuorum:12 Record:12 Apply:1-2- Ready:12".into()),
        ("all serve", Replace, |_, h| h.truncate(1), "ProvideFolders:0 Warn:0".into()),
        ("a lone survivor", Recover, |_, h| h.truncate(1), format!("{preview} Check:0 Record:0 Apply:0! Ready:0")),
        ("the others stop before the survivor starts", Recover, |_, _| {}, format!(
            "{preview} Pause:12 Check:0 StayStopped:12 Record:0 Apply:0! Ready:0 \
             ProvideFolders:12 SetOnce:12 Check:12 Pause:12 RequireQuorum:12 Record:12 Apply:1-2- Ready:12")),
        ("a quorum", Recover, |_, h| h[1].facts.serves = true, "Refuse:1".into()),
        ("a stopped member with data", Recover, |_, h| stop(&mut h[2]), "ProvideFolders:0 Refuse:2".into()),
        ("an interrupted recovery is finished", Recover, |_, h| { h[0].facts.serves = true; h[2].facts.is_superseded = true; },
            "ProvideFolders:2 SetOnce:2 Check:2 Pause:2 RequireQuorum:2 Record:2 Apply:2- Ready:2".into()),
        ("but not by a preview", Recover, |r, h| { r.has_consent = false; h[0].facts.serves = true; h[2].facts.is_superseded = true; }, "Refuse:0".into()),
        ("nor if its survivor is down", Recover, |_, h| h[2].facts.is_superseded = true, "ProvideFolders:0 Refuse:2".into()),
    ];
    for (case, task, change, expected) in rows {
        let (run, hosts) = cluster(*task, *change);
        assert_eq!(&render(Phase::Begin, &run, &hosts), expected, "{task:?}: {case}");
    }
}

/// An empty text stands for a host that passes without a word.
#[test]
#[rustfmt::skip]
fn guards_refuse_or_warn_before_any_step() {
    let rows: &[(Task, Change, &str)] = &[
        (Restart, |_, h| h[0].facts.release = "0.0.1".into(), "warning: this host has Kvorum 0.0.1"),
        (Restore, |_, h| h[0].facts.takes_tasks = false, "kvorum.service is too old"),
        (Restart, |_, h| h[0].facts.takes_tasks = false, ""),
        (Update, |_, h| h[0].facts.is_superseded = true, "was stopped for a recovery"),
        (Cancel, |_, h| h[0].facts.is_superseded = true, ""),
        (Update, |_, h| h[0].facts.settings.extend(b"ETCD_MINE=1"), " has been edited on this host: ETCD_MINE"),
        (Update, |_, h| h[0].facts.temporary_folders.push("/tmp/a".into()), "/tmp/a is in a folder for temporary files"),
        (Update, |_, h| h[0].facts.taken_addresses.push("a:1".into()), "cannot listen on a:1, which another program uses"),
        (Restore, |_, h| h[0].facts.taken_addresses.push("a:1".into()), "cannot listen on a:1"),
        (Cancel, |_, h| h[0].facts.taken_addresses.push("a:1".into()), ""),
        (Update, |_, h| h[0].facts.new.token = "b".into(), " has the data of a member with another ETCD_INITIAL_CLUSTER_TOKEN"),
        (Update, |_, h| h[0].facts.is_same_data_directory = false, "the data is still in"),
        (Replace, |_, h| { h[0].facts.is_same_data_directory = false; stop(&mut h[0]); }, ""),
        (Update, |_, h| _ = h[0].wanted.remove("ETCD_QUOTA"), "has ETCD_QUOTA, which the directory lacks"),
        (Update, |r, h| { h[0].wanted.remove("ETCD_QUOTA"); r.set_names.insert("ETCD_QUOTA".into()); }, ""),
        (Restore, |_, h| _ = h[0].wanted.remove("ETCD_QUOTA"), "warning: loses ETCD_QUOTA"),
        (Update, |_, h| { h[0].facts.rejected_lines.push("bad".into()); h[0].facts.does_drop_in_change = true; }, "systemd rejects"),
        (Update, |_, h| h[0].facts.rejected_lines.push("old".into()), "warning: systemd rejects"),
        (Restore, |_, h| h[0].facts.rejected_lines.push("bad".into()), "warning: systemd rejects"),
        (Update, |_, h| h[0].facts.has_task = true, "warning: has not finished"),
        // An old copy of the directory takes back no value, no removal and no file, in any task.
        (Update, |_, h| { set(&mut h[0], "ETCD_QUOTA", "0"); outdate(&mut h[0]); }, "has been deployed from a newer copy"),
        (Restore, |_, h| { h[0].wanted.remove("ETCD_QUOTA"); outdate(&mut h[0]); }, "has been deployed from a newer copy"),
        (Update, |_, h| { h[0].facts.file_changes.insert("ca.pem".into(), [Some("2".into()), Some("1".into())]); outdate(&mut h[0]); },
            "has been deployed from a newer copy"),
        // The current copy may revert a value, an old one may set a new value, and the operator may insist.
        (Update, |_, h| { set(&mut h[0], "ETCD_QUOTA", "0"); outdate(&mut h[0]); h[0].generation = 1; }, ""),
        (Update, |_, h| { set(&mut h[0], "ETCD_QUOTA", "0"); outdate(&mut h[0]); set(&mut h[0], "ETCD_QUOTA", "2"); }, ""),
        (Update, |r, h| { set(&mut h[0], "ETCD_QUOTA", "0"); outdate(&mut h[0]); r.may_roll_back = true; }, ""),
        (Update, |r, h| { set(&mut h[0], "ETCD_QUOTA", "0"); outdate(&mut h[0]); r.set_names.insert("ETCD_QUOTA".into()); }, ""),
    ];
    for (row, (task, change, expected)) in rows.iter().enumerate() {
        let (run, hosts) = cluster(*task, *change);
        let said = match plan(Phase::Begin, &run, &hosts[..1]).remove(0) {
            Action::Report(mut found) => found.pop().and_then(|(_, mut it)| it.refusal.or(it.lines.pop())).unwrap(),
            _ => String::new(),
        };
        assert!(said.starts_with(expected) && said.is_empty() == expected.is_empty(), "row {row}: {said}");
    }
}

/// The texts are nonsense, because no decision may depend on them.
#[test]
#[rustfmt::skip]
fn check_is_judged_by_its_names() {
    let problem = |area| format!(r#""problems":[{{"area":"{area}","description":"x","remedy":"y"}}]"#);
    let step = |name| format!(r#""steps":[{{"name":"{name}","text":"x"}}]"#);
    let rows: &[(Change, String, &str)] = &[
        (|_, _| {}, step("found"), ""),
        (|r, _| r.was_founded = true, step("found"), "would found an empty cluster"),
        (|r, _| r.was_founded = true, step("restart"), ""),
        (|_, _| {}, step("refuse_recovery"), "next start: the member x"),
        (|_, _| {}, r#""restore_waits_for":["u"]"#.into(), "wait for the member at u"),
        (|r, _| _ = r.peer_urls.insert("u".into()), r#""restore_waits_for":["u"]"#.into(), ""),
        (|_, _| {}, problem("data"), "problem: x"),
        (|_, _| {}, problem("settings"), "problem: x"),
        (|_, _| {}, problem("backup"), ""),
        (|r, _| r.was_founded = true, format!("{},{}", problem("backup"), step("found")), "would found an empty cluster"),
        (|_, h| set(&mut h[0], "ETCD_KVORUM_BACKUP_URL", "b"), problem("backup"), "problem: x"),
        (|_, _| {}, problem("settings") + r#","refusal":"already_bootstrapped""#, "but the cluster knows it"),
        (|_, _| {}, r#""settings_contradict_data":true"#.into(), ""),
        (|_, h| h[0].facts.old.name.clear(), r#""settings_contradict_data":true"#.into(), "a start with the defaults"),
        (|_, _| {}, r#""unknown_variables":["ETCD_QUOTA"]"#.into(), ""),
        (|_, h| set(&mut h[0], "ETCD_QUOTA", "2"), r#""unknown_variables":["ETCD_QUOTA"]"#.into(), "is not a setting"),
    ];
    let empty = r#""format":"kvorum-check 1","problems":[],"warnings":[],"steps":[],"restore_waits_for":[],"settings_contradict_data":false,"unknown_variables":[]"#;
    for (change, fields, expected) in rows {
        let (run, hosts) = cluster(Update, *change);
        let report = CheckReport::find(&format!("{{\"level\":\"warn\"}}\n{{{empty},{fields}}}\nlater noise")).unwrap();
        let refusal = review_check(&run, &hosts[0], &report).refusal.unwrap_or_default();
        assert!(refusal.contains(expected) && refusal.is_empty() == expected.is_empty(), "{fields}: {refusal}");
    }
    assert!(CheckReport::find("no problems found\n").is_err());
}
