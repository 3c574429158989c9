//! Reads flags from `ETCD_*` environment variables.
//!
//! Empty variables count as unset. Setting both a flag and its variable is fatal, because the operator's
//! intent is unclear. Unknown variables only cause a warning, since Kubernetes and container images define
//! their own (`ETCD_SERVICE_HOST`, `ETCD_PORT`, `ETCD_BASE_DIR`). An obvious misspelling for an unset flag,
//! such as `ETCD_data_dir`, is an error: the member could otherwise start with an empty data directory.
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

const PREFIX: &str = "ETCD_";
/// The variable of `--version`, which other tools set to a version number.
const VERSION: &str = "ETCD_VERSION";
/// Variables that are not flags. etcd reads them but still warns that they are unrecognized; we do not warn.
const READ_ELSEWHERE: [&str; 1] = ["ETCD_UNSUPPORTED_ARCH"];

#[derive(Debug, Default)]
pub(super) struct Environment {
    /// Names of the flags that were set by their variable.
    pub(super) set: BTreeSet<&'static str>,
    /// Lines to log.
    pub(super) lines: Vec<Line>,
    /// The last error about a misspelled variable or an invalid value.
    pub(super) fault: Option<String>,
    /// Both a flag and its variable are set.
    pub(super) conflict: bool,
}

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

/// Reports variables that are shadowed by their flag, misspelled or unknown.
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
            // The unbalanced parenthesis is etcd's, and tests match the whole message.
            let line = Line::fatal(
                "conflicting environment variable is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag))",
            );
            out.lines.push(line.text("environment-variable", variable));
            out.conflict = true;
            return;
        }
        let intended = meant_for(&variable).filter(|flag| !value.is_empty() && !is_set(flag));
        if let Some(flag) = intended {
            let right = flag.variable();
            out.fault = Some(format!(
                "environment variable {variable:?} is not recognized; did you mean {right}?"
            ));
        } else if variable.starts_with(PREFIX) && !READ_ELSEWHERE.contains(&&*variable) {
            let line = Line::warn("unrecognized environment variable");
            let setting = format!("{variable}={}", secrets::redact(&variable, value));
            out.lines.push(line.field("environment-variable", setting));
        }
    }
}

/// Case and separators are ignored. A one-letter typo also matches for paths, where a mistake is most costly;
/// other near matches may belong to other software.
fn meant_for(variable: &str) -> Option<&'static Flag> {
    let is_retired = retired::FLAGS
        .iter()
        .any(|name| spelling::is_same(variable, &format!("{PREFIX}{name}")));
    let is_match = |flag: &&Flag| {
        let expected = flag.variable();
        expected != variable
            && (spelling::is_same(variable, &expected)
                || matches!(flag.kind, Kind::Path(_)) && spelling::is_slip(variable, &expected))
    };
    let current = || flags::all().filter(|flag| !flag.help.is_empty() && flag.name != "version");
    (!is_retired).then(|| current().find(is_match)).flatten()
}
