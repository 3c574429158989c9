//! Asks systemd about `kvorum.service`, and runs commands in a copy of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::thread;

use super::system::{Outcome, command, failed, run, say, sync, text_of};

pub(super) const DROP_IN: &str = "/etc/systemd/system/kvorum.service.d/deploy.conf";
const UNIT: &str = "kvorum.service";
/// The server's own check uses this function too.
const AS_SERVICE: &str = concat!(
    include_str!("../../../../../../deploy/linux/as-service.sh"),
    r#"as_service "$@""#
);

/// The unit's properties, or the variables that it gives the member.
#[derive(Default)]
pub(super) struct Values(pub(super) BTreeMap<String, String>);

impl Values {
    fn parse(text: &str, separator: char) -> Self {
        let pairs = text.split(separator).filter_map(|it| it.split_once('='));
        Self(
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    /// An unset value is empty.
    pub(super) fn of(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

pub(super) fn systemctl(words: &[&str]) -> Outcome<String> {
    run(command("systemctl").args(words).arg(UNIT))
}

/// Reads the properties with these `names` at one moment.
pub(super) fn properties(names: &str) -> Outcome<Values> {
    Ok(Values::parse(
        &systemctl(&["show", "--property", names])?,
        '\n',
    ))
}

pub(super) fn property(name: &str) -> Outcome<String> {
    Ok(properties(name)?.of(name).to_owned())
}

pub(super) fn is_running() -> Outcome<bool> {
    Ok(property("MainPID")? != "0")
}

/// The member clears its status when its start is over. After a boot, the unit is active before that.
pub(super) fn is_ready(properties: &Values) -> bool {
    properties.of("ActiveState") == "active" && properties.of("StatusText").is_empty()
}

/// Makes it outlast a power cut that the unit has been enabled or disabled.
pub(super) fn sync_links() -> Outcome {
    let units = Path::new("/etc/systemd/system");
    let entries = fs::read_dir(units)
        .map_err(failed("open", units))?
        .flatten();
    let wants = entries
        .map(|it| it.path())
        .filter(|it| it.extension() == Some("wants".as_ref()));
    wants
        .chain([units.to_owned()])
        .try_for_each(|it| sync(&it).map_err(failed("sync", &it)))
}

/// The paths of the drop-ins with ours, in the order in which systemd reads them.
fn drop_ins() -> Outcome<Vec<String>> {
    let listed = property("DropInPaths")?;
    let paths = listed.split_whitespace().chain([DROP_IN]);
    let sorted = BTreeSet::from_iter(paths.map(|it| (Path::new(it).file_name(), it)));
    Ok(sorted.into_iter().map(|it| it.1.to_owned()).collect())
}

/// The text of the unit as it will be with our new `drop_in`, and with `staged` in place of the file `settings`.
pub(super) fn future_text(drop_in: &str, settings: &str, staged: &str) -> Outcome<String> {
    let mut text = text_of(property("FragmentPath")?)? + "\n";
    for path in drop_ins()? {
        text += &if path == DROP_IN {
            drop_in.to_owned()
        } else {
            text_of(path)?
        };
        text += "\n";
    }
    Ok(text.replace(
        &format!("\nEnvironmentFile=-{settings}\n"),
        &format!("\nEnvironmentFile={staged}\n"),
    ))
}

/// The variables that the member gets now. The unit may be too broken to run, and a deploy is how to mend it.
pub(super) fn current_variables() -> Outcome<Values> {
    let text = systemctl(&["cat"])?;
    let lines = text
        .lines()
        .filter(|it| it.starts_with('[') || it.starts_with("Environment"));
    variables(&String::from_iter(lines.flat_map(|it| [it, "\n"])))
}

/// The variables that systemd gives a unit with this `text`, wherever they come from.
pub(super) fn variables(text: &str) -> Outcome<Values> {
    match run_in_copy(
        text,
        "",
        &["ExecStart=", "ExecStart=/usr/bin/env -0"].map(String::from),
    )? {
        (true, output) => Ok(Values::parse(&output, '\0')),
        (false, output) => Err(output),
    }
}

/// Runs the command of a unit with this `text` and the further `lines`, with `flag`. Returns its success and its output.
pub(super) fn run_in_copy(text: &str, flag: &str, lines: &[String]) -> Outcome<(bool, String)> {
    let mut shell = command("/bin/sh");
    shell.args(["-c", AS_SERVICE, "sh", flag]).args(lines);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut shell = shell.spawn().map_err(failed("run", "/bin/sh"))?;
    let (input, progress) = (shell.stdin.take(), shell.stderr.take());
    let (mut input, progress) = input.zip(progress).expect("both are piped");
    let output = thread::scope(|scope| {
        scope.spawn(|| {
            BufReader::new(progress)
                .lines()
                .map_while(Result::ok)
                .for_each(say);
        });
        // If the shell has ended already, it has said why.
        let _ = input.write_all(text.as_bytes());
        drop(input);
        shell.wait_with_output()
    });
    let output = output.map_err(failed("run", "/bin/sh"))?;
    Ok((
        output.status.success(),
        String::from_utf8_lossy(&output.stdout).into_owned(),
    ))
}

/// systemd skips a line such as `MemoryMax=4GB`, and runs the member without a limit. Returns its complaints about the
/// lines of `drop_in`, whatever they say. `scratch` is the path for a unit file.
pub(super) fn find_rejected_lines(drop_in: &str, scratch: &str) -> Outcome<Vec<String>> {
    if drop_in.is_empty() {
        return Ok(Vec::new());
    }
    fs::write(scratch, drop_in).map_err(failed("write", scratch))?;
    let verified = command("systemd-analyze")
        .args(["verify", "--man=no", scratch])
        .output();
    let log = verified.map_err(failed("run", "systemd-analyze"))?.stderr;
    let log = String::from_utf8_lossy(&log);
    // Only a complaint about one line begins with the file and the line's number.
    let complaint = |line: &str| {
        let (number, text) = line
            .strip_prefix(scratch)?
            .strip_prefix(':')?
            .split_once(": ")?;
        number.parse::<u32>().ok().map(|_| text.to_owned())
    };
    Ok(log.lines().filter_map(complaint).collect())
}

/// Finds the drop-ins that systemd reads after ours, such as that of `systemctl edit`, and that assign the same names.
pub(super) fn find_later_drop_ins(drop_in: &str) -> Outcome<BTreeMap<String, Vec<String>>> {
    let names = |text: &str| {
        let names = text
            .lines()
            .filter_map(|it| Some(it.split_once('=')?.0.trim()));
        BTreeSet::from_iter(
            names
                .filter(|it| it.chars().all(char::is_alphanumeric))
                .map(str::to_owned),
        )
    };
    let mut found = BTreeMap::new();
    for path in drop_ins()?
        .into_iter()
        .skip_while(|it| it != DROP_IN)
        .skip(1)
    {
        let shared = &names(drop_in) & &names(&text_of(&path)?);
        found.extend((!shared.is_empty()).then(|| (path, Vec::from_iter(shared))));
    }
    Ok(found)
}

/// The member's last complaint, for the operator to read.
pub(super) fn last_warning() -> Option<String> {
    let options = ["--quiet", "--output=cat", "--lines=200", "--unit", UNIT];
    let log = run(command("journalctl").args(options)).ok()?;
    let is_warning = |line: &&str| {
        let line = serde_json::from_str::<serde_json::Value>(line).unwrap_or_default();
        matches!(line["level"].as_str(), Some("fatal" | "panic" | "warn"))
    };
    log.lines().rfind(is_warning).map(str::to_owned)
}
