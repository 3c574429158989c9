//! Parses the command line like Go's `flag` package.
//!
//! `-name`, `--name`, `-name=value` and `-name value` are equivalent, except that a boolean flag takes a
//! value only after `=`. Go stops at `--`, at the first non-flag argument and at the first error. We note these and
//! go on, so that `--kvorum-check` can report them all. Values may be arbitrary bytes;
//! [`FlagValueType::parse_into`](super::value::FlagValueType::parse_into) requires UTF-8 where needed.
//!
//! Source: go1.24 `flag/flag.go` (`FlagSet.parseOne`).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use kvorum_logging::LogLine;

use super::names::{self, SettingName};
use super::problem::Problem;
use super::settings::Config;
use super::{comments, flags, retired, spelling};

#[derive(Debug, Default)]
pub(super) struct ParsedCommandLine {
    /// Names of the flags that were set.
    pub(super) set: BTreeSet<&'static str>,
    /// Names of the flags whose value is invalid.
    pub(super) invalid: BTreeSet<&'static str>,
    /// The values of the `kvorum-*` flags.
    own_values: BTreeMap<&'static str, OsString>,
    /// In the order of the arguments.
    pub(super) errors: Vec<CommandLineError>,
    pub(super) warnings: Vec<LogLine>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum CommandLineError {
    HelpRequested,
    /// The error to print before the usage text.
    Usage(Problem),
    /// An argument that is neither a flag nor a flag's value.
    Positional(Problem),
}

/// Parses the flags in `arguments`, which excludes the program name.
pub(super) fn parse_command_line(arguments: &[&OsStr], config: &mut Config) -> ParsedCommandLine {
    let mut parsed = ParsedCommandLine::default();
    let mut rest = arguments.iter().copied().peekable();
    while let Some(argument) = rest.next() {
        let Some(body) = strip_flag_dashes(argument) else {
            parsed.errors.push(positional_error(argument));
            continue;
        };
        if body.is_empty() {
            // A bare `--` ends the flags.
            parsed.errors.extend(rest.by_ref().map(positional_error));
            break;
        }
        if body.starts_with(b"-") || body.starts_with(b"=") {
            let text = format!("bad flag syntax: {}", argument.display());
            parsed.add_usage_error(text, "write flags as --name=value");
            continue;
        }
        let (name, value) = split_name_and_value(body);
        let Some(flag) = names::find(&name) else {
            parsed.errors.push(unknown_flag_error(&name, value));
            if value.is_none() {
                // The next word is probably this flag's value, and not a second mistake.
                rest.next_if(|word| strip_flag_dashes(word).is_none());
            }
            continue;
        };
        // A boolean flag never takes the next argument.
        let implied = flag.kind.is_boolean().then_some(OsStr::new("true"));
        match value.or(implied).or_else(|| rest.next()) {
            Some(value) => parsed.set_flag(&flag, value, config),
            None => {
                let text = format!("flag needs an argument: -{name}");
                parsed.add_usage_error(text, flag.kind.remedy());
            }
        }
    }
    parsed
}

/// Returns the name and value of an argument such as `--name=value`, or `None` if it is not a flag.
pub(super) fn split_flag(argument: &OsStr) -> Option<(String, Option<&OsStr>)> {
    strip_flag_dashes(argument).map(split_name_and_value)
}

impl ParsedCommandLine {
    fn add_usage_error(&mut self, text: String, remedy: impl Into<String>) {
        let problem = Problem::new(text, remedy);
        self.errors.push(CommandLineError::Usage(problem));
    }

    fn set_flag(&mut self, flag: &SettingName, value: &OsStr, config: &mut Config) {
        let value = &comments::remove_from_value(flag, value, &mut self.warnings);
        // Of etcd's flags the last value wins, which units and scripts rely on.
        if names::is_own(flag.name)
            && let Some(first) = self.own_values.insert(flag.name, value.clone())
            && first != *value
        {
            let text = format!(
                "flag is given twice, but takes only one value: -{}",
                flag.name
            );
            return self.add_usage_error(
                text,
                "give it once; only a flag that takes a list, as --help shows, takes several values with commas",
            );
        }
        let parse = |config: &mut Config| flag.kind.parse_into(config, value);
        if let Err(error) = flag.store(config, &mut self.set, parse) {
            self.invalid.insert(flag.name);
            let text = invalid_value_message(flag, value, &error);
            self.add_usage_error(text, flag.kind.remedy());
        }
    }
}

/// Returns `None` if `argument` is not a flag, and an empty slice for a bare `--`.
fn strip_flag_dashes(argument: &OsStr) -> Option<&[u8]> {
    let body = argument.as_bytes().strip_prefix(b"-")?;
    if body.is_empty() {
        return None;
    }
    Some(body.strip_prefix(b"-").unwrap_or(body))
}

fn split_name_and_value(body: &[u8]) -> (String, Option<&OsStr>) {
    let (name, value) = match body.iter().position(|byte| *byte == b'=') {
        Some(at) => (&body[..at], Some(OsStr::from_bytes(&body[at + 1..]))),
        None => (body, None),
    };
    (String::from_utf8_lossy(name).into_owned(), value)
}

fn positional_error(word: &OsStr) -> CommandLineError {
    CommandLineError::Positional(Problem::new(
        format!("{word:?} is not a valid flag"),
        "remove it, or join it to its flag with '=', as in --pre-vote=false",
    ))
}

fn unknown_flag_error(name: &str, value: Option<&OsStr>) -> CommandLineError {
    if matches!(name, "help" | "h") {
        return CommandLineError::HelpRequested;
    }
    let text = format!("flag provided but not defined: -{name}");
    let value = value.and_then(OsStr::to_str).unwrap_or("true");
    if let Some(hint) = retired::replacement_hint(name, value) {
        return CommandLineError::Usage(Problem::new(format!("{text}; {hint}"), hint));
    }
    let current = flags::all().filter(|flag| !flag.help.is_empty());
    let known = current
        .map(|flag| flag.name)
        .chain(names::old().map(|old| old.name));
    let remedy = match spelling::closest_name(name, known) {
        Some(near) => format!("remove it, or did you mean --{near}?"),
        None => "remove it; etcd --help lists all flags".to_owned(),
    };
    CommandLineError::Usage(Problem::new(text, remedy))
}

fn invalid_value_message(flag: &SettingName, value: &OsStr, error: &str) -> String {
    let name = flag.name;
    if flag.kind.is_boolean() {
        format!("invalid boolean value {value:?} for -{name}: {error}")
    } else {
        format!("invalid value {value:?} for flag -{name}: {error}")
    }
}
