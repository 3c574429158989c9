//! The environment: every flag has a variable `ETCD_` + its name in capitals.
//!
//! An empty variable is no variable. A variable beside its flag is fatal: one of them would be
//! ignored, and nobody could tell which one the operator meant. Variables that belong to no flag
//! are only named, since Kubernetes and container images make such variables themselves
//! (`ETCD_SERVICE_HOST`, `ETCD_PORT`, `ETCD_BASE_DIR`). The exception is a variable that is
//! evidently meant for a flag that is not set otherwise, such as `ETCD_data_dir`: without it the
//! member could start with an empty data directory.
//!
//! Widely copied systemd units from the time of etcd 3.2 load an environment file and pass its
//! variables again as flags. They are recognized by `--initial-cluster=${ETCD_INITIAL_CLUSTER}`;
//! their flags win with a warning, as they did then.
//!
//! Source: v3.7.1 `pkg/flags/flag.go` (`SetFlagsFromEnv`, `verifyEnv`),
//! `server/etcdmain/config.go` (`configFromCmdLine`).

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};

use super::flags::{self, Flag};
use super::settings::Config;
use super::value::Kind;
use super::{retired, secrets, spelling};
use kvorum_logging::Line;

/// The beginning of all variables that may be meant for the server.
const PREFIX: &str = "ETCD_";
/// The variable of `--version`, which other tools set to a version number.
const VERSION: &str = "ETCD_VERSION";
/// Variables that are read elsewhere than in the flag table.
///
/// etcd calls them unrecognized, although it reads them; a reader of the log is not sent after
/// them here.
const READ_ELSEWHERE: [&str; 1] = ["ETCD_UNSUPPORTED_ARCH"];

/// What the environment said.
#[derive(Debug, Default)]
pub(super) struct Environment {
    /// Names of the flags that were set by their variable.
    pub(super) set: BTreeSet<&'static str>,
    /// Lines to log.
    pub(super) lines: Vec<Line>,
    /// A variable that cannot be used: misspelled, or with a value that cannot be read. Of several
    /// the last by name.
    pub(super) fault: Option<String>,
    /// A variable that is set beside its flag.
    pub(super) conflict: bool,
}

/// The value of a variable; an empty one counts as missing.
pub(super) fn lookup<'a>(variables: &'a [(OsString, OsString)], name: &str) -> Option<&'a OsStr> {
    variables
        .iter()
        .find(|(variable, value)| variable == name && !value.is_empty())
        .map(|(_, value)| value.as_os_str())
}

/// Reads the variables of all flags that are not in `already_set` into `config`.
pub(super) fn read(
    variables: &[(OsString, OsString)],
    already_set: &BTreeSet<&'static str>,
    config: &mut Config,
) -> Environment {
    let mut out = Environment::default();
    if let Some(value) = lookup(variables, VERSION) {
        let line = Line::warn("cannot set special environment variable");
        out.lines
            .push(line.field("key", VERSION).text("value", value.display()));
    }
    let mut flags: Vec<_> = flags::all().filter(|flag| flag.name != "version").collect();
    flags.sort_by_key(|flag| flag.name);
    for flag in flags.iter().filter(|flag| !already_set.contains(flag.name)) {
        let variable = flag.variable();
        let Some(value) = lookup(variables, &variable) else {
            continue;
        };
        out.set.insert(flag.name);
        match flag.kind.set(config, value) {
            Ok(()) => {
                let line = Line::info("recognized and used environment variable");
                let line = line
                    .field("variable-name", variable)
                    .text("variable-value", secrets::redact(flag.name, value));
                out.lines.push(line);
            }
            Err(error) => {
                let redacted = secrets::redact(flag.name, value);
                let is_secret = redacted != value.to_string_lossy();
                let value = if is_secret {
                    OsStr::new(&redacted)
                } else {
                    value
                };
                out.fault = Some(format!("invalid value {value:?} for {variable}: {error}"));
            }
        }
    }
    let flags_win = already_set.contains("initial-cluster")
        && lookup(variables, "ETCD_INITIAL_CLUSTER") == Some(config.initial_cluster.as_ref());
    find_strays(variables, already_set, flags_win, &mut out);
    out
}

/// Names the variables that were not used: those beside their flag, and those of no flag.
fn find_strays(
    variables: &[(OsString, OsString)],
    already_set: &BTreeSet<&'static str>,
    flags_win: bool,
    out: &mut Environment,
) {
    let names = |set: &BTreeSet<&'static str>| -> BTreeSet<String> {
        set.iter()
            .filter_map(|name| flags::find(name))
            .map(Flag::variable)
            .collect()
    };
    let (used, shadowed) = (names(&out.set), names(already_set));
    let is_set = |flag: &Flag| out.set.contains(flag.name) || already_set.contains(flag.name);
    for (variable, value) in variables {
        let variable = variable.to_string_lossy();
        if used.contains(&*variable) || variable == VERSION {
            continue;
        }
        if shadowed.contains(&*variable) {
            if flags_win {
                let line =
                    Line::warn("environment variable is overridden by its command-line flag");
                out.lines.push(line.text("environment-variable", variable));
                continue;
            }
            // The odd second bracket is etcd's, and tests look for the whole text.
            let line = Line::fatal(
                "conflicting environment variable is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag))",
            );
            out.lines.push(line.text("environment-variable", variable));
            out.conflict = true;
            return;
        }
        let meant = meant_for(&variable).filter(|flag| !value.is_empty() && !is_set(flag));
        if let Some(flag) = meant {
            let right = flag.variable();
            out.fault = Some(format!(
                "environment variable {variable:?} is not read; did you mean {right}?"
            ));
        } else if variable.starts_with(PREFIX) && !READ_ELSEWHERE.contains(&&*variable) {
            let line = Line::warn("unrecognized environment variable");
            let setting = format!("{variable}={}", secrets::redact(&variable, value));
            out.lines.push(line.field("environment-variable", setting));
        }
    }
}

/// The flag that a misspelled variable was meant for. One wrong letter is enough for a path, where
/// the mistake costs most; other names with one letter more or less may belong to somebody else.
fn meant_for(variable: &str) -> Option<&'static Flag> {
    let is_retired = retired::FLAGS
        .iter()
        .any(|name| spelling::is_same(variable, &format!("{PREFIX}{name}")));
    let is_meant = |flag: &&Flag| {
        let right = flag.variable();
        right != variable
            && (spelling::is_same(variable, &right)
                || matches!(flag.kind, Kind::Path(_)) && spelling::is_slip(variable, &right))
    };
    let current = || flags::all().filter(|flag| !flag.help.is_empty() && flag.name != "version");
    (!is_retired).then(|| current().find(is_meant)).flatten()
}
