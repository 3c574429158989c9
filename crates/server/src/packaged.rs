//! Gives `--kvorum-check` and `--kvorum-recover=plan` the settings of the packaged service, if they get no others.
//!
//! Both are typed in a shell, which lacks the variables that systemd gives the member. For root, systemd runs them as
//! it runs the member. Other users get the variables from the files.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use kvorum_cli::environment_file::{self, Line};
use kvorum_config::STATUS_FAILED;

/// As in `deploy/linux/kvorum.service`. Later files override earlier ones.
const FILES: [&str; 3] = [
    "/etc/kvorum-defaults.env",
    "/etc/default/kvorum",
    "/etc/sysconfig/kvorum",
];
const DATA_DIR: (&str, &str) = ("ETCD_DATA_DIR", "/var/lib/kvorum/default");
/// Tells the new process where its variables come from.
const ADOPTED: &str = "KVORUM_HAS_PACKAGED_SETTINGS";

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
        ["kvorum-check" | "kvorum-check=true" | "kvorum-check=json"]
            | ["kvorum-recover=plan" | "kvorum-recover=plan-json"]
            | ["kvorum-recover", "plan" | "plan-json"]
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
            .any(|it| it.starts_with("kvorum-check") || it.starts_with("kvorum-recover=plan"));
        if let Some(file) = FILES
            .iter()
            .rfind(|it| is_inquiry && Path::new(it).exists())
        {
            eprintln!("Other flags are given, so {file} is not read.");
        }
        return None;
    }
    let (found, lines) = match read_files() {
        Ok(read) => read,
        Err(error) => {
            eprintln!("Error: cannot read {error}");
            return Some(ExitCode::from(STATUS_FAILED));
        }
    };
    let is_check = words[0].starts_with("kvorum-check");
    let is_json = words.iter().any(|it| it.ends_with("json"));
    let say = |line: &str| say(line, is_json);
    let is_root = rustix::process::geteuid().is_root();
    // The service's user may be unable to read the files, and would then miss the lines that systemd drops.
    if is_root && environment_file::find_ineffective(&lines).0.is_empty() && is_program_of_unit() {
        return Some(run_as_service(is_check, is_json));
    }
    let mut settings = BTreeMap::from([(DATA_DIR.0.into(), DATA_DIR.1.into())]);
    settings.extend(environment_file::variables(&lines));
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
    if is_check && is_root {
        say("This examines neither permissions, nor the service's sandbox and drop-ins.");
    } else if is_check {
        say("To examine the service's sandbox and drop-ins too, run this as root.");
    } else {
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
        .env(ADOPTED, "1")
        .envs(is_check.then_some(("KVORUM_SERVICE", "1")))
        .exec();
    eprintln!("Error: cannot run with these settings: {error}");
    Some(ExitCode::from(STATUS_FAILED))
}

fn is_program_of_unit() -> bool {
    let unit = Command::new("systemctl")
        .args(["show", "--property=ExecStart", "kvorum.service"])
        .output();
    let own = format!(
        "path={} ",
        std::env::current_exe().unwrap_or_default().display()
    );
    unit.is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains(&own))
}

fn run_as_service(is_check: bool, is_json: bool) -> ExitCode {
    say(
        "Running with the settings, user and sandbox of kvorum.service.",
        is_json,
    );
    let (check, plan) = if is_json {
        ("json", "plan-json")
    } else {
        ("true", "plan")
    };
    let call = match is_check {
        true => format!("--kvorum-check={check} Environment={ADOPTED}=1"),
        // A token of an earlier recovery would conflict with the flag.
        false => {
            format!("--kvorum-recover={plan} 'UnsetEnvironment=ETCD_KVORUM_RECOVER KVORUM_SERVICE'")
        }
    };
    let function = include_str!("../../../deploy/linux/as-service.sh");
    let script = format!("{function}systemctl cat kvorum.service | as_service {call}");
    eprintln!(
        "Error: cannot run sh: {}",
        Command::new("/bin/sh").args(["-c", &script]).exec()
    );
    ExitCode::from(STATUS_FAILED)
}

/// JSON has standard output to itself. A reader that has closed the output does not change the result.
fn say(line: &str, is_json: bool) {
    let _ = match is_json {
        true => writeln!(io::stderr(), "{line}"),
        false => writeln!(io::stdout(), "{line}"),
    };
}

/// Reads the files that exist. The error names the one that cannot be read.
fn read_files() -> io::Result<(Vec<&'static str>, Vec<Line>)> {
    let (mut found, mut lines) = (Vec::new(), Vec::new());
    for file in FILES {
        match environment_file::read(file) {
            Ok(text) => {
                lines.extend(environment_file::parse(file, &text));
                found.push(file);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(io::Error::other(format!("{file}: {error}"))),
        }
    }
    Ok((found, lines))
}

/// The lines of the packaged files, if this process has its settings from them.
pub(crate) fn adopted_lines() -> Vec<Line> {
    let read = std::env::var_os(ADOPTED).and_then(|_| read_files().ok());
    read.unwrap_or_default().1
}

#[cfg(test)]
mod tests {
    use super::{DATA_DIR, FILES};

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
