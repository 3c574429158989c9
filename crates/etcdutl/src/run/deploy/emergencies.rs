//! The tasks of `deploy` that need a setting for one use. The member deletes it once it serves (`server::service`).

use std::path::PathBuf;

use chrono::{Local, SecondsFormat, TimeDelta, Utc};
use kvorum_cli::{CommandError, ParsedArgs, print_text, time};

use super::host::Host;
use crate::files::file_error;
use crate::run::init::environment::join_urls;
use crate::run::init::hosts::Member;
use crate::settings_file::assignment;

const SETTINGS: &str = "once/kvorum.env";
const NOT_CONFIRMED: &str = "The data is unchanged. To do this, repeat the command with --yes.\n";
const RESTORING: &str =
    "Restoring. If you interrupt this, the hosts go on; repeat it only if they stay down.\n";

/// The settings and local files of a restore, which are the same for all members.
pub(super) struct Restore {
    settings: Vec<u8>,
    files: Vec<(&'static str, PathBuf)>,
}

impl Restore {
    pub(super) fn from_flags(line: &ParsedArgs) -> Result<Self, CommandError> {
        // A new deadline tells this restore from an earlier one of the same source.
        let deadline = (Utc::now() + TimeDelta::days(1)).to_rfc3339_opts(SecondsFormat::Secs, true);
        let (mut settings, mut files) = (
            assignment("ETCD_KVORUM_RESTORE_UNTIL=", deadline),
            Vec::new(),
        );
        for (flag, variable, copy) in [
            ("restore", "ETCD_KVORUM_RESTORE=", "once/snapshot.db"),
            ("identity", "ETCD_KVORUM_RESTORE_IDENTITY=", "once/identity"),
        ] {
            let path = line.path_flag(flag);
            if path.is_file() {
                settings.extend(assignment(variable, format!("/var/lib/kvorum/{copy}")));
                files.push((copy, path));
            } else if flag == "restore" && path.to_string_lossy().contains("://") {
                settings.extend(assignment(variable, path));
            } else if line.is_flag_set(flag) {
                return Err(file_error(
                    &path,
                    &"is not a file on this machine\nFor a backup on the hosts, write --restore file:///PATH.",
                ));
            }
        }
        let chain = line.string_flag("chain");
        if !chain.is_empty() {
            settings.extend(assignment("ETCD_KVORUM_RESTORE_CHAIN=", chain));
        }
        settings.extend(assignment(
            "ETCD_KVORUM_RESTORE_TO_REVISION=",
            line.int_flag("to-revision").to_string(),
        ));
        if line.is_flag_set("to-time") {
            let text = line.string_flag("to-time");
            let invalid = |problem| {
                CommandError::bad_arguments(format!("invalid --to-time {text:?}: {problem}"))
            };
            let time = time::parse_time(&text, &Local::now()).map_err(invalid)?;
            let time = time.to_rfc3339_opts(SecondsFormat::Millis, true);
            print_text(&format!("Reading --to-time as {time}\n"));
            settings.extend(assignment("ETCD_KVORUM_RESTORE_TO_TIME=", time));
        }
        Ok(Self { settings, files })
    }

    pub(super) fn run(
        &self,
        hosts: &mut [Host<'_>],
        is_confirmed: bool,
    ) -> Result<(), CommandError> {
        Host::run_on_all(hosts, "prepare")?;
        Host::run_on_all(hosts, "require_links")?;
        for host in &mut *hosts {
            host.send_text(SETTINGS, &self.settings)?;
            self.files
                .iter()
                .try_for_each(|(name, path)| host.send_file(name, path))?;
        }
        Host::run_on_all(hosts, "require_space_for_replay")?;
        Host::run_on_all(hosts, "check")?;
        if !is_confirmed {
            print_text(NOT_CONFIRMED);
            return Ok(());
        }
        print_text(RESTORING);
        Host::start_all(hosts)
    }
}

/// Makes the first of the `hosts` the only member, and lets the others join it.
pub(super) fn recover(
    mut hosts: Vec<Host<'_>>,
    members: &[Member],
    is_confirmed: bool,
) -> Result<(), CommandError> {
    if is_confirmed && hosts[0].run(&["is_serving"])? == "yes" {
        // An interrupted recovery has left these.
        let stopped = Host::take_where(&mut hosts, "is_superseded")?;
        if !stopped.is_empty() {
            return replace(stopped, members);
        }
    }
    Host::run_on_all(&mut hosts, "refuse_with_quorum")?;
    let mut survivor = hosts.remove(0);
    survivor.run(&["prepare"])?;
    // The plan compares the logs of those that run, so a stopped member with data could have writes that it misses.
    Host::run_on_all(&mut hosts, "refuse_unseen_data")?;
    let token = survivor.run(&["plan_recovery"])?;
    if !is_confirmed {
        print_text(NOT_CONFIRMED);
        return Ok(());
    }
    survivor.send_text(SETTINGS, &assignment("ETCD_KVORUM_RECOVER=", token))?;
    survivor.run(&["copy_data"])?;
    Host::run_on_all(&mut hosts, "pause")?;
    survivor.run(&["check"])?;
    Host::run_on_all(&mut hosts, "stay_stopped")?;
    Host::start_all(std::slice::from_mut(&mut survivor))?;
    replace(hosts, members)
}

/// Lets the members on these `hosts` join as new ones, unless they serve.
pub(super) fn replace(mut hosts: Vec<Host<'_>>, members: &[Member]) -> Result<(), CommandError> {
    Host::run_on_all(&mut hosts, "prepare")?;
    let mut hosts = Host::take_where(&mut hosts, "needs_replacement")?;
    for host in &mut hosts {
        let join = assignment("ETCD_KVORUM_JOIN=", join_urls(host.member, members));
        host.send_text(
            SETTINGS,
            &[join, assignment("ETCD_KVORUM_REPLACE_LOST=", "true")].concat(),
        )?;
    }
    Host::run_on_all(&mut hosts, "check")?;
    // A quorum that works while all of these are stopped proves that their data is not needed.
    Host::run_on_all(&mut hosts, "pause")?;
    for host in &mut hosts {
        let urls = Vec::from_iter(members.iter().map(|it| it.url(it.client_port)));
        host.run(&["require_quorum", &urls.join(",")])?;
    }
    Host::start_all(&mut hosts)
}
