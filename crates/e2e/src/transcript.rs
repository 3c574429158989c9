//! Runs a script of etcdctl commands against a server and records the output.
//!
//! The script syntax is described at the top of `tests/testdata/etcdctl.txt`. Output that may differ between
//! correct servers is masked.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::process::{BackgroundProcess, run_to_completion};
use crate::server::SingleMemberServer;
use crate::terminal::TerminalProcess;

/// etcdctl's output formats.
pub const OUTPUT_FORMATS: [&str; 5] = ["simple", "fields", "json", "protobuf", "table"];

const LIMIT: Duration = Duration::from_secs(120);

const COMMAND_TIMEOUT: &str = "60s";

/// Prefixes of numbers that may differ between servers, in all output formats.
const MASKED_NUMBER_PREFIXES: [&str; 18] = [
    "\"raft_term\":",
    "\"raftTerm\":",
    "\"raftIndex\":",
    "\"raftAppliedIndex\":",
    "\"dbSize\":",
    "\"dbSizeInUse\":",
    "\"ttl\":",
    "\"RaftTerm\" : ",
    "\"RaftIndex\" : ",
    "\"RaftAppliedIndex\" : ",
    "\"DBSize\" : ",
    "\"DBSizeInUse\" : ",
    "\"TTL\" : ",
    "\"Took\" : ",
    "took = ",
    "took\":\"",
    "took ",
    "remaining(",
];

/// Runs a script with one etcdctl binary against one server.
pub struct EtcdctlScriptRunner {
    etcdctl: PathBuf,
    /// etcdctl's major and minor version.
    release: (u32, u32),
    server: SingleMemberServer,
    /// The most recently granted lease ID, in hex.
    lease: String,
    is_on_terminal: bool,
}

struct EtcdctlScriptLine {
    arguments: Vec<String>,
    input: String,
    /// For background commands: the number of output lines to wait for.
    until: Option<usize>,
}

impl EtcdctlScriptRunner {
    /// Creates a runner. `release` is the version of `etcdctl`; `server` should be empty.
    pub fn new(etcdctl: PathBuf, release: (u32, u32), server: SingleMemberServer) -> Self {
        Self {
            etcdctl,
            release,
            server,
            lease: String::new(),
            is_on_terminal: false,
        }
    }

    /// Gives each command a pseudo-terminal for both outputs, in place of two pipes.
    #[must_use]
    pub fn on_terminal(self) -> Self {
        Self {
            is_on_terminal: true,
            ..self
        }
    }

    /// Runs a script and returns each command with its masked output.
    ///
    /// # Panics
    /// If the script is malformed or the tool does not start.
    pub fn run_script(mut self, script: &str) -> Vec<String> {
        let script = script
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let mut transcript = Vec::new();
        for text in script.flat_map(expand_output_formats) {
            let text = text.as_str();
            let Some(line) = self.parse_line_if_release_supports_it(text) else {
                continue;
            };
            let output = self.run_command(&line);
            if let Some(lease) = output
                .strip_prefix("lease ")
                .and_then(|rest| rest.get(..16))
            {
                lease.clone_into(&mut self.lease);
            }
            transcript.push(format!(
                "$ etcdctl {text}\n{}",
                self.mask_variable_output(&line, &output)
            ));
        }
        transcript
    }

    /// Parses a line of an etcdctl script. Returns `None` if it requires a newer etcdctl release.
    fn parse_line_if_release_supports_it(&self, text: &str) -> Option<EtcdctlScriptLine> {
        let mut text = text;
        if let Some((release, rest)) = text
            .strip_prefix('[')
            .and_then(|text| text.split_once("] "))
        {
            let (major, minor) = release
                .split_once('.')
                .expect("an etcd version in an etcdctl script must be MAJOR.MINOR");
            let least = (
                major.parse().expect("invalid major version in script"),
                minor.parse().expect("invalid minor version in script"),
            );
            if self.release < least {
                return None;
            }
            text = rest;
        }
        let mut until = None;
        if let Some((count, rest)) = text
            .strip_prefix("until ")
            .and_then(|text| text.split_once(": "))
        {
            until = Some(count.parse().expect("invalid line count in etcdctl script"));
            text = rest;
        }
        let (text, input) = text.split_once(" <<< ").unwrap_or((text, ""));
        let arguments = split_quoted_words(&text.replace("$lease", &self.lease));
        Some(EtcdctlScriptLine {
            arguments,
            input: input.replace("\\n", "\n"),
            until,
        })
    }

