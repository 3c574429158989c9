//! Names of the values that command-line options accept.

use clap::ValueEnum;

/// Returns `value` as it is written on the command line.
pub(crate) fn value_name(value: impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}
