//! Runs a host's programs, acts as the service's user, and speaks to the operator.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::files::io_error;
use crate::run::deploy::protocol::{MARK, Reply, SYSTEM_PATH};

/// After this long, the operator learns what a step waits for.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 500_000_000,
};

/// The error is a text for the operator.
pub(super) type Outcome<T = ()> = Result<T, String>;

/// An operator who has left is noticed at the next read, so that a step is never cut short.
pub(super) fn send(reply: &Reply) {
    let text = serde_json::to_string(reply).expect("replies are plain data");
    let _ = io::stdout().write_all(format!("{MARK}{text}\n").as_bytes());
}

pub(super) fn say(text: impl Into<String>) {
    send(&Reply::Say(text.into()));
}

/// Returns the function that words an error of the operation `verb` on `path`.
pub(super) fn failed(verb: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> String {
    move |error| io_error(verb, path.as_ref(), &error).message().to_owned()
}

/// The program gets nothing from the login's environment, and cannot read the operator's steps.
pub(super) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", SYSTEM_PATH)
        .env("LC_ALL", "C")
        .stdin(Stdio::null());
    command
}

/// Returns what the command has printed, or fails with its own words.
pub(super) fn run(command: &mut Command) -> Outcome<String> {
    let output = command
        .output()
        .map_err(failed("run", command.get_program()))?;
    judge(command, &output)
}

/// Like [`run`], for a command that only waits. It is killed when the operator leaves, so that the host's lock is free
/// for the next run. If it takes long, the operator is told the `purpose`.
pub(super) fn run_wait(command: &mut Command, purpose: &str) -> Outcome<String> {
    let spawned = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = spawned.map_err(failed("run", command.get_program()))?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let (start, mut purpose) = (Instant::now(), Some(purpose));
    thread::scope(|scope| {
        let readers = [scope.spawn(|| drain(stdout)), scope.spawn(|| drain(stderr))];
        while !readers.iter().all(ScopedJoinHandle::is_finished) {
            if let Err(left) = pause_unless_operator_leaves() {
                let _ = child.kill().and_then(|()| child.wait());
                return Err(left);
            }
            if let Some(purpose) = purpose.take_if(|_| start.elapsed() > QUIET_TIME) {
                say(purpose);
            }
        }
        let [stdout, stderr] = readers.map(|it| it.join().expect("reading does not panic"));
        let status = child.wait().map_err(failed("run", command.get_program()))?;
        judge(
            command,
            &Output {
                status,
                stdout,
                stderr,
            },
        )
    })
}

fn drain(pipe: Option<impl Read>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = pipe.expect("it is piped").read_to_end(&mut bytes);
    bytes
}

/// Waits between two looks at something that takes time.
pub(super) fn pause_unless_operator_leaves() -> Outcome {
    // Input during a step can only be its end.
    match poll(
        &mut [PollFd::new(&io::stdin(), PollFlags::IN)],
        Some(&POLL_INTERVAL),
    ) {
        Ok(1) => Err("the operator has left".to_owned()),
        _ => Ok(()),
    }
}

fn judge(command: &Command, output: &Output) -> Outcome<String> {
    let text = |bytes| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let words = format!("{}\n{}", text(&output.stdout), text(&output.stderr));
    Err(match words.trim() {
        "" => format!(
            "{} failed: {}",
            command.get_program().display(),
            output.status
        ),
        words => words.to_owned(),
    })
}

pub(super) fn read_if_present(path: impl AsRef<Path>) -> Outcome<Option<Vec<u8>>> {
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(failed("read", path)),
    }
}

/// Returns no text for a missing file.
pub(super) fn text_of(path: impl AsRef<Path>) -> Outcome<String> {
    Ok(String::from_utf8_lossy(&read_if_present(path)?.unwrap_or_default()).into_owned())
}

pub(super) fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| {
        if error.kind() == ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}

/// Makes a file, or the names in a folder, outlast a power cut.
pub(super) fn sync(path: impl AsRef<Path>) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// The user of the service.
#[derive(Clone)]
pub(super) struct Account {
    pub(super) user: u32,
    pub(super) group: u32,
    groups: Vec<Gid>,
}

impl Account {
    /// Asks `id`, because a static program sees only the users in `/etc/passwd`.
    pub(super) fn look_up(name: &str) -> Outcome<Self> {
        let ask = |option| run(command("id").args([option, "--", name]));
        let number = |text: &str| {
            text.parse::<u32>()
                .map_err(|_| format!("`id` prints {text:?} for the user {name}"))
        };
        let groups = ask("-G")?;
        Ok(Self {
            user: number(&ask("-u")?)?,
            group: number(&ask("-g")?)?,
            groups: groups
                .split_whitespace()
                .map(|it| number(it).map(Gid::from_raw))
                .collect::<Outcome<_>>()?,
        })
    }

    /// Does `work` as this user. Whatever lies in the service's own folders is handled so, because a link there could
    /// lead root elsewhere, and a share may give root no rights.
    pub(super) fn act<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        // To the kernel, each thread has its own user, which the programs that it starts inherit.
        let as_user = || {
            let (user, group) = (Uid::from_raw(self.user), Gid::from_raw(self.group));
            set_thread_groups(&self.groups)?;
            set_thread_res_gid(group, group, group)?;
            set_thread_res_uid(user, user, user)?;
            work()
        };
        thread::scope(|scope| {
            let ended = thread::Builder::new().spawn_scoped(scope, as_user)?.join();
            ended.unwrap_or_else(|cause| std::panic::resume_unwind(cause))
        })
    }
}
