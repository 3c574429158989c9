//! Interactive password prompts.

use std::io::{BufRead as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, isatty, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

const INTERRUPTED_EXIT_CODE: i32 = 255;

/// Prints the prompt and reads a line without echo. EOF yields an empty password.
///
/// # Errors
/// The input cannot be read.
pub(crate) async fn prompt_password(prompt: &str) -> Result<String, String> {
    let mut out = std::io::stdout();
    // Disable echo first: a script starts typing as soon as it sees the prompt.
    let no_echo = NoEchoGuard::disable_echo();
    // The password can be read even if the prompt cannot be written.
    let _ = out.write_all(prompt.as_bytes()).and_then(|()| out.flush());
    let read = tokio::task::spawn_blocking(|| {
        let mut line = String::new();
        std::io::stdin().lock().read_line(&mut line).map(|_| line)
    });
    let line = tokio::select! {
        line = read => line,
        () = wait_for_termination_signal() => {
            drop(no_echo);
            std::process::exit(INTERRUPTED_EXIT_CODE);
        }
    };
    drop(no_echo);
    // Print a newline, because the one typed after the password was not echoed.
    let _ = out.write_all(b"\n").and_then(|()| out.flush());
    let failed = |error: String| format!("failed during password entry: {error}");
    let line = line.map_err(|error| failed(error.to_string()))?;
    let line = line.map_err(|error| failed(error.to_string()))?;
    Ok(line.trim().to_owned())
}

pub(crate) async fn wait_for_termination_signal() {
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    let [Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)] = kinds.map(signal) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Disables terminal echo until dropped, without discarding typed-ahead input.
struct NoEchoGuard(Option<Termios>);

impl NoEchoGuard {
    fn disable_echo() -> Self {
        let stdin = std::io::stdin();
        if !isatty(&stdin) {
            return Self(None);
        }
        let Ok(before) = tcgetattr(&stdin) else {
            return Self(None);
        };
        let mut quiet = before.clone();
        quiet.local_modes.remove(LocalModes::ECHO);
        let changed = tcsetattr(&stdin, OptionalActions::Now, &quiet);
        Self(changed.is_ok().then_some(before))
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            // If the terminal is gone, there is nothing to restore.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, before);
        }
    }
}
