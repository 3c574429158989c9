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
use std::sync::LazyLock;

use super::flags::{self, ServerFlag};
use super::names::{self, SettingName};
use super::problem::Problem;
use super::settings::Config;
use super::value::FlagValueType;
use super::{retired, secrets, spelling};
use kvorum_logging::LogLine;

const BACKUP_PREFIX: &str = "ETCD_KVORUM_BACKUP";
const PREFIX: &str = "ETCD_";
/// The environment variable of `--version`, which other tools set to a version number.
const VERSION: &str = "ETCD_VERSION";
/// Environment variables that are not flags. etcd reads them but still warns that they are unrecognized; we
/// do not warn.
const NON_FLAG_VARIABLES: [&str; 1] = ["ETCD_UNSUPPORTED_ARCH"];

/// Each variable of the process is compared with all of these, and Kubernetes may set thousands.
static KNOWN_VARIABLES: LazyLock<Vec<KnownVariable>> = LazyLock::new(|| {
    Vec::from_iter(flags::all().map(|flag| KnownVariable {
        flag,
        name: flag.env_var_name(),
        letters: spelling::lowercase_alphanumerics(&flag.env_var_name()),
    }))
});

struct KnownVariable {
    flag: &'static ServerFlag,
    name: String,
    /// The name without case and separators.
    letters: String,
}

#[derive(Debug, Default)]
pub(super) struct ParsedEnvironment {
    /// Names of the flags that were set, on the command line or by their environment variable.
    pub(super) set: BTreeSet<&'static str>,
    /// Names of the flags whose variable has an invalid value.
    pub(super) invalid: BTreeSet<&'static str>,
    /// Log lines about used and unrecognized environment variables.
    pub(super) lines: Vec<LogLine>,
    /// Misspelled environment variables and invalid values.
    pub(super) problems: Vec<Problem>,
    /// Environment variables whose flag is set too.
    pub(super) conflicts: Vec<String>,
}

/// etcd's message for a variable whose flag is set too. The unbalanced parenthesis is etcd's, and tests match the
/// whole message.
pub(super) const CONFLICT: &str = "conflicting environment variable is shadowed by corresponding command-line flag \
                                   (either unset environment variable or disable flag))";

/// etcd's warning about a variable that belongs to no flag.
pub(super) const UNRECOGNIZED: &str = "unrecognized environment variable";

pub(super) fn non_empty_variable<'a>(
    variables: &'a [(OsString, OsString)],
    name: &str,
) -> Option<&'a OsStr> {
    variables
        .iter()
        .find(|(variable, value)| variable == name && !value.is_empty())
        .map(|(_, value)| value.as_os_str())
}

/// Reads the environment variables of all flags that are not in `already_set` into `config`.
pub(super) fn set_flags_from_environment(
    variables: &[(OsString, OsString)],
    already_set: &BTreeSet<&'static str>,
    config: &mut Config,
) -> ParsedEnvironment {
    let mut out = ParsedEnvironment {
        set: already_set.clone(),
        ..ParsedEnvironment::default()
    };
    if let Some(value) = non_empty_variable(variables, VERSION) {
        let line = LogLine::warn("cannot set special environment variable");
        out.lines.push(
            line.field("key", VERSION)
                .display_field("value", value.display()),
        );
    }
    let mut flags: Vec<_> = names::all().filter(|flag| flag.name != "version").collect();
    flags.sort_by_key(|flag| flag.name);
    for flag in flags.iter().filter(|flag| !already_set.contains(flag.name)) {
        if let Some(value) = non_empty_variable(variables, &flags::variable_name(flag.name)) {
            set_flag_from_variable(flag, value, config, &mut out);
        }
    }
    let flags_win = already_set.contains("initial-cluster")
        && non_empty_variable(variables, "ETCD_INITIAL_CLUSTER")
            == Some(config.initial_cluster.as_ref());
    report_shadowed_and_unknown_variables(variables, already_set, flags_win, &mut out);
    out
}

fn set_flag_from_variable(
    flag: &SettingName,
    value: &OsStr,
    config: &mut Config,
    out: &mut ParsedEnvironment,
) {
    let variable = flags::variable_name(flag.name);
    let redacted = secrets::redact(flag.name, value);
    let parse = |config: &mut Config| flag.kind.parse_into(config, value);
    let Err(error) = flag.store(config, &mut out.set, parse) else {
        let line = LogLine::info("recognized and used environment variable");
        let line = line
            .field("variable-name", variable)
            .display_field("variable-value", redacted);
        return out.lines.push(line);
    };
    out.invalid.insert(flag.name);
    let is_secret = redacted != value.to_string_lossy();
    let value = if is_secret {
        OsStr::new(&redacted)
    } else {
        value
    };
    let text = format!("invalid value {value:?} for {variable}: {error}");
    if flag.is_unknown_to_etcd_3_7() {
        out.lines.push(names::invalid_old_value_warning(text));
    } else {
        out.problems.push(Problem::new(text, flag.kind.remedy()));
    }
}

