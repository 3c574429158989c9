//! Tracks WAL appends that are not durable yet.
//!
//! Each one holds back the number of the `Ready` to report as persisted, and the messages that acknowledge it
//! to peers.

use std::collections::VecDeque;

use kvorum_proto::raftpb;
use kvorum_storage::wal::Ticket;

/// The appends that are not durable yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct Gates {
    last: Ticket,
    open: VecDeque<Gate>,
}

#[derive(Debug)]
struct Gate {
    ticket: Ticket,
    /// The number of this append's `Ready`, or of the last later one that needed no sync.
    batch: u64,
    messages: Vec<raftpb::Message>,
}

impl Gates {
    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.last = Ticket(self.last.0 + 1);
        self.last
    }

    pub(super) fn last_ticket(&self) -> Ticket {
        self.last
    }

    pub(super) fn open(&mut self, ticket: Ticket, ready_number: u64) {
        assert!(
            self.open.back().is_none_or(|append| append.ticket < ticket),
            "WAL tickets are out of order"
        );
        self.open.push_back(Gate {
            ticket,
            batch: ready_number,
            messages: Vec::new(),
        });
    }

    /// Makes a `Ready` and its messages wait for the newest pending append. Returns the messages if none is
    /// pending.
    pub(super) fn follow(
        &mut self,
        ready_number: u64,
        messages: Vec<raftpb::Message>,
    ) -> Option<Vec<raftpb::Message>> {
        let Some(append) = self.open.back_mut() else {
            return Some(messages);
        };
        append.batch = ready_number;
        append.messages.extend(messages);
        None
    }

    /// Removes the appends up to `ticket`. Returns the last persisted `Ready` and the messages to send.
    pub(super) fn close(&mut self, ticket: Ticket) -> Option<(u64, Vec<raftpb::Message>)> {
        let mut persisted: Option<(u64, Vec<raftpb::Message>)> = None;
        while self.open.front().is_some_and(|append| append.ticket <= ticket) {
            let append = self.open.pop_front()?;
            let (ready_number, messages) = persisted.get_or_insert_default();
            *ready_number = append.batch;
            messages.extend(append.messages);
        }
        persisted
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether tickets increase and none exceeds the last one issued.
    pub(super) fn ascend(&self) -> bool {
        let tickets = || self.open.iter().map(|append| append.ticket);
        tickets()
            .zip(tickets().skip(1))
            .all(|(older, newer)| older < newer)
            && self.open.back().is_none_or(|append| append.ticket <= self.last)
    }
}
