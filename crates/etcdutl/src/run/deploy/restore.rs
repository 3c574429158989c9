//! The settings and files that `deploy --restore` gives to every host. The member deletes them once it serves.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use chrono::{Local, SecondsFormat, TimeDelta, Utc};
use kvorum_cli::{CommandError, ParsedArgs, print_text, time};

use super::digest::{digest, fingerprint};
use super::host::Host;
use super::protocol::{FileName, ONCE, Step};
use crate::files::{file_error, io_error};
use crate::settings_file::assignment;

pub(super) struct Restore {
    settings: Vec<u8>,
    files: Vec<(&'static str, PathBuf)>,
    /// Identifies the snapshot by its content, or the backup by its URL and the chosen chain.
    pub(super) source: String,
    /// The same with the time or revision as it was typed, so that it is equal for a repeated command.
    pub(super) request: String,
    pub(super) is_backup: bool,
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
            ("restore", "ETCD_KVORUM_RESTORE=", "snapshot.db"),
            ("identity", "ETCD_KVORUM_RESTORE_IDENTITY=", "identity"),
        ] {
            let path = line.path_flag(flag);
            if path.is_file() {
                settings.extend(assignment(variable, format!("{ONCE}/{copy}")));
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
            settings.extend(assignment("ETCD_KVORUM_RESTORE_CHAIN=", &chain));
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
        let path = line.path_flag("restore");
        let is_backup = !path.is_file();
        let source = match is_backup {
            true => fingerprint((path.to_string_lossy().trim_end_matches('/'), chain)),
            false => File::open(&path)
                .and_then(|it| digest(BufReader::new(it)))
                .map_err(|error| io_error("read", &path, &error))?,
        };
        let request = fingerprint((
            &source,
            line.string_flag("to-time"),
            line.int_flag("to-revision"),
        ));
        Ok(Self {
            settings,
            files,
            source,
            request,
            is_backup,
        })
    }

    pub(super) fn send(&self, host: &mut Host<'_>) -> Result<(), CommandError> {
        host.run(&Step::SetOnce(self.settings.clone()))?;
        self.files
            .iter()
            .try_for_each(|(name, path)| host.send_file(FileName::Once((*name).to_owned()), path))
    }
}
