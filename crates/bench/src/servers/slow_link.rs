//! A TCP relay that delays all bytes by a fixed time in each direction, and can limit their rate.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;

/// The most that one read takes from a socket.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// A link makes up for this much lost time, so that late timers do not lower its rate.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);

/// What a link does to each direction of each connection. The default is nothing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LinkShape {
    pub(super) delay: Duration,
    pub(super) bytes_per_second: Option<u64>,
}

/// Accepts connections until it is dropped. Each lasts until its ends close it.
pub(super) struct SlowLink {
    pub(super) address: SocketAddr,
    listener: TcpListener,
}

impl SlowLink {
    pub(super) fn start(target: SocketAddr, shape: LinkShape) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let link = Self {
            address: listener.local_addr()?,
            listener: listener.try_clone()?,
        };
        thread::spawn(move || {
            while let Ok((caller, _)) = listener.accept() {
                // If the target has not started yet, the caller sees a closed connection and retries.
                thread::spawn(move || relay_connection(&caller, target, shape));
            }
        });
        Ok(link)
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        // Makes the blocked `accept` fail.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

/// Returns the median time that a byte really takes through an idle link, in one direction.
pub(super) fn measure_transit_time(delay: Duration) -> Result<Duration> {
    let (mut sender, mut receiver) = connected_pair(LinkShape {
        delay,
        bytes_per_second: None,
    })?;
    let mut times = [Duration::ZERO; 51];
    for time in &mut times {
        let started = Instant::now();
        sender.write_all(&[0])?;
        receiver.read_exact(&mut [0])?;
        *time = started.elapsed();
        std::mem::swap(&mut sender, &mut receiver);
    }
    times.sort();
    Ok(times[times.len() / 2])
}

/// Returns the time that `bytes` really take through a link of this rate.
pub(crate) fn measure_slow_transfer(bytes: u64, bytes_per_second: u64) -> Result<Duration> {
    let shape = LinkShape {
        delay: Duration::ZERO,
        bytes_per_second: Some(bytes_per_second),
    };
    let (mut sender, mut receiver) = connected_pair(shape)?;
    let started = Instant::now();
    thread::spawn(move || io::copy(&mut io::repeat(b'x').take(bytes), &mut sender));
    let received = io::copy(&mut receiver, &mut io::sink())?;
    ensure!(
        received == bytes,
        "a slow link delivered {received} of {bytes} bytes"
    );
    Ok(started.elapsed())
}

fn connected_pair(shape: LinkShape) -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let link = SlowLink::start(listener.local_addr()?, shape)?;
    Ok((TcpStream::connect(link.address)?, listener.accept()?.0))
}

fn relay_connection(caller: &TcpStream, target: SocketAddr, shape: LinkShape) -> Result<()> {
    let target = &TcpStream::connect(target)?;
    let forward = |from, to| {
        // A broken connection is passed on as a closed one.
        let _ = copy_with_delay(from, to, shape);
        let _ = to.shutdown(Shutdown::Write);
    };
    thread::scope(|scope| {
        scope.spawn(|| forward(caller, target));
        forward(target, caller);
    });
    Ok(())
}

/// Keeps reading while earlier chunks wait, so that delays do not add up. The queue holds at most the bytes that
/// arrive during one delay, because a blocked write also stops the reads.
fn copy_with_delay(mut from: &TcpStream, mut to: &TcpStream, shape: LinkShape) -> Result<()> {
    to.set_nodelay(true)?;
    rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    let mut queue = VecDeque::<(Instant, Vec<u8>)>::new();
    let mut busy_until = Instant::now();
    loop {
        if let Some((due, chunk)) = queue.front()
            && !is_readable_before(from, *due)?
        {
            to.write_all(chunk)?;
            queue.pop_front();
            continue;
        }
        let length = from.read(&mut buffer)?;
        if length == 0 {
            break;
        }
        if let Some(rate) = shape.bytes_per_second {
            // Nothing is read meanwhile, so the sender's socket fills as it would on a real link.
            busy_until = busy_until.max(Instant::now() - CATCH_UP_MAX)
                + Duration::from_secs_f64(length as f64 / rate as f64);
            thread::sleep(busy_until.saturating_duration_since(Instant::now()));
        }
        queue.push_back((Instant::now() + shape.delay, buffer[..length].to_vec()));
    }
    for (due, chunk) in queue {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        to.write_all(&chunk)?;
    }
    Ok(())
}

/// Uses `poll`, because a socket's read timeout is rounded up to the kernel's tick.
fn is_readable_before(socket: &TcpStream, deadline: Instant) -> Result<bool> {
    let Some(remaining) = deadline.checked_duration_since(Instant::now()) else {
        return Ok(false);
    };
    let timeout = Timespec::try_from(remaining)?;
    let mut sockets = [PollFd::new(socket, PollFlags::IN)];
    Ok(retry_on_intr(|| poll(&mut sockets, Some(&timeout)))? > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_no_faster_than_its_rate() {
        let took = measure_slow_transfer(200_000, 2_000_000).unwrap();
        assert!(
            took >= Duration::from_millis(100) - CATCH_UP_MAX,
            "{took:?}"
        );
    }

    #[test]
    fn link_delays_both_directions_and_delivers_everything_before_closing() {
        let delay = Duration::from_millis(50);
        let (one, other) = connected_pair(LinkShape {
            delay,
            bytes_per_second: None,
        })
        .unwrap();
        let sent: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        for (mut from, mut to) in [(&one, &other), (&other, &one)] {
            let started = Instant::now();
            thread::scope(|scope| {
                scope.spawn(|| {
                    from.write_all(&sent).unwrap();
                    from.shutdown(Shutdown::Write).unwrap();
                });
                to.peek(&mut [0]).unwrap();
                let first_byte_after = started.elapsed();
                let mut received = Vec::new();
                to.read_to_end(&mut received).unwrap();
                assert!(first_byte_after >= delay);
                assert!(received == sent);
            });
        }
    }
}
