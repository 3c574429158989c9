//! Parses the command line like Go's `flag` package.
//!
//! `-name`, `--name`, `-name=value` and `-name value` are equivalent, except that a boolean flag takes a
//! value only after `=`. Parsing stops at `--`, at the first non-flag argument and at the first error. Values
//! may be arbitrary bytes; [`Kind::set`](super::value::FlagValueType::parse_into) requires UTF-8 where needed.
//!
//! Source: go1.24 `flag/flag.go` (`FlagSet.parseOne`).

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use super::flags::{self, ServerFlag};
use super::retired;
use super::settings::Config;

#[derive(Debug)]
pub(super) struct ParsedCommandLine {
    /// Names of the flags that were set.
    pub(super) set: BTreeSet<&'static str>,
    /// The first argument after the flags.
    pub(super) positional: Option<OsString>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum CommandLineError {
    HelpRequested,
    /// The error to print before the usage text.
    Usage(String),
}

/// Parses the flags in `arguments`, which excludes the program name.
pub(super) fn parse_command_line(
    arguments: &[&OsStr],
    config: &mut Config,
) -> Result<ParsedCommandLine, CommandLineError> {
    let mut set = BTreeSet::new();
    let mut rest = arguments.iter().copied();
    let mut positional = None;
    while let Some(argument) = rest.next() {
        let Some(body) = strip_flag_dashes(argument) else {
            positional = Some(argument.to_owned());
            break;
        };
        if body.is_empty() {
            // A bare `--` ends the flags.
            positional = rest.next().map(OsStr::to_owned);
            break;
        }
        if body.starts_with(b"-") || body.starts_with(b"=") {
            let argument = argument.display();
            return Err(CommandLineError::Usage(format!(
                "bad flag syntax: {argument}"
            )));
        }
        let (name, value) = match body.iter().position(|byte| *byte == b'=') {
            Some(at) => (&body[..at], Some(OsStr::from_bytes(&body[at + 1..]))),
            None => (body, None),
        };
        let name = String::from_utf8_lossy(name);
        let flag = match (flags::find(&name), &*name) {
            (Some(flag), _) => flag,
            (None, "help" | "h") => return Err(CommandLineError::HelpRequested),
            (None, _) => {
                let hint = retired::replacement_hint(
                    &name,
                    value.and_then(OsStr::to_str).unwrap_or("true"),
                );
                let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
                return Err(CommandLineError::Usage(format!(
                    "flag provided but not defined: -{name}{hint}"
                )));
            }
        };
        let value = value.or_else(|| implicit_true_or_next_argument(flag, &mut rest));
        let Some(value) = value else {
            return Err(CommandLineError::Usage(format!(
                "flag needs an argument: -{name}"
            )));
        };
        flag.kind
            .parse_into(config, value)
            .map_err(|error| CommandLineError::Usage(invalid_value_message(flag, value, &error)))?;
        set.insert(flag.name);
    }
    Ok(ParsedCommandLine { set, positional })
}

/// Returns `None` if `argument` is not a flag, and an empty slice for a bare `--`.
fn strip_flag_dashes(argument: &OsStr) -> Option<&[u8]> {
    let body = argument.as_bytes().strip_prefix(b"-")?;
    if body.is_empty() {
        return None;
    }
    Some(body.strip_prefix(b"-").unwrap_or(body))
}

/// The value of a flag without `=`: `true` for a boolean flag, otherwise the next argument.
fn implicit_true_or_next_argument<'a>(
    flag: &ServerFlag,
    rest: &mut impl Iterator<Item = &'a OsStr>,
) -> Option<&'a OsStr> {
    if flag.kind.is_boolean() {
        Some(OsStr::new("true"))
    } else {
        rest.next()
    }
}

fn invalid_value_message(flag: &ServerFlag, value: &OsStr, error: &str) -> String {
    let name = flag.name;
    if flag.kind.is_boolean() {
        format!("invalid boolean value {value:?} for -{name}: {error}")
    } else {
        format!("invalid value {value:?} for flag -{name}: {error}")
    }
}
