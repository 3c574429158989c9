//! Runs programs on a pseudo-terminal, where both outputs are one, as with `kubectl exec -t`.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

/// A process whose outputs are a terminal. It is killed on drop.
pub struct TerminalProcess {
    child: Child,
    master: File,
    output: Vec<u8>,
}

impl TerminalProcess {
    /// Starts `command`. It reads `piped_input` from a pipe, or else what is typed.
    ///
    /// # Panics
    /// If it does not start.
    pub fn spawn(mut command: Command, piped_input: Option<&str>) -> Self {
        let (master, program) = open_pty();
        let side = || Stdio::from(program.try_clone().expect("a handle"));
        command.stdin(piped_input.map_or_else(side, |_| Stdio::piped()));
        command.env("TERM", "xterm").stdout(side()).stderr(side());
        let mut child = command.spawn().expect("the process starts");
        if let Some((mut pipe, input)) = child.stdin.take().zip(piped_input) {
            // The program may close stdin without reading it.
            let _ = pipe.write_all(input.as_bytes());
        }
        // Reads end only when every handle to the child's side is closed, which `command` and `program` now are.
        Self {
            child,
            master: master.into(),
            output: Vec::new(),
        }
    }

    /// Reads until all output so far satisfies `is_done`. Returns `false` if the process closes the terminal before.
    pub fn read_until(&mut self, is_done: impl Fn(&str) -> bool) -> bool {
        let mut buffer = [0; 4096];
        while !is_done(&self.output()) {
            // A closed terminal reports EIO rather than the end of the file.
            let Ok(length @ 1..) = self.master.read(&mut buffer) else {
                return false;
            };
            self.output.extend(&buffer[..length]);
        }
        true
    }

    /// The output that has been read so far.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&self.output).into_owned()
    }

    /// Types `line` and Enter.
    ///
    /// # Panics
    /// If the terminal is closed.
    pub fn type_line(&mut self, line: &str) {
        writeln!(self.master, "{line}").expect("the terminal is writable");
    }

    /// Sends a signal to the process.
    ///
    /// # Panics
    /// If the process is gone.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    /// Waits for the end of the process. Returns its status and all its output.
    ///
    /// # Panics
    /// If it cannot be waited for.
    pub fn finish(mut self) -> (ExitStatus, String) {
        // The bytes before the final EIO are kept.
        let _ = self.master.read_to_end(&mut self.output);
        let status = self.child.wait().expect("the child process exists");
        (status, self.output())
    }
}

impl Drop for TerminalProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Opens a pseudo-terminal. Returns the master side and the side for the child process.
fn open_pty() -> (OwnedFd, File) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&master).expect("grantpt succeeds");
    unlockpt(&master).expect("unlockpt succeeds");
    let name = ptsname(&master, Vec::new()).expect("ptsname succeeds");
    let name = name.to_str().expect("a path in ASCII");
    let mut options = File::options();
    // Without `O_NOCTTY`, a session leader would acquire the pty as its controlling terminal and get SIGHUP
    // when it closes.
    options.custom_flags(OFlags::NOCTTY.bits().cast_signed());
    let program = options.read(true).write(true).open(name);
    (master, program.expect("the pty opens"))
}
