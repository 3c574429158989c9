//! Interactive password prompts.

use std::io::Write as _;

use kvorum_cli::CommandError;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::signals::ShutdownSignal;
use crate::stdin;

const INTERRUPTED_EXIT_CODE: i32 = 255;

/// Prints the prompt and reads a line without echo. EOF yields an empty password.
///
/// # Errors
/// The input cannot be read.
pub(crate) async fn prompt_password(prompt: &str) -> Result<String, String> {
    let mut out = std::io::stdout();
    let mut stop = ShutdownSignal::of_any_kind().map_err(|it| it.message().to_owned())?;
    // Disable echo first: a script starts typing as soon as it sees the prompt.
    let no_echo = DisabledModes::new(LocalModes::ECHO);
    // The password can be read even if the prompt cannot be written.
    let _ = out.write_all(prompt.as_bytes()).and_then(|()| out.flush());
    let read = tokio::task::spawn_blocking(|| {
        std::io::read_to_string(&stdin::read_line(stdin::SHORT_LINE_BYTES_MAX)?[..])
    });
    let line = tokio::select! {
        line = read => line,
        () = stop.wait_for_signal() => {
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

/// Splits `user:password`, or asks for the password.
pub(crate) async fn split_or_prompt_password<'a>(
    user: &'a str,
    prompt: &str,
    failed: fn(String) -> CommandError,
) -> Result<(&'a str, String), CommandError> {
    Ok(match user.split_once(':') {
        Some((user, password)) => (user, password.to_owned()),
        None => (user, prompt_password(prompt).await.map_err(failed)?),
    })
}

/// Disables modes of the terminal until dropped, without discarding typed-ahead input.
pub(crate) struct DisabledModes(Termios);

impl DisabledModes {
    /// Returns `None` if standard input is no terminal.
    pub(crate) fn new(modes: LocalModes) -> Option<Self> {
        let before = tcgetattr(std::io::stdin()).ok()?;
        let mut changed = before.clone();
        changed.local_modes.remove(modes);
        tcsetattr(std::io::stdin(), OptionalActions::Now, &changed).ok()?;
        Some(Self(before))
    }
}

impl Drop for DisabledModes {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0);
    }
}
