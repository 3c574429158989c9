//! Reads which keys `diff` and `undo` are about.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::KeyRange;

/// `argument` is a key that was given without `--only`. Returns `None` if nothing restricts the keys.
pub(super) fn selected_keys(
    line: &ParsedArgs,
    argument: Option<&Vec<u8>>,
) -> Result<Option<KeyRange>, CommandError> {
    let prefix = line.bytes_flag("prefix");
    let only = line.is_flag_set("only").then(|| line.bytes_flag("only"));
    // `get --prefix` takes no value. Typed that way here, it would swallow the next flag and match nothing.
    let is_flag = |name: &str| prefix.strip_prefix(b"--") == Some(name.as_bytes());
    if line.known_flags().iter().any(|flag| is_flag(flag.name)) {
        return refuse("--prefix needs a value, as in `--prefix /app/`");
    }
    match (only, argument) {
        (Some(_), _) if line.is_flag_set("prefix") => {
            refuse("--only cannot be combined with --prefix")
        }
        (only, Some(_)) if only.is_some() || line.is_flag_set("prefix") => {
            refuse("give either a key, --only or --prefix; a time with spaces needs quotes")
        }
        (only, argument) => match only.or(argument.cloned()) {
            Some(key) if key.is_empty() => refuse("--only needs a key"),
            Some(key) => Ok(Some(KeyRange::single(key))),
            None => Ok((!prefix.is_empty()).then(|| KeyRange::prefix(prefix))),
        },
    }
}