    fn run_command(&self, line: &EtcdctlScriptLine) -> String {
        let mut command = Command::new(&self.etcdctl);
        command.env("ETCDCTL_ENDPOINTS", self.server.endpoint());
        if self.release < (3, 6) {
            // Later etcdctl releases only support v3 and warn about `ETCDCTL_API`.
            command.env("ETCDCTL_API", "3");
        }
        if !line
            .arguments
            .iter()
            .any(|word| word.starts_with("--command-timeout"))
        {
            // A brief machine stall must not show up as a timeout in the transcript.
            command.env("ETCDCTL_COMMAND_TIMEOUT", COMMAND_TIMEOUT);
        }
        command.args(&line.arguments);
        if self.is_on_terminal {
            return run_on_terminal(command, line);
        }
        let Some(until) = line.until else {
            let outcome = run_to_completion(&mut command, &line.input, LIMIT);
            let mut text = outcome.stdout;
            for message in outcome
                .stderr
                .lines()
                .filter(|line| !line.starts_with("{\"level\""))
            {
                let _ = writeln!(text, "stderr: {message}");
            }
            match outcome.code {
                Some(0) => {}
                Some(code) => {
                    let _ = writeln!(text, "exit {code}");
                }
                None => text.push_str("did not end\n"),
            }
            return text;
        };
        let process = BackgroundProcess::spawn(&mut command);
        for number in 0..until {
            process.wait_for_output_line("", number, LIMIT);
        }
        let lines = process.output_lines();
        lines
            .iter()
            .take(until)
            .filter(|line| !line.starts_with("{\"level\""))
            .fold(String::new(), |text, line| text + line + "\n")
    }

    fn mask_variable_output(&self, line: &EtcdctlScriptLine, output: &str) -> String {
        let mut text = output.replace(&format!("127.0.0.1:{}", self.server.port()), "ENDPOINT");
        if let Ok(lease) = i64::from_str_radix(&self.lease, 16) {
            text = text
                .replace(&self.lease, "LEASE")
                .replace(&lease.to_string(), "LEASE");
            text = text.replace(&format!("{lease:x}"), "LEASE");
        }
        for name in MASKED_NUMBER_PREFIXES {
            text = mask_number_after(&text, name);
        }
        let form = line.arguments.first().is_some_and(|word| word == "-w");
        let words = &line.arguments[if form { 2 } else { 0 }..];
        match words.first().map(String::as_str) {
            Some("endpoint") if words.len() == 2 && words[1] == "status" => {
                mask_status_columns(&text)
            }
            Some("endpoint") if text.starts_with('┌') => mask_table_cells(&text),
            // `lock` and `elect` grant their own lease, whose ID is the key's suffix.
            Some("lock" | "elect") => mask_lease_ids_in_keys(&text),
            Some("lease") if text.starts_with("{\"cluster_id\"") => {
                mask_number_after(&text, "\"ID\":")
            }
            Some("lease") if words.get(1).is_some_and(|word| word == "grant") => {
                mask_number_after(&text, "\"ID\" : ")
            }
            // Strip the dump of a Go struct that the official etcdctl appends to this error.
            Some("lease") if text.contains("marshal unsupported for type ") => {
                let shown = text.lines().map(|line| line.split(" (&{").next());
                shown.flatten().map(|line| format!("{line}\n")).collect()
            }
            _ => text,
        }
    }
}

fn run_on_terminal(command: Command, line: &EtcdctlScriptLine) -> String {
    let mut process = TerminalProcess::spawn(command, Some(&line.input));
    let (code, output) = match line.until {
        Some(until) => {
            process.read_until(|output| output.matches('\n').count() >= until);
            (Some(0), process.output())
        }
        None => {
            let (status, output) = process.finish();
            (status.code(), output)
        }
    };
    let output = output.replace("\r\n", "\n");
    let lines = output
        .split_inclusive('\n')
        .take(line.until.unwrap_or(usize::MAX));
    let text = String::from_iter(lines.filter(|line| !line.starts_with("{\"level\"")));
    match code {
        Some(0) => text,
        _ => format!("failed with {code:?}\n{text}"),
    }
}

