//! Sends to several sockets with one system call, through io_uring.

#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, BorrowedFd};

use io_uring::{IoUring, opcode, types};
use rustix::net::SendFlags;

/// Maximum number of sockets per system call.
pub(super) const SENDS_MAX: usize = 64;

/// An io_uring instance for non-blocking sends. No operation outlives the call that submits it.
pub(super) struct SendRing(Option<IoUring>);

impl SendRing {
    /// Sets up a ring, which is unavailable if io_uring is disabled or the kernel is older than 5.12.
    pub(super) fn open() -> Self {
        let ring = is_free_of_seccomp().then(|| IoUring::new(SENDS_MAX as u32));
        let ring = ring.and_then(Result::ok);
        Self(ring.filter(|ring| ring.params().is_feature_native_workers()))
    }

    #[cfg(test)]
    pub(super) fn unavailable() -> Self {
        Self(None)
    }

    pub(super) fn is_available(&self) -> bool {
        self.0.is_some()
    }

    /// Sends each buffer to its socket without blocking, and returns how many bytes each socket accepted. Any
    /// failure counts as 0 bytes, so that a plain `send` can retry and report it.
    pub(super) fn send_to_each(&mut self, sends: &[(BorrowedFd<'_>, &[u8])]) -> [usize; SENDS_MAX] {
        let mut sent = [0; SENDS_MAX];
        let Some(ring) = &mut self.0 else {
            return sent;
        };
        let flags = (SendFlags::DONTWAIT | SendFlags::NOSIGNAL)
            .bits()
            .cast_signed();
        let mut unfinished = 0;
        for (index, (socket, bytes)) in sends.iter().enumerate().take(SENDS_MAX) {
            let socket = types::Fd(socket.as_raw_fd());
            let send = opcode::Send::new(socket, bytes.as_ptr(), bytes.len() as u32);
            let entry = send.flags(flags).build().user_data(index as u64);
            // SAFETY: the socket and the bytes must outlive the operation. Both are borrowed for this call, and
            // the loop below ends only when every entry has completed or can no longer be submitted.
            unfinished += usize::from(unsafe { ring.submission().push(&entry) }.is_ok());
        }
        while unfinished > 0 {
            let submitted = ring.submit_and_wait(unfinished);
            for completion in ring.completion() {
                sent[completion.user_data() as usize] = completion.result().try_into().unwrap_or(0);
                unfinished -= 1;
            }
            let is_kernel_done = ring.submission().len() == unfinished;
            if submitted.is_err() && is_kernel_done {
                self.0 = None;
                break;
            }
        }
        sent
    }
}

/// A seccomp filter may kill the process for an unlisted system call, so io_uring is not even tried under one.
fn is_free_of_seccomp() -> bool {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    status.lines().any(|line| line == "Seccomp:\t0")
}
