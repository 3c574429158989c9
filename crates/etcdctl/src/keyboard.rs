//! Reads single keys from the terminal.

use std::io::{Read as _, stdin};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};

use crate::password::wait_for_termination_signal;

/// Restores the terminal's settings when it is dropped.
struct SingleKeys(Termios);

impl SingleKeys {
    fn enable() -> Option<Self> {
        // A job in the background would be stopped for this.
        tcgetpgrp(stdin())
            .ok()
            .filter(|group| *group == rustix::process::getpgrp())?;
        let before = tcgetattr(stdin()).ok()?;
        let mut changed = before.clone();
        changed
            .local_modes
            .remove(LocalModes::ICANON | LocalModes::ECHO);
        tcsetattr(stdin(), OptionalActions::Now, &changed).ok()?;
        Some(Self(before))
    }
}

impl Drop for SingleKeys {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Waits for `q` or a signal. Never returns if standard input is no terminal.
pub(crate) async fn wait_for_quit() {
    let Some(_terminal) = SingleKeys::enable() else {
        return std::future::pending().await;
    };
    let read = || {
        stdin()
            .lock()
            .bytes()
            .map_while(Result::ok)
            .any(|key| key == b'q')
    };
    tokio::select! {
        Ok(true) = tokio::task::spawn_blocking(read) => {}
        () = wait_for_termination_signal() => {}
    }
}
