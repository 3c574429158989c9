//! Reads the settings for `--kvorum-check`, going on after each problem.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};

use kvorum_go::to_bool;
use kvorum_logging::{LogLevel, LogLine};
use kvorum_proto::{comment, list};

use super::arguments::{self, CommandLineError};
use super::exit::EarlyExit;
use super::problem::Problem;
use super::settings::Config;
use super::{environment, flags, help, sources, startup, validate, version};

const FLAG: &str = "kvorum-check";

/// A member's settings with everything that is wrong with them.
#[derive(Debug)]
pub struct CheckedConfig {
    /// The settings, with defaults in place of invalid values. `None` if the configuration file is unusable.
    pub config: Option<Config>,
    /// Names of the flags whose value is invalid.
    pub invalid_flags: BTreeSet<&'static str>,
    /// Everything in the settings that would stop the member.
    pub problems: Vec<Problem>,
    /// The warnings that the member would log about its settings.
    pub warnings: Vec<LogLine>,
    /// Whether the result is wanted as JSON.
    pub is_json: bool,
}

impl CheckedConfig {
    /// The names of the `ETCD_*` variables that belong to no flag.
    #[must_use]
    pub fn unknown_variables(&self) -> Vec<String> {
        let lines = self.warnings.iter();
        let lines = lines.filter(|it| it.message() == environment::UNRECOGNIZED);
        let settings = lines.filter_map(|it| it.field_value("environment-variable")?.as_str());
        let names = settings.filter_map(|it| it.split('=').next());
        names.map(str::to_owned).collect()
    }
}

/// Checks the settings if `--kvorum-check` or its variable asks for that. The inner error is the help or the version.
///
/// The flag counts wherever it stands, even as the value of another flag or after a mistake, and the variable counts
/// even with a configuration file: a check must never turn into a start, which would convert the data directory.
#[must_use]
pub fn check_if_requested(
    arguments: &[impl AsRef<OsStr>],
    variables: &[(OsString, OsString)],
) -> Option<Result<CheckedConfig, EarlyExit>> {
    let is_request = |argument: &&OsStr| {
        arguments::split_flag(argument)
            .is_some_and(|(name, value)| name == FLAG && value.is_none_or(is_not_false))
    };
    let (requests, arguments): (Vec<_>, Vec<_>) =
        arguments.iter().map(AsRef::as_ref).partition(is_request);
    let variable = environment::non_empty_variable(variables, &flags::variable_name(FLAG));
    let is_requested = !requests.is_empty() || variable.is_some_and(is_not_false);
    let is_json = requests.iter().any(|it| {
        arguments::split_flag(it).is_some_and(|(_, value)| value == Some("json".as_ref()))
    });
    is_requested.then(|| check_settings(&arguments, variables, is_json))
}

fn is_not_false(value: &OsStr) -> bool {
    let value = comment::remove(value).unwrap_or_else(|| value.to_owned());
    to_bool(list::trim_quotes_and_whitespace(&value.to_string_lossy())) != Some(false)
}

fn check_settings(
    arguments: &[&OsStr],
    variables: &[(OsString, OsString)],
    is_json: bool,
) -> Result<CheckedConfig, EarlyExit> {
    let mut config = Config::defaults();
    let command_line = arguments::parse_command_line(arguments, &mut config);
    let mut problems = Vec::new();
    for error in &command_line.errors {
        match error {
            CommandLineError::HelpRequested => return Err(help::help_exit()),
            CommandLineError::Usage(problem) | CommandLineError::Positional(problem) => {
                problems.push(problem.clone());
            }
        }
    }
    if config.version {
        return Err(EarlyExit::success(version::version_text()));
    }
    let mut read = sources::read_variables_or_file(&command_line, variables, &mut config);
    problems.extend(read.conflicts.iter().map(|variable| {
        Problem::new(
            format!(
                "conflicting environment variable {variable} is shadowed by its command-line flag"
            ),
            format!("unset {variable}, or remove the flag"),
        )
    }));
    problems.extend(read.problems());
    let config = (!read.is_file_unusable).then(|| {
        problems.extend(validate::validate_config(&config, &mut read.notices));
        let host = startup::local_ip_of_default_route;
        startup::derive_unset_values(&mut config, &mut read.notices, host);
        config
    });
    if !read.overruled.is_empty() {
        let line =
            LogLine::warn("these variables, or their flags, have no effect beside --config-file");
        read.notices.push(line.field("settings", read.overruled));
    }
    let lines = read.early_lines.into_iter().chain(read.notices);
    Ok(CheckedConfig {
        config,
        invalid_flags: read.invalid,
        problems,
        warnings: lines
            .filter(|line| line.level() >= LogLevel::Warn)
            .collect(),
        is_json,
    })
}
