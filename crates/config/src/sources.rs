//! Completes the command line with the environment, or replaces it with the configuration file.

use std::collections::BTreeSet;
use std::ffi::OsString;

use kvorum_logging::LogLine;

use super::arguments::ParsedCommandLine;
use super::beside_file::SettingsBesideFile;
use super::file::{self, ConfigFileError};
use super::problem::Problem;
use super::settings::Config;
use super::{comments, environment, flags, go_runtime, names, startup};

/// The outcome of reading the environment or the configuration file.
#[derive(Default)]
pub(super) struct SettingsReadOutcome {
    /// Names of the flags that were set.
    set: BTreeSet<&'static str>,
    /// Names of the flags whose value is invalid.
    pub(super) invalid: BTreeSet<&'static str>,
    pub(super) early_lines: Vec<LogLine>,
    pub(super) notices: Vec<LogLine>,
    /// Environment variables whose flag is set too.
    pub(super) conflicts: Vec<String>,
    /// etcd's variables, and its flags by the names of their variables, that the configuration file overrules.
    pub(super) overruled: Vec<String>,
    variable_problems: Vec<Problem>,
    pub(super) file_errors: Vec<ConfigFileError>,
    /// The configuration file could not be read or parsed, so nothing is known about the member.
    pub(super) is_file_unusable: bool,
}

impl SettingsReadOutcome {
    /// The problems with variables and keys, except for `conflicts`.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let in_file = self.file_errors.iter().map(|it| it.problem.clone());
        self.variable_problems
            .iter()
            .cloned()
            .chain(in_file)
            .collect()
    }
}

/// `config` has the values of the command line.
pub(super) fn read_variables_or_file(
    command_line: &ParsedCommandLine,
    variables: &[(OsString, OsString)],
    config: &mut Config,
) -> SettingsReadOutcome {
    let mut comment_warnings = command_line.warnings.clone();
    let variables = &comments::remove_from_variables(variables, &mut comment_warnings);
    if config.config_file.is_empty()
        && let Some(path) = environment::non_empty_variable(variables, "ETCD_CONFIG_FILE")
    {
        config.config_file = path.to_owned();
    }
    let has_file = !config.config_file.is_empty();
    let mut read = if has_file {
        let names = variables
            .iter()
            .map(|(name, _)| name.to_string_lossy().into_owned());
        let given = names.chain(command_line.set.iter().map(|it| flags::variable_name(it)));
        let is_overruled = |name: &String| {
            name.starts_with("ETCD_") && !name.contains("KVORUM") && name != "ETCD_CONFIG_FILE"
        };
        let beside = SettingsBesideFile::read(config.clone(), &command_line.set, variables);
        SettingsReadOutcome {
            overruled: given.filter(is_overruled).collect(),
            ..replace_config_from_file(config, beside)
        }
    } else {
        read_environment(command_line, variables, config)
    };
    read.notices.extend(comment_warnings);
    config.worker_threads_max =
        go_runtime::read_gomaxprocs_and_warn_about_gc_variables(variables, &mut read.notices);
    startup::replace_zeros_with_defaults(config);
    let warning = names::old_names_warning(&read.set, |old, name| {
        if has_file {
            flags::find(name)
                .map_or(name, |flag| flag.file_key)
                .to_owned()
        } else if command_line.set.contains(old.name) {
            format!("--{name}")
        } else {
            flags::variable_name(name)
        }
    });
    read.notices.extend(warning);
    let warnings = startup::deprecated_and_ignored_flag_warnings(config, &read.set);
    read.notices.extend(warnings);
    read
}

fn read_environment(
    command_line: &ParsedCommandLine,
    variables: &[(OsString, OsString)],
    config: &mut Config,
) -> SettingsReadOutcome {
    let read = environment::set_flags_from_environment(variables, &command_line.set, config);
    let mut sources = SettingsReadOutcome {
        set: read.set,
        invalid: &read.invalid | &command_line.invalid,
        early_lines: read.lines,
        conflicts: read.conflicts,
        variable_problems: read.problems,
        ..SettingsReadOutcome::default()
    };
    startup::raise_raft_timeouts_to_minimum(config, &mut sources.early_lines);
    // A flag with an invalid value must not also be reported as missing.
    let is_set = |name| sources.set.contains(name) || sources.invalid.contains(name);
    let may_be_proxy = config.v2_proxy.is_enabled() || config.falls_back_to_proxy();
    if is_set("listen-client-urls") && !is_set("advertise-client-urls") && !may_be_proxy {
        config.advertise_client_urls.clear();
    }
    let discovers = config.discovery.is_enabled() || !config.discovery.srv_name.is_empty();
    if discovers && !is_set("initial-cluster") {
        config.initial_cluster.clear();
    }
    sources
}

fn replace_config_from_file(
    config: &mut Config,
    beside: SettingsBesideFile,
) -> SettingsReadOutcome {
    let path = std::mem::take(&mut config.config_file);
    // A configuration file replaces all command-line flags, so start again from the defaults.
    *config = Config::defaults();
    config.config_file.clone_from(&path);
    let mut read = match file::apply_config_file(&path, config) {
        Ok(read) => read,
        Err(error) => {
            return SettingsReadOutcome {
                file_errors: vec![error],
                is_file_unusable: true,
                ..SettingsReadOutcome::default()
            };
        }
    };
    super::unknown_keys::judge_all(&mut read, config);
    let variable_problems = beside.apply(config, &read.set);
    let line = LogLine::info(
        "loaded server configuration, other configuration command line flags and environment \
         variables will be ignored if provided",
    );
    let mut notices = vec![line.display_field("path", path.display())];
    notices.extend(read.lines);
    startup::raise_raft_timeouts_to_minimum(config, &mut notices);
    let defaults = Config::defaults();
    if config.discovery.is_enabled() && config.initial_cluster == defaults.initial_cluster {
        config.initial_cluster.clear();
    }
    if config.initial_cluster_state.is_empty() {
        config.initial_cluster_state = defaults.initial_cluster_state;
    }
    SettingsReadOutcome {
        set: read.set,
        invalid: read.invalid,
        notices,
        variable_problems,
        file_errors: read.errors,
        ..SettingsReadOutcome::default()
    }
}
