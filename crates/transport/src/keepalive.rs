//! Pings from the server to find dead clients.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep};

use super::Settings;

/// Pings an idle client and reports it as dead if it does not respond in time.
///
/// The clock is read only when the timer fires, so a busy connection pays nothing; a client is found dead after at
/// most two intervals and the timeout.
pub(super) struct Keepalive {
    /// `None` if keepalive is disabled.
    active: Option<Active>,
}

struct Active {
    timer: Pin<Box<Sleep>>,
    interval: Duration,
    timeout: Duration,
    /// Data has arrived since the timer was set.
    heard: bool,
    /// A ping was sent and nothing has arrived since.
    waits: bool,
    /// The task's waker is registered with the timer.
    armed: bool,
}

impl Keepalive {
    pub(super) fn new(settings: &Settings) -> Self {
        let (interval, timeout) = (settings.keepalive_interval, settings.keepalive_timeout);
        if interval.is_zero() || timeout.is_zero() {
            return Self { active: None };
        }
        let active = Active {
            timer: Box::pin(tokio::time::sleep(interval)),
            interval,
            timeout,
            heard: false,
            waits: false,
            armed: false,
        };
        Self {
            active: Some(active),
        }
    }

    /// `Ready` means that the client is dead. `received_data` covers the time since the last call.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        received_data: bool,
        mut send_ping: impl FnMut(),
    ) -> Poll<()> {
        let Some(active) = &mut self.active else {
            return Poll::Pending;
        };
        active.heard |= received_data;
        if active.heard && active.waits {
            active.waits = false;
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
            if active.waits {
                return Poll::Ready(());
            }
            let received_data = std::mem::take(&mut active.heard);
            let pause = if received_data {
                active.interval
            } else {
                active.timeout
            };
            active.timer.as_mut().reset(Instant::now() + pause);
            if !received_data {
                send_ping();
                active.waits = true;
            }
        }
        active.armed = true;
        Poll::Pending
    }
}
