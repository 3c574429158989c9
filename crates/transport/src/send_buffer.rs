//! Counts and limits the output that the kernel holds for a client.
//!
//! A socket takes megabytes that its client has not received. Cgroup v2 charges them to the member's memory limit, and a
//! small reply cannot pass them. So each client's socket is measured while it holds more than a little, and two limits apply:
//!
//! - The kernel keeps little *unsent* data, unless the client has just proved to be fast (`TCP_NOTSENT_LOWAT`).
//! - A socket takes only a fraction of what is left of the sockets' share of the memory. This also covers data that was sent
//!   and not acknowledged, which is most of what a client that was cut off costs. `SO_SNDBUF` would do that too, but it turns
//!   off the kernel's tuning for good.

use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use nix::{getsockopt_impl, libc, sockopt_impl};
use socket2::SockRef;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::ClientBudget;
use crate::budget::Charge;

/// A socket may always hold this much, so that stalled clients cannot stop the small replies of others.
const GRANTED_BYTES: usize = 16 << 10;

/// A socket may add at most one part in this many of the unused share.
const FREE_SHARE_DIVISOR: usize = 8;

/// The unsent bytes above which replies wait in the server. A link of 1 Mbit/s takes a quarter of a second for the first.
const SLOW_UNSENT_BYTES_MAX: u32 = 32 << 10;
const FAST_UNSENT_BYTES_MAX: u32 = 256 << 10;

/// A client is fast while its socket takes this many bytes in each period, which is 5 MB/s.
const FAST_BYTES_MIN: usize = 256 << 10;
const FAST_PERIOD: Duration = Duration::from_millis(50);

/// The kernel sends no event when a buffer shrinks, so it is measured again: soon if a write waits for that, and the
/// more rarely the longer nothing has moved.
const WAITING_PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

sockopt_impl!(
    /// The first counters of `SO_MEMINFO`, in bytes.
    SocketMemory,
    GetOnly,
    libc::SOL_SOCKET,
    libc::SO_MEMINFO,
    [u32; 6]
);

/// The kernel's send buffer for one client.
pub(super) struct SendBuffer {
    budget: Arc<ClientBudget>,
    address: String,
    charge: Charge,
    measured_bytes: usize,
    /// Written since the last measurement.
    unmeasured_bytes: usize,
    /// When the client last received something, or had little to receive.
    moved_at: Instant,
    /// The start of the current [`FAST_PERIOD`], and the bytes written in it.
    period: (Instant, usize),
    is_fast: bool,
    /// A write waits for the buffer to shrink.
    is_write_waiting: bool,
    /// The next measurement; `None` while the buffer is too small to count.
    timer: Option<Pin<Box<Sleep>>>,
    has_stalled: bool,
}

impl SendBuffer {
    pub(super) fn new(socket: BorrowedFd<'_>, budget: Arc<ClientBudget>, address: String) -> Self {
        limit_unsent_bytes(socket, false);
        let now = Instant::now();
        Self {
            charge: Charge::new(budget.sockets()),
            budget,
            address,
            measured_bytes: 0,
            unmeasured_bytes: 0,
            moved_at: now,
            period: (now, 0),
            is_fast: false,
            is_write_waiting: false,
            timer: None,
            has_stalled: false,
        }
    }

    /// Whether the client has lately received much data quickly, so that large buffers pay off and delay nothing.
    pub(super) fn is_fast(&self) -> bool {
        self.is_fast
    }

    /// Whether the kernel holds so little that it is no longer measured.
    pub(super) fn is_nearly_empty(&self) -> bool {
        self.timer.is_none()
    }

    /// Returns how many of the `offered` bytes may be written now. After that, call [`SendBuffer::on_written`].
    pub(super) fn poll_capacity(
        &mut self,
        cx: &mut Context<'_>,
        socket: BorrowedFd<'_>,
        offered: usize,
    ) -> Poll<io::Result<usize>> {
        self.is_write_waiting = false;
        self.poll_measurement(cx, socket)?;
        let total = self.measured_bytes + self.unmeasured_bytes + offered;
        if total <= GRANTED_BYTES {
            return Poll::Ready(Ok(offered));
        }
        let bytes_max = GRANTED_BYTES.max(self.charge.meter.free_bytes() / FREE_SHARE_DIVISOR);
        if total <= bytes_max {
            return Poll::Ready(Ok(offered));
        }
        self.measure(socket);
        if self.measured_bytes < bytes_max {
            return Poll::Ready(Ok(offered.min(bytes_max - self.measured_bytes)));
        }
        self.is_write_waiting = true;
        self.schedule_measurement(cx);
        Poll::Pending
    }

