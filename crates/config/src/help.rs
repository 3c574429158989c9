//! Usage and help text, generated from the flag table.

use super::exit::EarlyExit;
use super::gates::FeatureGates;
use super::value::FlagValueType;
use super::{flags, names};

/// Printed after a command-line error and before the help.
pub(super) const USAGE: &str = "Usage:

  etcd [flags]
    Start a member.

  etcd --version
    Print the version.

  etcd -h | --help
    Print all flags.

  etcd --kvorum-check [flags]
    Report what would keep a member with these flags from starting. Safe beside a running member.

  etcd --config-file FILE
    Start a member from a YAML or JSON file. etcd's other flags and variables are then ignored,
    and most --kvorum-* settings beside the file stop the start.
    Durations in the file are integer nanoseconds: 600000000000 is ten minutes.

Environment:

  Each flag can be set by a variable instead: ETCD_ and the flag's name in capitals, with '_' for '-'.
  --data-dir is ETCD_DATA_DIR, --listen-client-urls is ETCD_LISTEN_CLIENT_URLS.
  Order of precedence: configuration file, then flags, then variables, then defaults.
  A flag and its variable must not both be set, unless --initial-cluster repeats ETCD_INITIAL_CLUSTER,
  as in old systemd units. Empty variables count as not set.
";

/// Like Go, prints the usage on standard error before the help on standard output.
pub(super) fn help_exit() -> EarlyExit {
    EarlyExit {
        stderr: format!("{USAGE}\n"),
        ..EarlyExit::success(format!("{}\n", help_text()))
    }
}

/// The help: every flag with its default, by section.
#[must_use]
pub fn help_text() -> String {
    let mut out = String::new();
    for (title, flags) in flags::SECTIONS {
        let shown = flags.iter().filter(|flag| !flag.help.is_empty());
        for (at, flag) in shown.enumerate() {
            if at == 0 {
                out.push_str(&format!("\n{title}:\n"));
            }
            out.push_str(&format!(
                "  --{} '{}'\n    {}\n",
                flag.name, flag.default, flag.help
            ));
            if matches!(flag.kind, FlagValueType::Gates) {
                for gate in FeatureGates::help_lines() {
                    out.push_str(&format!("      {gate}\n"));
                }
            }
            if let flags::FlagSupport::NoEffect(reason) = flag.support {
                out.push_str(&format!("    Has no effect: {reason}.\n"));
            }
        }
    }
    out.push_str("\nOld names that still work:\n");
    for old in names::old() {
        let current = old.replacement(|name| format!("--{name}"));
        let current = current.unwrap_or_default();
        out.push_str(&format!("  --{}\n    Same as {current}.\n", old.name));
    }
    out
}