/// Reports environment variables that are shadowed by their flag, misspelled or unknown.
fn report_shadowed_and_unknown_variables(
    variables: &[(OsString, OsString)],
    already_set: &BTreeSet<&'static str>,
    flags_win: bool,
    out: &mut ParsedEnvironment,
) {
    let used: BTreeSet<String> = out
        .set
        .difference(already_set)
        .chain(&out.invalid)
        .map(|name| flags::variable_name(name))
        .collect();
    let shadowed: BTreeSet<String> = already_set
        .iter()
        .map(|name| flags::variable_name(name))
        .collect();
    let is_set = |flag: &ServerFlag| out.set.contains(flag.name);
    for (variable, value) in variables {
        let variable = variable.to_string_lossy();
        if used.contains(&*variable) || variable == VERSION {
            continue;
        }
        if shadowed.contains(&*variable) {
            if flags_win {
                let line =
                    LogLine::warn("environment variable is overridden by its command-line flag");
                out.lines
                    .push(line.display_field("environment-variable", variable));
                continue;
            }
            out.conflicts.push(variable.into_owned());
            continue;
        }
        let intended = flag_for_misspelled_variable(&variable)
            .filter(|flag| !value.is_empty() && !is_set(flag));
        if let Some(flag) = intended {
            let right = flag.env_var_name();
            out.problems.push(Problem::new(
                format!(
                    "environment variable {variable:?} is not recognized; did you mean {right}?"
                ),
                format!("rename it to {right}, or unset it"),
            ));
        } else if is_unknown_backup_variable(&variable) && !value.is_empty() {
            out.problems.push(Problem::new(
                format!("environment variable {variable:?} is not recognized"),
                format!("use {BACKUP_PREFIX}_URL, _INTERVAL, _KEEP or _RECIPIENTS, or unset it"),
            ));
        } else if variable.starts_with(PREFIX) && !NON_FLAG_VARIABLES.contains(&&*variable) {
            let line = LogLine::warn(UNRECOGNIZED);
            let setting = format!("{variable}={}", secrets::redact(&variable, value));
            out.lines.push(line.field("environment-variable", setting));
        }
    }
}

/// Finds the flag that a misspelled environment variable refers to. Case and separators are ignored. A
/// one-letter typo also matches where a mistake is most costly; other near matches may belong to
/// other software. Kvorum's own variables belong to nobody else, so they match more loosely.
fn flag_for_misspelled_variable(variable: &str) -> Option<&'static ServerFlag> {
    let letters = spelling::lowercase_alphanumerics(variable);
    let is_match = |known: &&KnownVariable| {
        known.name != variable
            && (letters == known.letters
                || is_costly_to_miss(known.flag)
                    && spelling::is_within_typos(&letters, &known.letters, 1)
                || known.flag.name.starts_with("kvorum-")
                    && is_near_own_variable((variable, &letters), known))
    };
    let is_current = |it: &&KnownVariable| !it.flag.help.is_empty() && it.flag.name != "version";
    let found = KNOWN_VARIABLES.iter().filter(is_current).find(is_match)?;
    let is_retired = retired::FLAGS.iter().any(|name| {
        spelling::eq_ignoring_case_and_separators(variable, &format!("{PREFIX}{name}"))
    });
    (!is_retired).then_some(found.flag)
}

/// Without such a setting, a member may start empty, found a second cluster, or let strangers in.
fn is_costly_to_miss(flag: &ServerFlag) -> bool {
    matches!(flag.kind, FlagValueType::Path(_))
        || flag.name == "initial-cluster-state"
        || flag.name.contains("cert-auth")
        || flag.name.contains("cert-allowed")
}

/// A backup that is off, or too short, shows only when it is needed.
fn is_unknown_backup_variable(variable: &str) -> bool {
    // Kubernetes defines these for a service.
    let is_link = |rest: &str| rest.contains("_PORT") || rest.contains("_SERVICE_");
    let rest = variable.strip_prefix(BACKUP_PREFIX);
    rest.is_some_and(|rest| !is_link(rest)) && !is_known_variable(variable)
}

fn is_known_variable(variable: &str) -> bool {
    KNOWN_VARIABLES.iter().any(|it| it.name == variable)
}

fn is_near_own_variable((variable, letters): (&str, &str), known: &KnownVariable) -> bool {
    let without_prefix = known.name.trim_start_matches(PREFIX);
    let is_near = spelling::is_within_typos(letters, &known.letters, 2)
        || known.letters.strip_prefix("etcd") == Some(letters)
        // A word too many, such as `EXPERIMENTAL_`, must not quietly turn a setting off.
        || variable.starts_with(PREFIX) && variable.ends_with(without_prefix);
    is_near && !is_known_variable(variable)
}
