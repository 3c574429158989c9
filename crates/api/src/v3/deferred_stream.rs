//! A stream that starts once this member has caught up with the log, because its token is newer than the applied state.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvorum_transport::{Call, Credit, RequestStream, StreamSink, Turn};

use super::{Api, status};

/// Holds back the requests of a stream until its service has opened it.
#[derive(Clone)]
pub(super) struct DeferredStream(Arc<Mutex<Stage>>);

enum Stage {
    Waiting {
        /// Bounded by the transport, because their credits are held.
        requests: Vec<(Bytes, Credit)>,
        is_finished: bool,
    },
    Open(Box<dyn RequestStream>),
    Closed,
}

impl DeferredStream {
    pub(super) fn start(api: &Arc<Api>, call: Call, replies: StreamSink) -> Self {
        let stream = Self(Arc::new(Mutex::new(Stage::Waiting {
            requests: Vec::new(),
            is_finished: false,
        })));
        let (task, waiting) = (Arc::clone(api), stream.clone());
        api.runtime.spawn(async move {
            match task.member.confirm_read().await {
                Ok(()) => task
                    .member
                    .in_turn(|turn| waiting.open(&task, turn, call, replies)),
                Err(error) => replies.finish(Err(status(error))),
            }
        });
        stream
    }

    fn open(&self, api: &Arc<Api>, turn: &mut Turn, call: Call, replies: StreamSink) {
        let mut stage = self.lock();
        let Stage::Waiting {
            requests,
            is_finished,
        } = &mut *stage
        else {
            return;
        };
        let mut stream = api.open_stream(call, replies);
        for (message, credit) in requests.drain(..) {
            stream.message(turn, message, credit);
        }
        if *is_finished {
            stream.finished(turn);
        }
        *stage = Stage::Open(stream);
    }

    fn lock(&self) -> MutexGuard<'_, Stage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RequestStream for DeferredStream {
    fn message(&mut self, turn: &mut Turn, message: Bytes, credit: Credit) {
        match &mut *self.lock() {
            Stage::Waiting { requests, .. } => requests.push((message, credit)),
            Stage::Open(stream) => stream.message(turn, message, credit),
            Stage::Closed => {}
        }
    }

    fn finished(&mut self, turn: &mut Turn) {
        match &mut *self.lock() {
            Stage::Waiting { is_finished, .. } => *is_finished = true,
            Stage::Open(stream) => stream.finished(turn),
            Stage::Closed => {}
        }
    }

    fn room(&mut self) {
        if let Stage::Open(stream) = &mut *self.lock() {
            stream.room();
        }
    }

    fn closed(&mut self) {
        if let Stage::Open(mut stream) = std::mem::replace(&mut *self.lock(), Stage::Closed) {
            stream.closed();
        }
    }
}
