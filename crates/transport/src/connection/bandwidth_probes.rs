//! Answers the bandwidth probes of Go clients late while their replies are small.
//!
//! To size its flow control window, grpc-go sends a ping whenever it receives data and has no such ping outstanding.
//! With a prompt answer, each small reply costs both sides a second round trip. The client uses the answer for nothing
//! else, and a connection that sends less than half a window meanwhile needs no larger one.

use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::time::Sleep;

/// The longest delay of an answer.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The output after which a probe is answered: half of the window that clients start with.
const OUTPUT_BYTES_MAX: usize = 32 * 1024;

/// Decides when the probes of one connection are answered.
#[derive(Default)]
pub(super) struct ProbeDelay {
    answered_at: Option<Instant>,
    /// Output since the last answer.
    written_bytes: usize,
    is_waiting: bool,
    /// Outlives an early answer, so that a busy connection sets one timer per [`DELAY_MAX`].
    timer: Option<Pin<Box<Sleep>>>,
}

impl ProbeDelay {
    /// Returns whether to answer a probe at once.
    pub(super) fn on_probe(&mut self, now: Instant) -> bool {
        // On a quiet connection, the timer would only add a wake-up.
        let is_busy = self.answered_at.is_some_and(|at| now < at + DELAY_MAX);
        if is_busy && !self.is_waiting && self.written_bytes < OUTPUT_BYTES_MAX {
            self.is_waiting = true;
            self.timer
                .get_or_insert_with(|| Box::pin(tokio::time::sleep(DELAY_MAX)));
            return false;
        }
        (self.answered_at, self.written_bytes) = (Some(now), 0);
        true
    }

    pub(super) fn on_written(&mut self, bytes: usize) {
        self.written_bytes = self.written_bytes.saturating_add(bytes);
    }

    /// Returns whether to answer the waiting probe after the `unwritten_bytes` in the outbox.
    pub(super) fn take_due_answer(&mut self, cx: &mut Context<'_>, unwritten_bytes: usize) -> bool {
        if !self.is_waiting {
            return false;
        }
        let elapsed = self.timer.take_if(|it| it.as_mut().poll(cx).is_ready());
        if elapsed.is_none() && self.written_bytes + unwritten_bytes < OUTPUT_BYTES_MAX {
            return false;
        }
        (self.answered_at, self.written_bytes) = (Some(Instant::now()), 0);
        self.is_waiting = false;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::{Poll, Waker};

    use super::*;

    fn with_waiting_probe() -> ProbeDelay {
        let (mut probes, now) = (ProbeDelay::default(), Instant::now());
        assert!(probes.on_probe(now));
        assert!(!probes.on_probe(now));
        probes
    }

    #[tokio::test]
    async fn only_frequent_probes_after_little_output_wait() {
        for (gap, bytes, is_answered) in [
            (DELAY_MAX / 2, OUTPUT_BYTES_MAX - 1, false),
            (DELAY_MAX / 2, OUTPUT_BYTES_MAX, true),
            (DELAY_MAX, 0, true),
        ] {
            let (mut probes, now) = (ProbeDelay::default(), Instant::now());
            assert!(probes.on_probe(now));
            probes.on_written(bytes);
            assert_eq!(probes.on_probe(now + gap), is_answered, "{gap:?}, {bytes}");
        }
        assert!(with_waiting_probe().on_probe(Instant::now()));
    }

    #[tokio::test]
    async fn waiting_probe_is_answered_once_after_much_output() {
        let (mut probes, cx) = (
            with_waiting_probe(),
            &mut Context::from_waker(Waker::noop()),
        );
        probes.on_written(OUTPUT_BYTES_MAX - 2);
        let answers = [1, 2, OUTPUT_BYTES_MAX].map(|bytes| probes.take_due_answer(cx, bytes));
        assert_eq!(answers, [false, true, false]);
    }

    #[tokio::test]
    async fn waiting_probe_is_answered_without_output() {
        let mut probes = with_waiting_probe();
        let answer = poll_fn(|cx| match probes.take_due_answer(cx, 0) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        });
        tokio::time::timeout(60 * DELAY_MAX, answer).await.unwrap();
    }
}
