//! Handles SIGTERM and SIGINT (graceful shutdown) and SIGXFSZ.
//!
//! The first signal starts the shutdown, and later ones are ignored. Once the member has stopped, the signal
//! is re-raised with its default action, so a shell sees status 143 or 130 and systemd sees a clean stop. PID
//! 1 cannot be killed that way and exits with 0.
//!
//! Source: v3.7.1 `pkg/osutil/interrupt_unix.go` (`HandleInterrupts`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::SIGXFSZ;
use tokio::signal::unix::{Signal, SignalKind, signal};

use kvorum_logging::LogLine;

/// The kernel applies no default signal actions to this process id.
const INIT_PROCESS: u32 = 1;

/// By default, SIGXFSZ silently kills a process that exceeds its file size limit (systemd's `LimitFSIZE=`).
/// With a handler, the write returns an error instead.
pub(crate) fn ignore_sigxfsz() {
    // If registration fails, the signal's default action stays in place.
    let _ = signal_hook::flag::register(SIGXFSZ, Arc::new(AtomicBool::new(false)));
}

/// Lets a stop signal end PID 1, as it ends any other process, while the returned flag is set. Otherwise a container
/// that waits to join could do so after it was told to stop.
/// `status` gives the exit status for a signal's number.
pub(crate) fn exit_on_stop_signal_if_init(status: fn(i32) -> i32) -> io::Result<Arc<AtomicBool>> {
    let is_enabled = Arc::new(AtomicBool::new(true));
    if std::process::id() == INIT_PROCESS {
        for signal in [StopSignal::Terminate, StopSignal::Interrupt] {
            signal_hook::flag::register_conditional_shutdown(
                signal.number(),
                status(signal.number()),
                Arc::clone(&is_enabled),
            )?;
        }
    }
    Ok(is_enabled)
}

/// A signal that asks the process to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopSignal {
    /// SIGTERM.
    Terminate,
    /// SIGINT.
    Interrupt,
}

impl StopSignal {
    /// The signal's name as Go prints it.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Terminate => "terminated",
            Self::Interrupt => "interrupt",
        }
    }

    fn number(self) -> i32 {
        match self {
            Self::Terminate => SignalKind::terminate().as_raw_value(),
            Self::Interrupt => SignalKind::interrupt().as_raw_value(),
        }
    }

    pub(crate) fn reraise_and_exit(self) -> ! {
        if std::process::id() != INIT_PROCESS {
            // Returns only if the signal is unknown.
            let _ = signal_hook::low_level::emulate_default_handler(self.number());
        }
        std::process::exit(0);
    }
}

#[derive(Debug)]
pub(crate) struct StopSignalListener {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignalListener {
    /// Installs the signal handlers. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub(crate) fn install_handlers() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next signal and logs it.
    pub(crate) async fn wait_for_signal(&mut self) -> StopSignal {
        let signal = tokio::select! {
            _ = self.terminate.recv() => StopSignal::Terminate,
            _ = self.interrupt.recv() => StopSignal::Interrupt,
        };
        LogLine::info("received signal; shutting down")
            .field("signal", signal.name())
            .write();
        signal
    }
}
