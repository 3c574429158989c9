//! `deploy`: brings the hosts of a cluster in line with the directory that `init` wrote.
//!
//! The `etcdutl` on each host ([`agent`]) reports facts and takes steps. On the operator's side, [`plan`] and [`guards`]
//! decide on those steps without any I/O, and [`driver`] sends them. Any run may be interrupted and repeated.

mod agent;
mod confirmation;
mod digest;
mod driver;
mod guards;
mod host;
mod installed;
mod ledger;
mod login;
mod plan;
mod protocol;
mod reports;
mod restore;
mod situation;
mod wanted;

use std::fs::{File, TryLockError};

use kvorum_cli::{CommandError, ParsedArgs, input, print_text};

use super::init::environment::join_urls;
use super::init::hosts::Member;
use super::init::read_member_file;
pub(super) use agent::run_deploy_host;
use confirmation::Consent;
use driver::Driver;
use host::Host;
use protocol::{Answer, Step};
use restore::Restore;
use situation::{HostView, Run, Task};
use wanted::WantedState;

const TASKS: [(&str, Task); 5] = [
    ("cancel", Task::Cancel),
    ("recover", Task::Recover),
    ("replace", Task::Replace),
    ("restart", Task::Restart),
    ("restore", Task::Restore),
];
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
    if task == Task::Recover {
        let survivor = &selected[0].name;
        selected.extend(members.iter().filter(|it| it.name != *survivor));
    } else if task == Task::Replace && members.len() == 1 {
        return Err(CommandError::error(
            "a single member has no other to take its data from; use --restore",
        ));
    }
    let wanted = &WantedState::read(line, &selected)?;
    let restore = (task == Task::Restore)
        .then(|| Restore::from_flags(line))
        .transpose()?;
    let consent = match line.bool_flag("yes") {
        _ if line.is_flag_set("confirm") => {
            Consent::Token(line.string_flag("confirm").trim().to_lowercase())
        }
        true => Consent::Yes,
        false => Consent::None,
    };
    let run = Run {
        task,
        has_consent: !matches!(consent, Consent::None),
        may_roll_back: line.bool_flag("roll-back"),
        set_names: wanted.set_names.clone(),
        replays_backup: restore.as_ref().is_some_and(|it| it.is_backup),
        was_founded: wanted.was_founded(),
        voters: members.iter().filter(|it| !it.is_replica).count(),
        client_urls: Vec::from_iter(members.iter().map(|it| it.url(it.client_port))).join(","),
        peer_urls: members.iter().map(|it| it.url(it.peer_port)).collect(),
    };
    let hosts = connect(line, task, &selected, wanted)?;
    let view = |Host { member, .. }: &Host<'_>| HostView {
        name: member.name.clone(),
        join_urls: join_urls(member, &members),
        wanted: wanted.settings[&member.name].clone(),
        generation: wanted.generation(&member.name),
        foreign_ca: wanted.find_foreign_ca(&member.name),
        ..HostView::default()
    };
    let views = hosts.iter().map(view).collect();
    Driver {
        run,
        wanted,
        restore,
        consent,
        hosts,
        views,
        revision: 0,
    }
    .drive()
}

/// Opens a session with each host, and sends it its files. Only a recovery goes on without some.
fn connect<'a>(
    line: &ParsedArgs,
    task: Task,
    members: &[&'a Member],
    wanted: &WantedState,
) -> Result<Vec<Host<'a>>, CommandError> {
    let wait_seconds = match line.is_flag_set("timeout") {
        true => line.duration_flag("timeout").as_secs_f64().ceil() as u64,
        false => WAIT_SECONDS,
    };
    let (ssh, mut hosts, mut missing) = (line.string_flag("ssh"), Vec::new(), Vec::new());
    for &member in members {
        let (name, setup) = (
            &member.name,
            wanted.setup(&member.name, task, wait_seconds)?,
        );
        match Host::connect(member, &ssh)? {
            Some(mut host) => {
                host.run(&Step::Begin(setup))?;
                wanted.send(&mut host)?;
                hosts.push(host);
            }
            None if task == Task::Recover && !hosts.is_empty() => missing.push(member),
            None => {
                let remedy = match task {
                    Task::Restore => "take it out with `etcdutl init --remove`",
                    _ => "name only the other members",
                };
                return Err(CommandError::error(format!(
                    "cannot log in to {name} as root, so nothing was changed\nSee --ssh. If its host is gone, {remedy}."
                )));
            }
        }
    }
    if !missing.is_empty() {
        require_lost(&missing, &mut hosts[0], &ssh)?;
    }
    Ok(hosts)
}

/// A host that is up may have the newest writes, and could start the old cluster again. So a failed login makes it a
/// lost one only if its SSH server is out of reach, and if it does not answer the `survivor` either.
fn require_lost(
    members: &[&Member],
    survivor: &mut Host<'_>,
    ssh: &str,
) -> Result<(), CommandError> {
    let url = |member: &Member| member.url(member.peer_port);
    survivor.begin(&Step::Dial(members.iter().map(|it| url(it)).collect()));
    let probed = std::thread::scope(|scope| {
        let probes = Vec::from_iter(
            members
                .iter()
                .map(|it| scope.spawn(move || login::has_ssh_server(it, ssh))),
        );
        Vec::from_iter(
            probes
                .into_iter()
                .map(|it| it.join().expect("a probe does not panic")),
        )
    });
    let Answer::Silent(silent) = survivor.answer()? else {
        unreachable!("both sides have the same protocol");
    };
    for (member, has_ssh_server) in members.iter().zip(probed) {
        let name = &member.name;
        let has_ssh_server = has_ssh_server
            .map_err(|error| CommandError::error(format!("cannot try {name} again: {error}")))?;
        if has_ssh_server || !silent.contains(&url(member)) {
            return Err(CommandError::error(format!(
                "cannot log in to {name}, but its host is up, so nothing was changed\n\
                 It may have the newest writes. Mend the login (see --ssh), or power the host off. If its address now \
                 belongs to another machine, take it out with `etcdutl init --remove {name}`."
            )));
        }
        print_text(&format!(
            "{name}: unreachable. Keep it off, and later run `etcdutl deploy --replace {name}`.\n"
        ));
    }
    Ok(())
}

fn choose_task(line: &ParsedArgs) -> Result<Task, &'static str> {
    let is_given = |(flag, task): &(&str, Task)| {
        line.bool_flag(flag) || *task == Task::Restore && line.is_flag_set(flag)
    };
    let mut tasks = TASKS.into_iter().filter(is_given).map(|it| it.1);
    let (task, names) = (tasks.next().unwrap_or_default(), line.arguments.len());
    let picks_state = ["chain", "identity", "to-revision", "to-time"]
        .iter()
        .any(|it| line.is_flag_set(it));
    Err(match task {
        _ if tasks.next().is_some() => {
            "choose one of --cancel, --recover, --replace, --restart and --restore"
        }
        Task::Recover if names != 1 => "--recover needs the name of one survivor",
        Task::Replace if names == 0 => "--replace needs the names of the members",
        Task::Restore if names > 0 => "a restore is for all members; for one, use --replace",
        _ if task.has_one_use_settings() && line.is_flag_set("set") => {
            "--set cannot be combined with this; edit cluster/kvorum.env instead"
        }
        _ if picks_state && task != Task::Restore => {
            "--chain, --identity, --to-revision and --to-time need --restore"
        }
        _ if line.is_flag_set("confirm") && !matches!(task, Task::Restore | Task::Recover) => {
            "--confirm needs --restore or --recover"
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
