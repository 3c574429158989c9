//! One SSH session with a member's host, in which `deploy/linux/deploy.sh` runs the steps that it is sent.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use kvorum_cli::{CommandError, input, print_text};
use kvorum_proto::progress::Progress;

use crate::files::io_error;
use crate::run::init::hosts::Member;
use crate::settings_file::shell_word;

const SCRIPT: &str = concat!(
    concat!("release=", env!("CARGO_PKG_VERSION"), "\n"),
    include_str!("../../../../../deploy/linux/as-service.sh"),
    include_str!("../../../../../deploy/linux/deploy.sh"),
    "\0"
);
/// Everything else goes through stdin, because other users can see a command line and sudo logs it.
const BOOTSTRAP: &str = r#"sh -c '[ "$(id -u)" = 0 ] || set -- sudo -n "$@"; exec "$@"' sh bash -c 'read -rd "" script; eval "$script"'"#;
/// Begins the line that ends a step.
const ANSWER: &str = "kvorum-answer:";
/// The exit code of `ssh` for its own errors.
const SSH_FAILURE: i32 = 255;
/// A file is sent in parts of this size, so that a slow link shows progress too.
const PART_BYTES: u64 = 256 << 10;

pub(super) struct Host<'a> {
    pub(super) member: &'a Member,
    ssh: Child,
    output: BufReader<ChildStdout>,
}

impl<'a> Host<'a> {
    /// Returns `None` if SSH does not get through, which has then said why.
    pub(super) fn connect(member: &'a Member, ssh: &str) -> Result<Option<Self>, CommandError> {
        let command =
            format!("exec {ssh} -T -o ConnectTimeout=10 -o ServerAliveInterval=15 \"$@\"");
        let address = member.host().to_string().replace(['[', ']'], "");
        let mut shell = Command::new("sh");
        shell.args(["-c", &command, "ssh", &address, BOOTSTRAP]);
        let spawned = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut ssh = spawned.map_err(|error| io_error("run", "sh".as_ref(), &error))?;
        let output = BufReader::new(ssh.stdout.take().expect("it is piped"));
        let mut host = Self {
            member,
            ssh,
            output,
        };
        host.write(SCRIPT.as_bytes());
        Ok(host.answer().ok().map(|_| host))
    }

    /// Calls a function of the script, and returns its answer.
    pub(super) fn run(&mut self, step: &[impl AsRef<OsStr>]) -> Result<String, CommandError> {
        self.begin(step);
        self.answer()
    }

    /// Runs a step on all `hosts` at once. If it fails on one, the others still finish it and are heard.
    pub(super) fn run_on_all(hosts: &mut [Self], step: &str) -> Result<Vec<String>, CommandError> {
        hosts.iter_mut().for_each(|it| it.begin(&[step]));
        Vec::from_iter(hosts.iter_mut().map(Self::answer))
            .into_iter()
            .collect()
    }

    /// Takes out the hosts that answer the `question` with yes.
    pub(super) fn take_where(
        hosts: &mut Vec<Self>,
        question: &str,
    ) -> Result<Vec<Self>, CommandError> {
        let mut answers = Self::run_on_all(hosts, question)?.into_iter();
        Ok(hosts
            .extract_if(.., |_| answers.next().is_some_and(|it| it == "yes"))
            .collect())
    }

    /// Installs the files, and waits until the members run with them.
    pub(super) fn start_all(hosts: &mut [Self]) -> Result<(), CommandError> {
        Self::run_on_all(hosts, "apply")?;
        Self::run_on_all(hosts, "wait_until_ready").map(drop)
    }

    fn begin(&mut self, step: &[impl AsRef<OsStr>]) {
        // The empty quotes keep an empty word from vanishing.
        let words = Vec::from_iter(step.iter().map(shell_word)).join(&b" ''"[..]);
        self.write(words.chain(&b"\0"[..]));
    }

    /// Prints what the host says until its step has ended.
    fn answer(&mut self) -> Result<String, CommandError> {
        let name = &self.member.name;
        for line in (&mut self.output).split(b'\n').map_while(Result::ok) {
            let line = input::display_bytes(&line).replace(char::is_control, " ");
            match line.strip_prefix(ANSWER) {
                Some(answer) => return Ok(answer.to_owned()),
                None => print_text(&format!("{name}: {line}\n")),
            }
        }
        // The script says why it fails, but SSH may end without a word.
        let cause = match self.ssh.wait().map(|it| it.code()) {
            Ok(Some(SSH_FAILURE)) => ", because the connection to its host was lost",
            _ => "",
        };
        Err(CommandError::error(format!("stopped at {name}{cause}")))
    }

    /// `name` begins with `files/` for the member's directory, or with `once/` for one start.
    pub(super) fn send_text(&mut self, name: &str, text: &[u8]) -> Result<(), CommandError> {
        self.begin(&["receive", name, &text.len().to_string(), "now"]);
        self.write(text);
        self.answer().map(drop)
    }

    /// Keeps the file's time, by which the check describes a snapshot.
    pub(super) fn send_file(&mut self, name: &str, path: &Path) -> Result<(), CommandError> {
        let opened = File::open(path).and_then(|it| Ok((it.metadata()?, it)));
        let (about, file) = opened.map_err(|error| io_error("open", path, &error))?;
        let (bytes, time) = (about.len(), format!("@{}", about.mtime()));
        self.begin(&["receive", name, &bytes.to_string(), &time]);
        let mut progress = Progress::bytes("Copying to a host", bytes);
        while let part @ 1.. = self.write((&file).take(PART_BYTES.min(bytes - progress.done))) {
            progress.add(part as usize);
        }
        if progress.done != bytes {
            // The host would wait for the rest.
            self.ssh.stdin = None;
        }
        drop(progress);
        self.answer().map(drop)
    }

    /// Returns the number of bytes written. If the session has ended, the next answer fails with the host's own words.
    fn write(&mut self, mut content: impl Read) -> u64 {
        let copied = self.ssh.stdin.as_mut().map(|it| io::copy(&mut content, it));
        copied.and_then(Result::ok).unwrap_or(0)
    }
}

impl Drop for Host<'_> {
    /// Closes the script's input, and waits until it has cleaned up and released its lock.
    fn drop(&mut self) {
        let _ = self.ssh.wait();
    }
}
