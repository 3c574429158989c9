//! Reads single keys from the terminal.

use std::io::{Read as _, stdin};

use rustix::termios::{LocalModes, tcgetpgrp};

use crate::password::DisabledModes;
use crate::signals::ShutdownSignal;

/// Waits for `q` or a signal. Never returns if standard input is no terminal.
pub(crate) async fn wait_for_quit() {
    // A job in the background would be stopped for changing the modes.
    // A group from outside the PID namespace has no ID, so the terminal is asked first, and fails.
    let is_in_foreground = tcgetpgrp(stdin()).is_ok_and(|it| it == rustix::process::getpgrp());
    let Some(Ok(mut stop)) = is_in_foreground.then(ShutdownSignal::of_any_kind) else {
        return std::future::pending().await;
    };
    let Some(_terminal) = DisabledModes::new(LocalModes::ICANON | LocalModes::ECHO) else {
        drop(stop);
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
        () = stop.wait_for_signal() => {}
    }
}
