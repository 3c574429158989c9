//! Reads and writes the `kvorum.env` files of a cluster's directory, which users edit.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use kvorum_cli::{CommandError, environment_file, input};

use crate::files::{file_error, io_error};

pub(crate) type Settings = BTreeMap<String, OsString>;

/// Returns no text for a missing file.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, CommandError> {
    match std::fs::read(path) {
        Ok(text) if text.contains(&0) => Err(file_error(path, &"the file must be saved as UTF-8")),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("open", path, &error)),
        text => Ok(text.unwrap_or_default()),
    }
}

/// Returns the settings, and a description of each line that cannot be read.
pub(crate) fn parse(path: &Path, text: &[u8]) -> (Settings, Vec<String>) {
    let text = Vec::from_iter(lines(text).map(bare)).concat();
    let lines = environment_file::parse(&input::display_path(path), &text);
    let settings = environment_file::variables(&lines).map(|it| (it.0.display().to_string(), it.1));
    (
        settings.collect(),
        environment_file::find_ineffective(&lines).0,
    )
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|it| b"\r\n".contains(it))
}

/// Drops what editors and shell users put before a line, and systemd does not accept.
fn bare(line: &[u8]) -> &[u8] {
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
    line.trim_ascii_start()
        .strip_prefix(b"export ")
        .unwrap_or(line)
}

pub(crate) fn format(settings: &Settings) -> Vec<u8> {
    let line = |(name, value): (&String, _)| assignment(&format!("{name}="), value);
    settings.iter().flat_map(line).collect()
}

/// Replaces the lines that set `name`, and keeps all others. An empty `value` only removes them.
pub(crate) fn set(text: &mut Vec<u8>, name: &str, value: &OsStr) {
    let is_other = |line: &&[u8]| !parse("".as_ref(), line).0.contains_key(name);
    *text = Vec::from_iter(lines(text).filter(is_other)).concat();
    if !value.is_empty() {
        text.extend(text.last().filter(|it| **it != b'\n').map(|_| b'\n'));
        text.extend(assignment(&format!("{name}="), value));
    }
}

/// Whether a member must not keep this setting after one start.
pub(crate) fn is_for_one_use(name: &str) -> bool {
    name.starts_with("ETCD_KVORUM_RESTORE")
        || ["ETCD_KVORUM_RECOVER", "ETCD_FORCE_NEW_CLUSTER"].contains(&name)
}

/// Quotes only if necessary, because `docker run --env-file` takes quotes literally.
pub(crate) fn shell_word(text: impl AsRef<OsStr>) -> Vec<u8> {
    let bytes = text.as_ref().as_bytes();
    if bytes
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/.,:=@_-".contains(byte))
    {
        return bytes.to_vec();
    }
    let parts: Vec<_> = bytes.split(|&byte| byte == b'\'').collect();
    [b"'", &parts.join(&br#"'"'"'"#[..])[..], b"'"].concat()
}

/// `name` ends with the equals sign.
pub(crate) fn assignment(name: &str, value: impl AsRef<OsStr>) -> Vec<u8> {
    [name.as_bytes(), &shell_word(value), b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use super::{format, parse, set};

    #[test]
    fn edited_file_reads_and_changes_like_a_clean_one() {
        let mut text = "\u{feff}A=1\r\n# why\r\n export B = \"it's\"\rAB=2\nC=3\nA=4".into();
        set(&mut text, "C", "".as_ref());
        set(&mut text, "D", "$(x) y".as_ref());
        set(&mut text, "A", "5".as_ref());
        let (settings, mistakes) = parse("f".as_ref(), &text);
        assert_eq!(
            format(&settings),
            b"A=5\nAB=2\nB='it'\"'\"'s'\nD='$(x) y'\n"
        );
        assert!(mistakes.is_empty() && text.trim_ascii().starts_with(b"# why"));
    }
}
