//! Replies that a service produces in the same turn that read their requests.
//!
//! They bypass the connection's completion queue. That saves a lock per reply, and their memory belongs to the
//! thread, so it stays in one core's cache when the connection moves to another worker.

use std::sync::Arc;

use super::completion::CompletionQueue;
use super::{ReplyBody, Status};

/// The inline replies of one turn.
#[derive(Default)]
pub(super) struct InlineReplies {
    /// Identifies the connection that will send them. `None` in turns that do not read requests.
    connection: Option<Arc<CompletionQueue>>,
    replies: Vec<(u32, Result<ReplyBody, Status>)>,
    bytes: usize,
}

impl InlineReplies {
    /// Accepts replies to the calls of `connection` until [`InlineReplies::finish`].
    pub(super) fn start(&mut self, connection: &Arc<CompletionQueue>) {
        self.connection = Some(Arc::clone(connection));
    }

    pub(super) fn accepts_replies_for(&self, connection: &Arc<CompletionQueue>) -> bool {
        let current = self.connection.as_ref();
        current.is_some_and(|current| Arc::ptr_eq(current, connection))
    }

    pub(super) fn push(&mut self, stream: u32, result: Result<ReplyBody, Status>) {
        self.bytes += result.as_ref().map_or(0, ReplyBody::wire_len);
        self.replies.push((stream, result));
    }

    /// Total size of the replies so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Stops accepting replies and returns them, each with its HTTP/2 stream ID.
    pub(super) fn finish(
        &mut self,
    ) -> impl ExactSizeIterator<Item = (u32, Result<ReplyBody, Status>)> {
        (self.connection, self.bytes) = (None, 0);
        self.replies.drain(..)
    }
}
