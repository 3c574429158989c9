//! Lets the producer of a response body run the connection on its own thread.
//!
//! Waking the connection's task from another thread takes a system call and a thread switch, which cost more than
//! sending a small chunk.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

use tokio::runtime::Handle;

/// The future that serves a connection; `None` once it has finished.
type ConnectionFuture = Option<Pin<Box<dyn Future<Output = ()> + Send>>>;

/// Sends a connection's pending output without waiting for its task.
#[derive(Clone, Debug)]
pub struct ConnectionFlusher {
    connection: Weak<Mutex<ConnectionFuture>>,
    runtime: Handle,
}

impl ConnectionFlusher {
    /// Polls the connection once instead of waking `task`, which is the waker that the body was last polled with.
    /// Never blocks. The connection may call its body and its handler, so the caller must hold none of their locks.
    pub fn flush(&self, task: &Waker) {
        let Some(connection) = self.connection.upgrade() else {
            return;
        };
        let _context = self.runtime.enter();
        let is_waiting = connection.try_lock().is_ok_and(|mut future| {
            poll_unless_finished(&mut future, &mut Context::from_waker(task)).is_pending()
        });
        if !is_waiting {
            task.wake_by_ref();
        }
    }
}

/// Runs the future that `serve` returns, sharing it with the flusher that `serve` receives.
pub(super) async fn run_with_flusher<F>(serve: impl FnOnce(ConnectionFlusher) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let connection = Arc::<Mutex<ConnectionFuture>>::new_cyclic(|connection| {
        Mutex::new(Some(Box::pin(serve(ConnectionFlusher {
            connection: Weak::clone(connection),
            runtime: Handle::current(),
        }))))
    });
    poll_fn(|cx| {
        // Ignore lock poisoning: a panic stops the member.
        let mut future = connection.lock().unwrap_or_else(PoisonError::into_inner);
        poll_unless_finished(&mut future, cx)
    })
    .await;
}

fn poll_unless_finished(connection: &mut ConnectionFuture, cx: &mut Context<'_>) -> Poll<()> {
    if let Some(future) = connection {
        std::task::ready!(future.as_mut().poll(cx));
    }
    *connection = None;
    Poll::Ready(())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::sync::mpsc::channel;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[tokio::test]
    async fn flush_wakes_the_task_only_if_the_connection_is_busy_or_has_finished() {
        let wakeups = Arc::<WakeCounter>::default();
        let waker = Waker::from(Arc::clone(&wakeups));
        let (sender, flushers) = channel();
        let mut polls = 0;
        let mut task = pin!(run_with_flusher(|flusher| poll_fn(move |cx| {
            polls += 1;
            match polls {
                1 => sender.send(flusher.clone()).expect("the test is running"),
                2 => {}
                3 => flusher.flush(cx.waker()),
                4 => return Poll::Ready(()),
                _ => panic!("the connection was polled after it finished"),
            }
            Poll::Pending
        })));
        let mut poll_task = || task.as_mut().poll(&mut Context::from_waker(&waker));
        assert!(poll_task().is_pending());
        let flusher = flushers.recv().expect("the first poll sends the flusher");
        for (state, expected) in [("waiting", 0), ("busy", 1), ("finished", 2)] {
            flusher.flush(&waker);
            assert_eq!(wakeups.0.load(Relaxed), expected, "{state}");
        }
        assert!(poll_task().is_ready());
    }
}
