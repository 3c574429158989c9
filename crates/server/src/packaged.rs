//! Gives `--kvorum-check` and `--kvorum-recover=plan` the settings of the packaged service, if they get no others.
//!
//! Both are typed in a shell, which lacks the variables that systemd gives the member.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use kvorum_config::STATUS_FAILED;

/// As in `deploy/linux/kvorum.service`. Later files override earlier ones.
const FILES: [&str; 3] = [
    "/etc/kvorum-defaults.env",
    "/etc/default/kvorum",
    "/etc/sysconfig/kvorum",
];
const DATA_DIR: (&str, &str) = ("ETCD_DATA_DIR", "/var/lib/kvorum/default");

/// Starts this program again with the packaged variables, or says that there are none. Returns only if the command is to
/// go on as it is, or with the exit code of a failure.
pub(crate) fn adopt_packaged_settings(
    arguments: &[OsString],
    variables: &[(OsString, OsString)],
) -> Option<ExitCode> {
    let words = Vec::from_iter(
        arguments
            .iter()
            .map(|it| it.to_str().unwrap_or_default().trim_start_matches('-')),
    );
    let is_bare = matches!(
        words[..],
        ["kvorum-check" | "kvorum-check=true" | "kvorum-recover=plan"] | ["kvorum-recover", "plan"]
    );
    if variables
        .iter()
        .any(|(name, _)| name.as_bytes().starts_with(b"ETCD_"))
    {
        return None;
    }
    if !is_bare {
        let is_inquiry = words
            .iter()
            .any(|it| it.starts_with("kvorum-check") || *it == "kvorum-recover=plan");
        if let Some(file) = FILES
            .iter()
            .rfind(|it| is_inquiry && Path::new(it).exists())
        {
            eprintln!("Other flags are given, so {file} is not read.");
        }
        return None;
    }
    let (mut found, mut settings) = (
        Vec::new(),
        BTreeMap::from([(DATA_DIR.0.into(), DATA_DIR.1.into())]),
    );
    for file in FILES {
        match std::fs::read(file) {
            Ok(text) => {
                settings.extend(parse_environment_file(&text));
                found.push(file);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Some(fail(&format!("cannot read {file}"), &error)),
        }
    }
    if found.is_empty() {
        say("No settings were given or found, so this examines the defaults.");
        return None;
    }
    say(&format!("Settings from {}.", found.join(" and ")));
    // With a configuration file, the variables count for nothing.
    if !settings.contains_key(&OsString::from("ETCD_CONFIG_FILE")) {
        let data = Path::new(&settings[&OsString::from(DATA_DIR.0)]);
        let state = if data.join("member").exists() {
            ""
        } else {
            ", which has no member's data"
        };
        say(&format!("The data directory is {}{state}.", data.display()));
    }
    if rustix::process::geteuid().is_root() && words[0].starts_with("kvorum-check") {
        say("Root may read any file. To check permissions too, use `sudo -u kvorum`.");
    }
    if !words[0].starts_with("kvorum-check") {
        say(&format!(
            "The service takes a token as ETCD_KVORUM_RECOVER=TOKEN in {}.",
            found[found.len() - 1]
        ));
    }
    // A token of an earlier recovery would conflict with the flag.
    settings.remove(&OsString::from("ETCD_KVORUM_RECOVER"));
    // The backup reads its variables from the process itself.
    let error = Command::new("/proc/self/exe")
        .args(arguments)
        .envs(settings)
        .exec();
    Some(fail("cannot run with these settings", &error))
}

/// A reader that has closed the output does not change the result.
fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn fail(what: &str, error: &io::Error) -> ExitCode {
    eprintln!("Error: {what}: {error}");
    ExitCode::from(STATUS_FAILED)
}

/// Reads the assignments as systemd does. Source: systemd.exec(5), `EnvironmentFile=`.
fn parse_environment_file(text: &[u8]) -> Vec<(OsString, OsString)> {
    let (mut rest, mut found) = (text, Vec::new());
    while !rest.is_empty() {
        rest = rest.trim_ascii_start();
        let line_end = rest
            .iter()
            .position(|it| b"\r\n".contains(it))
            .unwrap_or(rest.len());
        let equals = rest[..line_end].iter().position(|it| *it == b'=');
        let Some(equals) = equals.filter(|_| !rest.starts_with(b"#") && !rest.starts_with(b";"))
        else {
            rest = &rest[line_end..];
            continue;
        };
        let name = rest[..equals].trim_ascii_end();
        rest = &rest[equals + 1..];
        let value = take_value(&mut rest);
        // Such as `export NAME`, which systemd ignores too.
        if !name.is_empty()
            && name
                .iter()
                .all(|it| it.is_ascii_alphanumeric() || *it == b'_')
        {
            found.push((OsString::from_vec(name.to_vec()), OsString::from_vec(value)));
        }
    }
    found
}

fn take_value(rest: &mut &[u8]) -> Vec<u8> {
    let (mut value, mut quote, mut is_plain, mut kept) = (Vec::new(), None, false, 0);
    while let Some(&byte) = rest.split_off_first() {
        match (byte, quote) {
            (b'\r' | b'\n', None) => break,
            (b' ' | b'\t', None) => {
                value.extend(is_plain.then_some(byte));
                continue;
            }
            // Quotes count only before the first plain character.
            (b'\'' | b'"', None) if !is_plain => quote = Some(byte),
            (_, Some(open)) if byte == open => quote = None,
            (b'\\', None | Some(b'"')) => match rest.split_off_first() {
                None | Some(b'\n') => {}
                Some(&next) if quote.is_none() || b"\"\\`$".contains(&next) => value.push(next),
                Some(&next) => value.extend([byte, next]),
            },
            _ => {
                value.push(byte);
                is_plain |= quote.is_none();
            }
        }
        kept = value.len();
    }
    value.truncate(kept);
    value
}

#[cfg(test)]
mod tests {
    use super::{DATA_DIR, FILES, parse_environment_file};

    #[test]
    fn files_are_read_as_systemd_reads_them() {
        let text = b"# A=0\n; A=0\nexport A=0\nno value\r\n B = x y \r\nC='it'\"'\"'s'\nD=\"a\\\"\\n\nb\"\nE=a\\\nb\"c\"\nF=";
        let found = parse_environment_file(text).into_iter();
        let found = Vec::from_iter(
            found.map(|(name, value)| format!("{}={}", name.display(), value.display())),
        );
        assert_eq!(found, ["B=x y", "C=it's", "D=a\"\\n\nb", "E=ab\"c\"", "F="]);
    }

    #[test]
    fn files_and_data_directory_are_those_of_the_unit() {
        let unit = include_str!("../../../deploy/linux/kvorum.service");
        let files = unit
            .lines()
            .filter_map(|it| it.strip_prefix("EnvironmentFile=-"));
        assert_eq!(Vec::from_iter(files), FILES);
        assert!(unit.contains(&format!("Environment={}={}\n", DATA_DIR.0, DATA_DIR.1)));
    }
}
