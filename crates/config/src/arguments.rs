//! Parses the command line like Go's `flag` package.
//!
//! `-name`, `--name`, `-name=value` and `-name value` are equivalent, except that a boolean flag takes a
//! value only after `=`. Parsing stops at `--`, at the first non-flag argument and at the first error. Values
//! may be arbitrary bytes; [`Kind::set`](super::value::Kind::set) requires UTF-8 where needed.
//!
//! Source: go1.24 `flag/flag.go` (`FlagSet.parseOne`).

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use super::flags::{self, Flag};
use super::settings::Config;

#[derive(Debug)]
pub(super) struct Arguments {
    /// Names of the flags that were set.
    pub(super) set: BTreeSet<&'static str>,
    /// The first argument after the flags.
    pub(super) positional: Option<OsString>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Help,
    /// The error to print before the usage text.
    Usage(String),
}

/// `arguments` excludes the program name.
pub(super) fn read(arguments: &[&OsStr], config: &mut Config) -> Result<Arguments, Fault> {
    let mut set = BTreeSet::new();
    let mut rest = arguments.iter().copied();
    let mut positional = None;
    while let Some(argument) = rest.next() {
        let Some(body) = flag_body(argument) else {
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
            return Err(Fault::Usage(format!("bad flag syntax: {argument}")));
        }
        let (name, value) = match body.iter().position(|byte| *byte == b'=') {
            Some(at) => (&body[..at], Some(OsStr::from_bytes(&body[at + 1..]))),
            None => (body, None),
        };
        let name = String::from_utf8_lossy(name);
        let flag = match (flags::find(&name), &*name) {
            (Some(flag), _) => flag,
            (None, "help" | "h") => return Err(Fault::Help),
            (None, _) => {
                return Err(Fault::Usage(format!(
                    "flag provided but not defined: -{name}"
                )));
            }
        };
        let value = value.or_else(|| next_value(flag, &mut rest));
        let Some(value) = value else {
            return Err(Fault::Usage(format!("flag needs an argument: -{name}")));
        };
        flag.kind
            .set(config, value)
            .map_err(|error| Fault::Usage(bad_value(flag, value, &error)))?;
        set.insert(flag.name);
    }
    Ok(Arguments { set, positional })
}

/// Returns `None` if `argument` is not a flag, and an empty slice for a bare `--`.
fn flag_body(argument: &OsStr) -> Option<&[u8]> {
    let body = argument.as_bytes().strip_prefix(b"-")?;
    if body.is_empty() {
        return None;
    }
    Some(body.strip_prefix(b"-").unwrap_or(body))
}

/// The value of a flag without `=`: `true` for a boolean flag, otherwise the next argument.
fn next_value<'a>(flag: &Flag, rest: &mut impl Iterator<Item = &'a OsStr>) -> Option<&'a OsStr> {
    if flag.kind.is_switch() {
        Some(OsStr::new("true"))
    } else {
        rest.next()
    }
}

fn bad_value(flag: &Flag, value: &OsStr, error: &str) -> String {
    let name = flag.name;
    if flag.kind.is_switch() {
        format!("invalid boolean value {value:?} for -{name}: {error}")
    } else {
        format!("invalid value {value:?} for flag -{name}: {error}")
    }
}
