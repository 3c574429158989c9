//! Stops and starts the member, and waits for it.

use std::fs::{self, File};
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::super::guards::describe_removal;
use super::Session;
use super::folders::HOME;
use super::inspect::SUPERSEDED;
use super::system::{
    Outcome, QUIET_TIME, failed, ignore_missing, pause_unless_operator_leaves, say, sync,
};
use super::unit::{self, Values, systemctl};
use crate::run::deploy::protocol::Effects;

/// The values of `ExecMainCode`, which are those of `si_code` in sigaction(2).
const EXITED: &str = "1";
const KILLED: [&str; 2] = ["2", "3"];
/// A member exits once in order to be replaced or repaired, so only more restarts than this are a failure.
const RESTARTS_MAX: u32 = 2;

impl Session {
    pub(super) fn pause(&self) -> Outcome {
        if matches!(&*unit::property("ActiveState")?, "active" | "activating") {
            self.is_paused.store(true, Ordering::SeqCst);
        }
        systemctl(&["stop"]).map(drop)
    }

    pub(super) fn stay_stopped(&self) -> Outcome {
        self.is_paused.store(false, Ordering::SeqCst);
        let marked = self
            .account
            .act(|| File::create(SUPERSEDED).and_then(|_| sync(HOME)));
        ignore_missing(marked).map_err(failed("create", SUPERSEDED))?;
        systemctl(&["disable", "--quiet"])?;
        unit::sync_links()?;
        say("stopped until it is replaced");
        Ok(())
    }

    /// Stops first, so that no interruption leaves a member running with settings that look installed.
    pub(super) fn apply(&mut self, restart: Option<&[String]>, effects: Effects) -> Outcome {
        let process = unit::property("MainPID")?;
        let action = match restart {
            _ if process == "0" => Some("started".to_owned()),
            Some([]) => Some("restarted".to_owned()),
            Some(changes) => Some(format!("restarted for {}", changes.join(" "))),
            None => None,
        };
        if action.is_some() {
            self.pause()?;
        } else if fs::read_link(format!("/proc/{process}/exe")).is_ok_and(|it| !it.exists()) {
            say(
                "warning: still runs the program from before the last installation. To change that, use --restart.",
            );
        }
        if effects == Effects::Cancel && self.has_task()? {
            say("canceled its task");
        }
        let has_changed = self.stage.install()? || systemctl(&["is-enabled", "--quiet"]).is_err();
        if self.stage.has_once || effects == Effects::Cancel {
            self.stage.install_once()?;
        }
        if effects == Effects::SetDataAside {
            self.folders.set_data_aside(&self.account)?;
        }
        ignore_missing(self.account.act(|| fs::remove_file(SUPERSEDED)))
            .map_err(failed("remove", SUPERSEDED))?;
        if has_changed {
            // This also makes systemd read the drop-in.
            systemctl(&["enable", "--quiet"])?;
            unit::sync_links()?;
        }
        if action.is_some() {
            systemctl(&["reset-failed"])?;
        }
        systemctl(&["start", "--no-block"])?;
        self.is_paused.store(false, Ordering::SeqCst);
        self.result =
            action.unwrap_or(if has_changed { "updated" } else { "unchanged" }.to_owned());
        Ok(())
    }

    pub(super) fn wait_until_ready(&self) -> Outcome {
        let (start, limit, mut reported) = (Instant::now(), self.setup.wait_seconds, String::new());
        loop {
            let now = unit::properties(
                "ActiveState,StatusText,Job,NRestarts,ExecMainCode,ExecMainStatus",
            )?;
            let status = now.of("StatusText");
            let has_ended =
                matches!(now.of("ActiveState"), "failed" | "inactive") && now.of("Job").is_empty();
            if unit::is_ready(&now) {
                say(&*self.result);
                return Ok(());
            } else if has_ended
                || now
                    .of("NRestarts")
                    .parse()
                    .is_ok_and(|it: u32| it > RESTARTS_MAX)
            {
                return Err(explain_exit(&self.setup.name, &now));
            } else if limit > 0 && start.elapsed().as_secs() > limit {
                let remedy = match self.has_task()? {
                    true => "\nTo give up what it waits for, run `etcdutl deploy --cancel`.",
                    false => {
                        "\nIf it has data from before a restore or recovery of the others, use --replace."
                    }
                };
                return Err(format!(
                    "is not ready after {limit} s, and keeps trying: {status}{remedy}"
                ));
            } else if start.elapsed() > QUIET_TIME && !status.is_empty() && status != reported {
                say(status);
                reported = status.to_owned();
            }
            pause_unless_operator_leaves()?;
        }
    }
}

fn explain_exit(name: &str, properties: &Values) -> String {
    let cause = match (
        properties.of("ExecMainCode"),
        properties.of("ExecMainStatus"),
    ) {
        // Only a removed member exits with this status.
        (EXITED, "0") => {
            return describe_removal(name);
        }
        (code, signal) if KILLED.contains(&code) => format!("killed by signal {signal}"),
        (_, status) => unit::last_warning().unwrap_or(format!("exit status {status}")),
    };
    format!(
        "does not stay up: {cause}\n\
         See `journalctl -u kvorum` there. If a new setting is the cause, change it back with --set. If its data is lost, use --replace."
    )
}