/// Expands a `forms: ` line to one line per output format.
fn expand_output_formats(line: &str) -> Vec<String> {
    let Some(command) = line.strip_prefix("forms: ") else {
        return vec![line.to_owned()];
    };
    let (arguments, input) = match command.split_once(" <<< ") {
        Some((arguments, input)) => (arguments, format!(" <<< {input}")),
        None => (command, String::new()),
    };
    let of_form = |form| format!("-w {form} {arguments}{input}");
    OUTPUT_FORMATS.into_iter().map(of_form).collect()
}

/// Splits at spaces, but not inside single quotes.
fn split_quoted_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quoted = false;
    for character in text.chars() {
        match character {
            '\'' => {
                quoted = !quoted;
                word.get_or_insert_default();
            }
            ' ' if !quoted => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

/// Replaces the number and unit after each `name` with `N`. Negative numbers are kept, because -1 means "not
/// found".
fn mask_number_after(text: &str, name: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(name) {
        let (before, after) = rest.split_at(at + name.len());
        masked.push_str(before);
        let number = |c: char| c.is_ascii_digit() || c == '.' || c == 'm' || c == 's' || c == 'µ';
        let end = after.find(|c: char| !number(c)).unwrap_or(after.len());
        if after.starts_with(|c: char| c.is_ascii_digit()) {
            masked.push('N');
            rest = &after[end..];
        } else {
            rest = after;
        }
    }
    masked + rest
}

/// Masks sizes, percentages and Raft counters in a status line.
fn mask_status_columns(text: &str) -> String {
    // The last column is empty in a cluster without errors.
    let columns = text.trim_end().trim_end_matches(',').split(", ");
    let masked: Vec<&str> = columns
        .map(|column| {
            if is_size_or_counter(column) {
                "N"
            } else {
                column
            }
        })
        .collect();
    masked.join(", ") + "\n"
}

/// Masks sizes, counters and durations in a table, and removes the padding.
fn mask_table_cells(text: &str) -> String {
    let is_time =
        |cell: &str| cell.ends_with('s') && cell.starts_with(|c: char| c.is_ascii_digit());
    let is_free = |cell: &str| is_size_or_counter(cell) || is_time(cell);
    let mask = |line: &str| {
        if line.contains('─') {
            return "─\n".to_owned();
        }
        let cells = line.split('│').map(str::trim);
        let masked: Vec<&str> = cells
            .map(|cell| if is_free(cell) { "N" } else { cell })
            .collect();
        masked.join("│") + "\n"
    };
    text.lines().map(mask).collect()
}

fn is_size_or_counter(column: &str) -> bool {
    let sized = column.ends_with('B') || column.ends_with('%');
    sized || column.chars().all(|c| c.is_ascii_digit()) && !column.is_empty()
}

fn mask_lease_ids_in_keys(text: &str) -> String {
    let mask = |line: &str| match line.rsplit_once('/') {
        Some((key, lease)) if i64::from_str_radix(lease, 16).is_ok() => format!("{key}/LEASE\n"),
        _ => format!("{line}\n"),
    };
    text.lines().map(mask).collect()
}

/// Returns both outputs for each command in which two transcripts differ. If `KVORUM_E2E_TRANSCRIPTS` is set,
/// also saves the second transcript there as `file`.
///
/// # Panics
/// If the transcripts differ in length or cannot be saved.
pub fn diff_transcripts(
    one: (&str, &[String]),
    other: (&str, &[String]),
    file: &str,
) -> Vec<String> {
    assert_eq!(one.1.len(), other.1.len());
    if let Some(folder) = std::env::var_os("KVORUM_E2E_TRANSCRIPTS") {
        let path = Path::new(&folder).join(file);
        std::fs::write(path, other.1.concat()).expect("failed to save transcript");
    }
    let pairs = one.1.iter().zip(other.1);
    pairs
        .filter(|(one, other)| one != other)
        .map(|(this, that)| format!("--- {}\n{this}--- {}\n{that}", one.0, other.0))
        .collect()
}
