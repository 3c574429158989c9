//! Pings from the server to find dead clients.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep};

use super::TransportSettings;

/// Pings an idle client and reports it as dead if it does not respond in time.
///
/// The clock is read only when the timer fires, so a busy connection pays nothing; a client is found dead after at
/// most two intervals and the timeout.
pub(super) struct KeepalivePinger {
    /// `None` if keepalive is disabled.
    active: Option<KeepaliveTimer>,
}

struct KeepaliveTimer {
    timer: Pin<Box<Sleep>>,
    interval: Duration,
    timeout: Duration,
    /// Data has arrived since the keepalive timer was set.
    received_data: bool,
    /// A ping was sent and nothing has arrived since.
    ping_pending: bool,
    /// The task's waker is registered with the keepalive timer.
    armed: bool,
}

impl KeepalivePinger {
    pub(super) fn new(settings: &TransportSettings) -> Self {
        let (interval, timeout) = (settings.keepalive_interval, settings.keepalive_timeout);
        if interval.is_zero() || timeout.is_zero() {
            return Self { active: None };
        }
        let active = KeepaliveTimer {
            timer: Box::pin(tokio::time::sleep(interval)),
            interval,
            timeout,
            received_data: false,
            ping_pending: false,
            armed: false,
        };
        Self {
            active: Some(active),
        }
    }

    /// `Ready` means that the client is dead. `received_data` covers the time since the last call.
    pub(super) fn poll_ping_or_timeout(
        &mut self,
        cx: &mut Context<'_>,
        received_data: bool,
        mut send_ping: impl FnMut(),
    ) -> Poll<()> {
        let Some(active) = &mut self.active else {
            return Poll::Pending;
        };
        active.received_data |= received_data;
        if active.received_data && active.ping_pending {
            active.ping_pending = false;
            active.armed = false;
            active
                .timer
                .as_mut()
                .reset(Instant::now() + active.interval);
        }
        // Checking the timer is cheaper than registering the waker again.
        if active.armed && !active.timer.is_elapsed() {
            return Poll::Pending;
        }
        // Without `unconstrained`, an exhausted tokio budget would leave the waker unregistered for good.
        while Pin::new(&mut unconstrained(active.timer.as_mut()))
            .poll(cx)
            .is_ready()
        {
            if active.ping_pending {
                return Poll::Ready(());
            }
            let received_data = std::mem::take(&mut active.received_data);
            let pause = if received_data {
                active.interval
            } else {
                active.timeout
            };
            active.timer.as_mut().reset(Instant::now() + pause);
            if !received_data {
                send_ping();
                active.ping_pending = true;
            }
        }
        active.armed = true;
        Poll::Pending
    }
}
