//! `deploy`: brings the hosts of a cluster in line with the directory that `init` wrote.
//!
//! This module orders the steps across hosts, and `deploy/linux/deploy.sh` carries each out. No member is stopped and no
//! setting is installed before all hosts have passed their checks. Any run may be interrupted and repeated.

mod emergencies;
mod host;
mod installed;
mod wanted;

use std::fs::{File, TryLockError};

use kvorum_cli::{CommandError, ParsedArgs, input, print_text};

use super::init::hosts::Member;
use super::init::read_member_file;
use host::Host;
use wanted::WantedState;

const TASKS: [&str; 5] = ["cancel", "recover", "replace", "restart", "restore"];
/// How long a member may take to start, or the others to be able to spare it, without `--timeout`.
const WAIT_SECONDS: u64 = 300;

pub(super) fn run_deploy(line: &ParsedArgs) -> Result<(), CommandError> {
    let task = choose_task(line).map_err(CommandError::bad_arguments)?;
    // Two runs could each stop a member that the other counts on. Not every file system has locks.
    let lock = File::open(line.path_flag("dir"));
    if let Ok(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
        return Err(CommandError::error(
            "another deploy is running from this directory; wait until it has ended",
        ));
    }
    let members = read_member_file(&line.path_flag("dir"))?.1;
    let mut selected = select_members(line, &members).map_err(CommandError::bad_arguments)?;
    if task == "recover" {
        let survivor = &selected[0].name;
        selected.extend(members.iter().filter(|it| it.name != *survivor));
    }
    let wanted = WantedState::read(line, &selected)?;
    let restore = (task == "restore")
        .then(|| emergencies::Restore::from_flags(line))
        .transpose()?;
    let seconds = match line.is_flag_set("timeout") {
        true => line.duration_flag("timeout").as_secs_f64().ceil() as u64,
        false => WAIT_SECONDS,
    };
    let mut hosts = Vec::new();
    for member in selected {
        let name = &member.name;
        match Host::connect(member, &line.string_flag("ssh"))? {
            Some(mut host) => {
                host.run(&["begin", name, task, &seconds.to_string(), &wanted.set_names])?;
                wanted.send(&mut host)?;
                hosts.push(host);
            }
            None if task == "recover" && !hosts.is_empty() => print_text(&format!(
                "{name}: unreachable. Keep it off, and later run `etcdutl deploy --replace {name}`.\n"
            )),
            None => {
                let remedy = match task {
                    "restore" => "take it out with `etcdutl init --remove`",
                    _ => "name only the other members",
                };
                let text = format!(
                    "cannot log in to {name} as root, so nothing was changed\nSee --ssh. If its host is gone, {remedy}."
                );
                return Err(CommandError::error(text));
            }
        }
    }
    match (restore, task) {
        (Some(restore), _) => restore.run(&mut hosts, line.bool_flag("yes")),
        (_, "recover") => emergencies::recover(hosts, &members, line.bool_flag("yes")),
        (_, "replace") if members.len() == 1 => Err(CommandError::error(
            "a single member has no other to take its data from; use --restore",
        )),
        (_, "replace") => emergencies::replace(hosts, &members),
        _ => update(hosts, &members, &wanted),
    }
}

/// Returns one of [`TASKS`], or `update`.
fn choose_task(line: &ParsedArgs) -> Result<&'static str, &'static str> {
    let mut tasks = TASKS
        .into_iter()
        .filter(|it| line.bool_flag(it) || *it == "restore" && line.is_flag_set(it));
    let (task, names) = (tasks.next().unwrap_or("update"), line.arguments.len());
    let picks_state = ["chain", "identity", "to-revision", "to-time"]
        .iter()
        .any(|it| line.is_flag_set(it));
    Err(match task {
        _ if tasks.next().is_some() => {
            "choose one of --cancel, --recover, --replace, --restart and --restore"
        }
        "recover" if names != 1 => "--recover needs the name of one survivor",
        "replace" if names == 0 => "--replace needs the names of the members",
        "restore" if names > 0 => "a restore is for all members; for one, use --replace",
        "recover" | "replace" | "restore" if line.is_flag_set("set") => {
            "--set cannot be combined with this; edit cluster/kvorum.env instead"
        }
        _ if picks_state && task != "restore" => {
            "--chain, --identity, --to-revision and --to-time need --restore"
        }
        _ => return Ok(task),
    })
}

fn select_members<'a>(line: &ParsedArgs, members: &'a [Member]) -> Result<Vec<&'a Member>, String> {
    let names = Vec::from_iter(line.arguments.iter().map(|it| input::display_bytes(it)));
    let known = Vec::from_iter(members.iter().map(|it| &*it.name));
    if let Some(name) = names.iter().find(|it| !known.contains(&it.as_str())) {
        return Err(format!(
            "there is no member named {name:?}, only {}",
            known.join(", ")
        ));
    } else if members.iter().any(Member::is_on_loopback) {
        return Err(
            "these members run on this machine; start them as `etcdutl init` has printed"
                .to_owned(),
        );
    }
    Ok(members
        .iter()
        .filter(|it| names.is_empty() || names.contains(&it.name))
        .collect())
}

fn update(
    mut hosts: Vec<Host<'_>>,
    members: &[Member],
    wanted: &WantedState,
) -> Result<(), CommandError> {
    Host::run_on_all(&mut hosts, "prepare")?;
    Host::run_on_all(&mut hosts, "check")?;
    if wanted.founded_marker.exists() {
        Host::run_on_all(&mut hosts, "refuse_founding")?;
    }
    wanted.edits.write()?;
    // Members that are down come first, so that the cluster can spare the others.
    let mut needed = Host::take_where(&mut hosts, "needs_turn")?;
    Host::start_all(&mut hosts)?;
    Host::run_on_all(&mut needed, "note_health")?;
    // The change may be the cure for an unhealthy member, without which no other can stop.
    let mut serving = Host::take_where(&mut needed, "can_be_spared")?;
    serving.append(&mut needed);
    let voters = members.iter().filter(|it| !it.is_replica).count();
    for host in &mut serving {
        // One or two voters can never spare one.
        if voters > 2 {
            host.run(&["wait_until_spared"])?;
        }
        Host::start_all(std::slice::from_mut(host))?;
    }
    if let Some(last) = serving.last_mut() {
        last.run(&["check_health"])?;
    }
    // The hosts are done, so a read-only directory is no failure.
    let _ = std::fs::write(&wanted.founded_marker, "");
    Ok(())
}
