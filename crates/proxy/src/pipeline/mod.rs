//! The fast path for small unary calls that a member answers promptly.
//!
//! One task per endpoint writes whole batches of calls to one connection and completes their replies. A general HTTP/2
//! client needs a task, header maps and several locks per call, which cost more than the member spends on a put.
//!
//! A call that no pipeline can take goes to the [`Forwarder`]. So does one that a failed member cannot have executed.

mod connection;
pub(crate) mod fuzzing;
mod headers;
mod session;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{mpsc, watch};

use crate::forwarder::{Forwarder, UnaryCall};

pub(crate) use session::PIPELINED_REQUEST_BYTES_MAX;

/// The queue of an endpoint's connection, or `None` while it has none.
type PipelineQueue = Option<mpsc::Sender<Vec<UnaryCall>>>;

pub(crate) struct Pipelines {
    forwarder: Arc<Forwarder>,
    queues: watch::Receiver<Vec<watch::Receiver<PipelineQueue>>>,
    next_queue: AtomicUsize,
}

impl Pipelines {
    /// Connects to the cluster's endpoints in the background, and follows their changes.
    pub(crate) fn start(forwarder: Arc<Forwarder>, pings_when_idle: bool) -> Self {
        let (sender, queues) = watch::channel(Vec::new());
        let pipelines = Self {
            forwarder: Arc::clone(&forwarder),
            queues,
            next_queue: AtomicUsize::new(0),
        };
        let mut changes = forwarder.cluster.subscribe_to_endpoints();
        tokio::spawn(async move {
            loop {
                let config = forwarder.cluster.config();
                let endpoints = config.endpoints.iter().filter_map(|text| text.parse().ok());
                let queues = endpoints.map(|endpoint| {
                    let (sender, queue) = watch::channel(None);
                    let pipeline = connection::EndpointPipeline {
                        endpoint,
                        config: config.clone(),
                        pings_when_idle,
                        forwarder: Arc::clone(&forwarder),
                    };
                    tokio::spawn(pipeline.stay_connected(sender));
                    queue
                });
                sender.send_replace(queues.collect());
                if changes.changed().await.is_err() {
                    return;
                }
            }
        });
        pipelines
    }

    /// Gives the calls to the next connected endpoint that has capacity.
    pub(crate) fn submit(&self, calls: Vec<UnaryCall>) {
        let queues = self.queues.borrow();
        let first = self.next_queue.fetch_add(1, Ordering::Relaxed);
        for step in 0..queues.len() {
            if let Some(queue) = &*queues[first.wrapping_add(step) % queues.len()].borrow()
                && let Ok(slot) = queue.try_reserve()
            {
                return slot.send(calls);
            }
        }
        for call in calls {
            self.forwarder.forward_in_task(call);
        }
    }
}
