//! Reports damage that ends the process at once, and records it so that the next start repairs it: a corrupt segment
//! where no error can be returned, and SIGBUS, which the kernel raises for an unreadable page of a mapped file.

#![allow(unsafe_code)]

use std::ffi::CString;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::sync::Once;
use std::{io, panic};

use kvorum_config::STATUS_FAILED;
use kvorum_logging::LogLine;
use kvorum_runtime::disk::defects::DefectRecorder;
use rustix::fs::{Mode, OFlags};
use signal_hook::consts::SIGBUS;
use signal_hook::low_level;

/// The last message of a member that has stopped by itself.
pub(crate) const FATAL_STOP: &str = "the member stopped after a fatal error";

/// A signal handler cannot use the logger.
const SIGBUS_LINE: &str = "{\"level\":\"fatal\",\"msg\":\"received SIGBUS: a .seg file in member/state is unreadable \
    or was truncated; check the disk, and start the member again to repair it from a peer; a member without \
    peers has to be restored from a snapshot or backup\"}\n";

pub(crate) fn record_damage_before_exit(defects: DefectRecorder) -> io::Result<()> {
    let (directory, marker) = defects.damage_marker()?;
    let marker = CString::new(marker.into_os_string().into_vec())?;
    let (log_and_exit, exit) = (panic::take_hook(), Once::new());
    panic::set_hook(Box::new(move |info| {
        let error = info.payload().downcast_ref();
        let Some(error) = error.and_then(|it| defects.record_panic(it)) else {
            return log_and_exit(info);
        };
        // Other threads that come upon the damage wait here for the end of the process.
        exit.call_once(|| {
            LogLine::fatal(FATAL_STOP)
                .display_field("error", error)
                .write();
            low_level::exit(STATUS_FAILED.into());
        });
    }));

    let stderr = io::stderr();
    let on_sigbus = move || {
        let _ = rustix::fs::openat(
            &directory,
            marker.as_c_str(),
            OFlags::CREATE | OFlags::WRONLY,
            Mode::RUSR | Mode::WUSR,
        );
        let _ = rustix::io::write(stderr.as_fd(), SIGBUS_LINE.as_bytes());
        low_level::exit(STATUS_FAILED.into());
    };
    // SAFETY: the handler calls only `openat`, `write` and `_exit`, which are async-signal-safe. It neither allocates nor
    // locks, and never returns to the instruction that faulted.
    unsafe { low_level::register(SIGBUS, on_sigbus) }.map(drop)
}
