//! Records damage that ends the process at once, so that the next start repairs it: a panic over a corrupt segment, and
//! SIGBUS, which the kernel raises for an unreadable page of a mapped file.

#![allow(unsafe_code)]

use std::ffi::CString;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::{io, panic};

use kvorum_config::STATUS_FAILED;
use kvorum_runtime::disk::defects::DefectRecorder;
use rustix::fs::{Mode, OFlags};
use signal_hook::consts::SIGBUS;
use signal_hook::low_level;

/// A signal handler cannot use the logger.
const SIGBUS_LINE: &str = "{\"level\":\"fatal\",\"msg\":\"received SIGBUS: a .seg file in member/state is unreadable \
    or was truncated; check the disk, and start the member again to repair it from a peer\"}\n";

pub(crate) fn record_damage_before_exit(defects: DefectRecorder) -> io::Result<()> {
    let (directory, marker) = defects.damage_marker()?;
    let marker = CString::new(marker.into_os_string().into_vec())?;
    let log_and_exit = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if let Some(error) = info.payload().downcast_ref() {
            defects.record_panic(error);
        }
        log_and_exit(info);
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
