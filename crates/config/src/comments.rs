//! Removes comments from the values of variables, and of flags, to which units pass their variables.
//!
//! A refusal would stop members that etcd starts, so each comment causes only a warning. The configuration file has
//! YAML's own comments, and its values are taken whole.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use kvorum_logging::LogLine;
use kvorum_proto::comment;

use super::flags;
use super::names::{self, SettingName};
use super::value::FlagValueType;

/// Returns the value to parse for `flag`.
pub(super) fn remove_from_value(
    flag: &SettingName,
    value: &OsStr,
    warnings: &mut Vec<LogLine>,
) -> OsString {
    let Some(bare) = comment::remove(value) else {
        return value.to_owned();
    };
    let (message, used) = match must_keep_whole(flag, value, &bare) {
        true => (
            "a value seems to end with a comment, but is taken whole",
            value.to_owned(),
        ),
        false => ("ignoring the comment behind a value", bare),
    };
    warnings.push(LogLine::warn(message).field("flag", flag.name));
    used
}

pub(super) fn remove_from_variables(
    variables: &[(OsString, OsString)],
    warnings: &mut Vec<LogLine>,
) -> Vec<(OsString, OsString)> {
    let mut variables = variables.to_vec();
    for (name, value) in &mut variables {
        if let Some(bare) = comment::remove(value) {
            *value = match names::all().find(|flag| *name == *flags::variable_name(flag.name)) {
                Some(flag) => remove_from_value(&flag, value, warnings),
                None => bare,
            };
        }
    }
    variables
}

fn must_keep_whole(flag: &SettingName, value: &OsStr, bare: &OsStr) -> bool {
    let count_urls = |text: &OsStr| text.to_string_lossy().matches("://").count();
    match flag.name {
        // Credentials may be any text, and a shorter name would admit other certificates.
        "discovery-user" | "discovery-password" | "peer-cert-allowed-cn" => true,
        // The member would leave its default data directory behind.
        "name" => Path::new(&format!("{}.etcd", value.display())).exists(),
        // YAML folds a list with comments into one line. Its first member must not found a cluster alone.
        "initial-cluster" => count_urls(bare) < count_urls(value),
        // A shorter path may lead to other data, so the parser refuses this one unless it exists.
        _ => matches!(flag.kind, FlagValueType::Path(_)) || comment::is_in_file_name(value),
    }
}