    pub(super) fn on_written(
        &mut self,
        cx: &mut Context<'_>,
        socket: BorrowedFd<'_>,
        bytes: usize,
    ) {
        self.unmeasured_bytes += bytes;
        if self.measured_bytes + self.unmeasured_bytes >= GRANTED_BYTES {
            self.measure(socket);
            self.schedule_measurement(cx);
        }
    }

    /// Measures the buffer if that is due. Each operation on the socket calls this, because any of them may be the one that
    /// its task waits in.
    ///
    /// # Errors
    /// The client receives nothing, and others need its memory.
    #[inline]
    pub(super) fn poll_measurement(
        &mut self,
        cx: &mut Context<'_>,
        socket: BorrowedFd<'_>,
    ) -> io::Result<()> {
        if self
            .timer
            .take_if(|it| it.as_mut().poll(cx).is_ready())
            .is_some()
        {
            self.check_for_stall(cx, socket);
        }
        match self.has_stalled {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }

    /// A closed socket keeps its unsent data for minutes, and nobody would count it.
    pub(super) fn on_close(&self, socket: BorrowedFd<'_>) {
        if self.has_stalled || !self.is_nearly_empty() && self.budget.are_sockets_crowded() {
            // Without the option, the kernel frees the memory later.
            let _ = SockRef::from(&socket).set_linger(Some(Duration::ZERO));
        }
    }

    #[cold]
    fn check_for_stall(&mut self, cx: &mut Context<'_>, socket: BorrowedFd<'_>) {
        self.measure(socket);
        if self.measured_bytes >= GRANTED_BYTES
            && self.budget.ends_unread_socket(self.moved_at.elapsed())
        {
            self.has_stalled = true;
            self.budget.record_stalled_calls(&self.address, 1);
        }
        if self.is_write_waiting {
            // The task may have tried its write already in this poll.
            cx.waker().wake_by_ref();
        }
        self.schedule_measurement(cx);
    }

    fn measure(&mut self, socket: BorrowedFd<'_>) {
        let (bytes, now) = (queued_bytes(socket), Instant::now());
        let written = std::mem::take(&mut self.unmeasured_bytes);
        // The kernel's figure includes its overhead, so it is at least the sum unless the client has received something.
        if self.measured_bytes < GRANTED_BYTES || bytes < self.measured_bytes + written {
            self.moved_at = now;
        }
        self.measured_bytes = bytes;
        self.charge.set(bytes);
        self.period.1 += written;
        let is_over = now - self.period.0 > FAST_PERIOD;
        if is_over || self.period.1 >= FAST_BYTES_MIN {
            self.period = (now, 0);
            if std::mem::replace(&mut self.is_fast, !is_over) != self.is_fast {
                limit_unsent_bytes(socket, self.is_fast);
            }
        }
    }

    fn schedule_measurement(&mut self, cx: &mut Context<'_>) {
        if self.measured_bytes < GRANTED_BYTES {
            self.timer = None;
            return self.charge.set(0);
        }
        let pause_min = match self.is_write_waiting {
            true => WAITING_PAUSE_MIN,
            false => PAUSE_MIN,
        };
        let now = Instant::now();
        let due = now + ((now - self.moved_at) / 2).clamp(pause_min, PAUSE_MAX);
        self.timer.take_if(|timer| timer.deadline() > due);
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }
}

/// The first `bytes` of `slices`.
pub(super) fn truncated<'a>(slices: &'a [IoSlice<'_>], mut bytes: usize) -> Vec<IoSlice<'a>> {
    let kept = slices.iter().map(|slice| {
        let length = slice.len().min(bytes);
        bytes -= length;
        IoSlice::new(&slice[..length])
    });
    kept.filter(|slice| !slice.is_empty()).collect()
}

/// The memory of the output that the client has not acknowledged; 0 in a sandbox that does not tell.
fn queued_bytes(socket: BorrowedFd<'_>) -> usize {
    let counters = nix::sys::socket::getsockopt(&socket, SocketMemory).unwrap_or_default();
    // TCP has the figure in the first counter, and a Unix socket in the second.
    let queued = counters[libc::SK_MEMINFO_WMEM_QUEUED as usize];
    queued.max(counters[libc::SK_MEMINFO_WMEM_ALLOC as usize]) as usize
}

fn limit_unsent_bytes(socket: BorrowedFd<'_>, is_fast: bool) {
    let bytes = match is_fast {
        true => FAST_UNSENT_BYTES_MAX,
        false => SLOW_UNSENT_BYTES_MAX,
    };
    // A Unix socket has no such option, and the connection works without it.
    let _ = SockRef::from(&socket).set_tcp_notsent_lowat(bytes);
}
