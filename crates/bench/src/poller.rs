//! A thin wrapper around epoll.

use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::Result;
use rustix::event::{PollFd, PollFlags, Timespec, epoll};

/// Maximum events per `epoll_wait`.
const READY_MAX: usize = 256;

/// Poll timeouts below this are precise. Longer ones may overshoot by a millisecond.
const EXACT_MAX: Duration = Duration::from_millis(100);

/// Reports readable sockets, and writable ones on request.
pub(crate) struct Poller {
    epoll: OwnedFd,
}

impl Poller {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
        })
    }

    /// Creates a poller with each socket registered under its index.
    pub(crate) fn for_sockets(sockets: &[TcpStream]) -> Result<Self> {
        let poller = Self::new()?;
        for (index, socket) in sockets.iter().enumerate() {
            poller.register(socket, index)?;
        }
        Ok(poller)
    }

    /// [`Poller::wait`] reports `index` when the socket is readable.
    pub(crate) fn register(&self, socket: &impl std::os::fd::AsFd, index: usize) -> Result<()> {
        let data = epoll::EventData::new_u64(index as u64);
        Ok(epoll::add(
            &self.epoll,
            socket,
            data,
            epoll::EventFlags::IN,
        )?)
    }

    pub(crate) fn set_write_interest(
        &self,
        socket: &TcpStream,
        index: usize,
        wanted: bool,
    ) -> Result<()> {
        let data = epoll::EventData::new_u64(index as u64);
        let mut flags = epoll::EventFlags::IN;
        flags.set(epoll::EventFlags::OUT, wanted);
        Ok(epoll::modify(&self.epoll, socket, data, flags)?)
    }

    /// Waits up to `timeout`, and replaces `indexes` with those of the ready sockets.
    pub(crate) fn wait(&self, timeout: Duration, indexes: &mut Vec<usize>) -> Result<()> {
        let mut timespec = Timespec::try_from(timeout)?;
        indexes.clear();
        if !timeout.is_zero() && timeout < EXACT_MAX {
            // epoll has millisecond resolution, and a late open-loop request would count as server latency.
            let mut any = [PollFd::new(&self.epoll, PollFlags::IN)];
            match rustix::event::poll(&mut any, Some(&timespec)) {
                Ok(_) => timespec = Timespec::default(),
                Err(rustix::io::Errno::INTR) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        let mut space = [MaybeUninit::uninit(); READY_MAX];
        let ready = match epoll::wait(&self.epoll, &mut space[..], Some(&timespec)) {
            Ok((ready, _)) => ready,
            Err(rustix::io::Errno::INTR) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        indexes.extend(ready.iter().map(|event| {
            // The epoll event is a packed struct, so copy its data before use.
            let data = event.data;
            data.u64() as usize
        }));
        Ok(())
    }
}

/// Minimizes the thread's timer slack until dropped. The default of 50 µs would delay open-loop requests and
/// count as server latency.
pub(crate) struct PreciseTimerGuard(());

impl PreciseTimerGuard {
    pub(crate) fn new() -> Result<Self> {
        rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
        Ok(Self(()))
    }
}

impl Drop for PreciseTimerGuard {
    fn drop(&mut self) {
        // Restore the default timer slack, because child processes inherit it.
        let _ = rustix::thread::set_current_timer_slack(None);
    }
}

#[cfg(test)]
mod tests {
    use super::PreciseTimerGuard;

    #[test]
    fn precise_timer_guard_minimizes_timer_slack_until_dropped() {
        let slack = || rustix::thread::current_timer_slack().unwrap();
        let usual = slack();
        let on_time = PreciseTimerGuard::new().unwrap();
        assert_eq!(slack(), 1);
        drop(on_time);
        assert_eq!(slack(), usual);
    }
}
