//! One SSH session with a member's host, in which its `etcdutl` takes the steps that it is sent.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout};

use kvorum_cli::{CommandError, input, print_text};
use kvorum_proto::progress::Progress;

use super::login::{self, IS_ROOT, LOGGED_IN, SSH_FAILURE};
use super::protocol::{Answer, FileName, MARK, Reply, Step};
use crate::files::io_error;
use crate::run::init::hosts::Member;

/// A file is sent in parts of this size, so that a slow link shows progress too.
const PART_BYTES: u64 = 256 << 10;

pub(super) struct Host<'a> {
    pub(super) member: &'a Member,
    ssh: Child,
    output: BufReader<ChildStdout>,
}

impl<'a> Host<'a> {
    /// Returns `None` if SSH fails before the login, and has then said why.
    pub(super) fn connect(member: &'a Member, ssh: &str) -> Result<Option<Self>, CommandError> {
        let mut ssh = login::spawn(member, ssh)
            .map_err(|error| io_error("run", "/bin/sh".as_ref(), &error))?;
        let output = BufReader::new(ssh.stdout.take().expect("it is piped"));
        let (mut host, name) = (
            Self {
                member,
                ssh,
                output,
            },
            &member.name,
        );
        let milestones = [LOGGED_IN, IS_ROOT]
            .iter()
            .take_while(|it| host.read_line().as_deref() == Some(**it))
            .count();
        // The tool greets with one reply.
        if milestones == 2 && host.read_line().is_some() {
            return Ok(Some(host));
        }
        Err(CommandError::error(
            match (milestones, host.has_ssh_failed()) {
                (0, true) => return Ok(None),
                (_, true) => return Err(host.lost_connection()),
                (0, false) => format!(
                    "cannot log in to {name} and run /bin/sh there, so nothing was changed\nSee --ssh."
                ),
                (1, false) => format!(
                    "cannot log in to {name} as root, so nothing was changed\nIts host is up, but sudo refuses, or wants a password. See --ssh."
                ),
                (_, false) => format!(
                    "{name} has no etcdutl that works with this one, so nothing was changed\n\
                 Install the package `kvorum` on {}, in the same release as on this machine. That restarts nothing.",
                    member.host()
                ),
            },
        ))
    }

    pub(super) fn run(&mut self, step: &Step) -> Result<Answer, CommandError> {
        self.begin(step);
        self.answer()
    }

    pub(super) fn begin(&mut self, step: &Step) {
        let text = serde_json::to_string(step).expect("steps are plain data");
        self.write((text + "\n").as_bytes());
    }

    /// Prints what the host says until its step has ended.
    pub(super) fn answer(&mut self) -> Result<Answer, CommandError> {
        while let Some(line) = self.read_line() {
            match serde_json::from_str(&line) {
                Ok(Reply::Say(text)) => self.print(&text),
                Ok(Reply::Done(answer)) => return Ok(answer),
                Ok(Reply::Failed(reason)) => {
                    self.print(&reason);
                    return Err(self.stopped(""));
                }
                Err(error) => {
                    return Err(
                        self.stopped(&format!(", because its reply cannot be read: {error}"))
                    );
                }
            }
        }
        Err(if self.has_ssh_failed() {
            self.lost_connection()
        } else {
            self.stopped("")
        })
    }

    /// Prints each line of `text` behind the member's name.
    pub(super) fn print(&self, text: &str) {
        for line in text.lines() {
            print_text(&format!(
                "{}: {}\n",
                self.member.name,
                line.replace(char::is_control, " ")
            ));
        }
    }

    pub(super) fn stopped(&self, cause: &str) -> CommandError {
        CommandError::error(format!("stopped at {}{cause}", self.member.name))
    }

    pub(super) fn send_text(&mut self, file: FileName, text: &[u8]) -> Result<(), CommandError> {
        self.begin(&Step::Receive {
            file,
            bytes: text.len() as u64,
            modified: None,
        });
        self.write(text);
        self.answer().map(drop)
    }

    pub(super) fn send_file(&mut self, file: FileName, path: &Path) -> Result<(), CommandError> {
        let opened = File::open(path).and_then(|it| Ok((it.metadata()?, it)));
        let (about, source) = opened.map_err(|error| io_error("open", path, &error))?;
        let bytes = about.len();
        self.begin(&Step::Receive {
            file,
            bytes,
            modified: Some(about.mtime()),
        });
        let mut progress = Progress::bytes("Copying to a host", bytes);
        while let part @ 1.. = self.write((&source).take(PART_BYTES.min(bytes - progress.done))) {
            progress.add(part as usize);
        }
        if progress.done != bytes {
            // The host would wait for the rest.
            self.ssh.stdin = None;
        }
        drop(progress);
        self.answer().map(drop)
    }

    /// Returns what follows the next mark, and skips what the login scripts print, with or without a line break.
    fn read_line(&mut self) -> Option<String> {
        let mut lines = (&mut self.output).split(b'\n').map_while(Result::ok);
        lines.find_map(|it| {
            Some(
                input::display_bytes(&it)
                    .split_once(MARK)?
                    .1
                    .trim_end()
                    .to_owned(),
            )
        })
    }

    /// Returns the number of bytes written. If the session has ended, the next answer fails with the host's own words.
    fn write(&mut self, mut content: impl Read) -> u64 {
        let copied = self.ssh.stdin.as_mut().map(|it| io::copy(&mut content, it));
        copied.and_then(Result::ok).unwrap_or(0)
    }

    /// Ends the session.
    fn has_ssh_failed(&mut self) -> bool {
        self.ssh
            .wait()
            .is_ok_and(|it| it.code() == Some(SSH_FAILURE))
    }

    fn lost_connection(&self) -> CommandError {
        self.stopped(", because the connection to its host was lost")
    }
}

impl Drop for Host<'_> {
    /// Closes the host's input, and waits until it has cleaned up and released its lock.
    fn drop(&mut self) {
        self.ssh.stdin = None;
        while let Some(line) = self.read_line() {
            if let Ok(Reply::Say(text)) = serde_json::from_str(&line) {
                self.print(&text);
            }
        }
        let _ = self.ssh.wait();
    }
}
