//! Decides on the `kvorum-*` flags and variables that are set beside a configuration file.
//!
//! etcd ignores all flags and variables there. For our own, that would leave a backup or a limit off without a word. Nor
//! may they simply take effect: earlier releases ignored them, so an upgrade would carry out a forgotten one. A few
//! have always counted beside the file, and any other stops the start unless the file says the same.

use std::collections::BTreeSet;
use std::ffi::OsString;

use super::changed::format_flag_value;
use super::problem::Problem;
use super::settings::Config;
use super::{environment, flags, names};

/// The line of `/etc/kvorum-defaults.env`, which the packages write. The operator has not asked for it.
const PACKAGE_DEFAULT: (&str, &str) = ("ETCD_KVORUM_COMPACT_WHEN_FULL", "5m");

/// Kvorum's own flags and variables beside the file.
pub(super) struct SettingsBesideFile {
    /// Their values, and defaults for the others.
    given: Config,
    read: environment::ParsedEnvironment,
}

impl SettingsBesideFile {
    /// `config` has the values of the command line, which has set `flags`.
    pub(super) fn read(
        mut config: Config,
        flags: &BTreeSet<&'static str>,
        variables: &[(OsString, OsString)],
    ) -> Self {
        // The service's plan of a recovery runs with its settings, but without the variable.
        let is_packaged = environment::non_empty_variable(variables, "KVORUM_SERVICE").is_some()
            || config.plans_recovery();
        let is_own = |(name, value): &&(OsString, OsString)| {
            let name = name.to_string_lossy();
            // This includes misspelled names, which are refused as they are without a file.
            name.to_uppercase().contains("KVORUM")
                && !value.is_empty()
                && !(is_packaged && (&*name, &*value.to_string_lossy()) == PACKAGE_DEFAULT)
        };
        let own = Vec::from_iter(variables.iter().filter(is_own).cloned());
        let read = environment::set_flags_from_environment(&own, flags, &mut config);
        Self {
            given: config,
            read,
        }
    }

    /// Adds the settings that count to `config`, which the file has filled with the settings `in_file`. Returns a
    /// problem for each setting on either side that is then not in force.
    pub(super) fn apply(
        mut self,
        config: &mut Config,
        in_file: &BTreeSet<&'static str>,
    ) -> Vec<Problem> {
        let mut from_file = config.clone();
        keep_one_time_flags_and_marker(self.given.clone(), config);
        let mut problems = self.read.problems;
        for flag in flags::all().filter(|it| names::is_own(it.name) && it.name != "kvorum-check") {
            let (name, variable) = (flag.name, flag.env_var_name());
            let used = format_flag_value(&flag.kind, config);
            let is_dropped = |source: &mut Config| format_flag_value(&flag.kind, source) != used;
            // A plan changes nothing, so it may be asked for while the file still has an old token.
            let is_plan = name == "kvorum-recover" && config.plans_recovery();
            if self.read.conflicts.contains(&variable) && !is_plan {
                problems.push(Problem::new(
                    format!("--{name} and {variable} are both set"),
                    format!("unset {variable}, or remove the flag"),
                ));
            } else if self.read.set.contains(name) && is_dropped(&mut self.given) {
                problems.push(Problem::new(
                    format!("--{name} ({variable}) has no effect beside --config-file; move it into the file, or remove it"),
                    format!("remove the flag or variable; if you still want it, set the key {name} in the file"),
                ));
            } else if in_file.contains(name) && is_dropped(&mut from_file) && !is_plan {
                problems.push(Problem::new(
                    format!("the key {name} in the configuration file is overruled by the restore or recovery beside it"),
                    "give all settings of the restore or recovery in one place",
                ));
            }
        }
        problems
    }
}

/// Nobody should have to write a recovery or a restore into the file. The marker is set for an image or a start
/// script, whose file may not be the operator's to change.
fn keep_one_time_flags_and_marker(given: Config, config: &mut Config) {
    config.kvorum_db_marker |= given.kvorum_db_marker;
    if !given.kvorum_recover.is_empty() {
        config.kvorum_recover = given.kvorum_recover;
    }
    if !given.kvorum_restore.is_empty() {
        config.kvorum_restore = given.kvorum_restore;
        config.kvorum_restore_to_time = given.kvorum_restore_to_time;
        config.kvorum_restore_to_revision = given.kvorum_restore_to_revision;
        config.kvorum_restore_identity = given.kvorum_restore_identity;
        config.kvorum_restore_chain = given.kvorum_restore_chain;
        config.kvorum_restore_until = given.kvorum_restore_until;
    }
}
