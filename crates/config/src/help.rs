//! Usage and help text, generated from the flag table.

use super::flags;
use super::gates::FeatureGates;
use super::value::FlagValueType;

/// Printed after a command-line error and before the help.
pub(super) const USAGE: &str = "Usage:

  etcd [flags]
    Start a member.

  etcd --version
    Print the version.

  etcd -h | --help
    Print all flags.

  etcd --config-file FILE
    Start a member from a YAML or JSON file. All other flags and all variables are then ignored.
    Durations in the file are integer nanoseconds: 600000000000 is ten minutes.

Environment:

  Each flag can be set by a variable instead: ETCD_ and the flag's name in capitals, with '_' for '-'.
  --data-dir is ETCD_DATA_DIR, --listen-client-urls is ETCD_LISTEN_CLIENT_URLS.
  Order of precedence: configuration file, then flags, then variables, then defaults.
  A flag and its variable must not both be set, unless --initial-cluster repeats ETCD_INITIAL_CLUSTER,
  as in old systemd units. Empty variables count as not set.
";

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
            match flag.support {
                flags::FlagSupport::Works => {}
                flags::FlagSupport::NoEffect(reason) => {
                    out.push_str(&format!("    Has no effect: {reason}.\n"));
                }
            }
        }
    }
    out
}
