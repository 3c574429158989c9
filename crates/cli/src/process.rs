//! Signal handling.
//!
//! A stop signal ends a tool at once, unless its command [intercepts](intercept) it at that moment. The kernel does
//! this by itself only until a handler is installed, and never for process 1, which a tool is in a container. From then
//! on, one thread receives all stop signals and decides.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::consts::{SIGPIPE, SIGXFSZ};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::low_level;

use crate::failure::ERROR;

/// The PID of init, to which the kernel applies no default signal actions.
const INIT_PID: u32 = 1;
/// Shells report a process that a signal has ended with this plus the signal's number.
const SIGNALED_EXIT_CODE: i32 = 128;
/// The `si_code` of a signal that no process has sent; see sigaction(2).
const SI_KERNEL: i32 = 0x80;

static REACTIONS: Mutex<Reactions> = Mutex::new(Reactions {
    is_listening: false,
    directories: Vec::new(),
    handlers: Vec::new(),
});

/// A signal that asks the process to end.
#[derive(Clone, Copy, Debug)]
pub struct StopSignal {
    /// Its number.
    pub number: i32,
    /// A terminal sends its signals to all processes of the job, and so to this one's children too.
    pub is_from_terminal: bool,
}

/// Gets a signal, and returns whether the process goes on.
type Handler = Arc<dyn Fn(StopSignal) -> bool + Send + Sync>;

/// What a stop signal sets off.
struct Reactions {
    is_listening: bool,
    directories: Vec<PathBuf>,
    /// The newest one is asked first.
    handlers: Vec<Handler>,
}

impl Reactions {
    fn lock() -> MutexGuard<'static, Self> {
        REACTIONS.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Also starts the thread that receives the signals, if it is not running yet.
    fn listening() -> io::Result<MutexGuard<'static, Self>> {
        let mut reactions = Self::lock();
        if !reactions.is_listening {
            // `nohup` and the `&` of a script pass some signals on as ignored. As in etcd's tools, a command that
            // intercepts SIGINT and SIGTERM gets them all the same.
            let ignored = ignored_signals();
            let is_ignored = move |signal: i32| ignored >> (signal - 1) & 1 == 1;
            let others = [SIGHUP, SIGQUIT].into_iter().filter(|it| !is_ignored(*it));
            let mut signals = SignalsInfo::<WithRawSiginfo>::new(others.chain([SIGINT, SIGTERM]))?;
            let receive = move || {
                for info in &mut signals {
                    let signal = StopSignal {
                        number: info.si_signo,
                        is_from_terminal: info.si_code == SI_KERNEL,
                    };
                    Self::lock().react(signal, is_ignored(signal.number));
                }
            };
            std::thread::Builder::new()
                .name("signals".to_owned())
                .spawn(receive)?;
            reactions.is_listening = true;
        }
        Ok(reactions)
    }

    fn react(&self, signal: StopSignal, is_ignored: bool) {
        if self.handlers.iter().rev().any(|handler| handler(signal)) || is_ignored {
            return;
        }
        for directory in &self.directories {
            // The other threads may add a file meanwhile.
            while std::fs::remove_dir_all(directory)
                .is_err_and(|it| it.kind() == io::ErrorKind::DirectoryNotEmpty)
            {}
        }
        end_by_signal(signal.number, SIGNALED_EXIT_CODE + signal.number);
    }
}

/// The mask of the signals that this process ignores. Without `/proc`, it is taken to be empty.
fn ignored_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|it| it.strip_prefix("SigIgn:"));
    mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok())
        .unwrap_or(0)
}

/// Lets `signal` end the process. Process 1 cannot be ended like that, and exits with `code`.
fn end_by_signal(signal: i32, code: i32) -> ! {
    if std::process::id() != INIT_PID {
        // The call returns only if the signal is unknown.
        let _ = low_level::emulate_default_handler(signal);
    }
    low_level::exit(code)
}

/// Sets up the signals of a tool. It must be the tool's first step.
///
/// # Errors
/// A signal handler cannot be installed.
pub fn prepare_signals() -> io::Result<()> {
    if std::process::id() == INIT_PID {
        drop(Reactions::listening()?);
    }
    ignore_sigxfsz()
}

/// Makes writes beyond `ulimit -f` fail with "file too large". By default SIGXFSZ kills the process without
/// an explanation.
fn ignore_sigxfsz() -> io::Result<()> {
    // Use a no-op handler rather than `SIG_IGN`, which child processes would inherit.
    signal_hook::flag::register(SIGXFSZ, Arc::default()).map(drop)
}

/// Terminates the process with SIGPIPE, like other tools when their output pipe closes.
pub fn exit_with_sigpipe() -> ! {
    end_by_signal(SIGPIPE, ERROR.into())
}

/// Makes a stop signal remove `directory` before it ends the process.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn remove_when_interrupted(directory: &Path) -> io::Result<()> {
    let mut reactions = Reactions::listening()?;
    reactions.directories.push(directory.to_owned());
    Ok(())
}

/// Keeps a handler of [`intercept`] in force until it is dropped.
#[must_use = "the handler is removed on drop"]
pub struct Interception(Handler);

/// Offers each stop signal to `handler`, on another thread. If that returns `false`, the signal ends the process.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn intercept(
    handler: impl Fn(StopSignal) -> bool + Send + Sync + 'static,
) -> io::Result<Interception> {
    let handler: Handler = Arc::new(handler);
    Reactions::listening()?.handlers.push(Arc::clone(&handler));
    Ok(Interception(handler))
}

impl Drop for Interception {
    fn drop(&mut self) {
        (Reactions::lock().handlers).retain(|it| !Arc::ptr_eq(it, &self.0));
    }
}
