//! Serves followers whose next entries are only in the WAL; see `retention`, `wal_feed` and `pacing`.
//!
//! raft-rs takes those entries for temporarily unavailable, and sends nothing. Once they are read, they are lent to the
//! log for as long as it takes raft-rs to put them into messages.

use kvorum_proto::ids::{LogIndex, MemberId, Term};
use kvorum_storage::wal::WalRead;
use raft::eraftpb::{Message, MessageType};

use super::super::{ConsensusOutput, LogReadResult, LogReadTicket, convert};
use super::Consensus;

impl Consensus {
    /// The size of the replicated state, beyond which a snapshot is cheaper than the log.
    pub fn set_state_bytes(&mut self, bytes: u64) {
        self.state_bytes = bytes;
    }

    /// Notes that the WAL has no entry before `first`.
    pub fn set_wal_start(&mut self, first: LogIndex) {
        // Its files may have gone while their entries were still in memory, before a follower needed them.
        (self.node.mut_store()).release_archive(first.0.saturating_sub(1));
    }

    /// The WAL should keep all entries after this one.
    pub fn wal_needed_after(&self) -> Option<LogIndex> {
        self.node.store().held_after().map(LogIndex)
    }

    pub(super) fn update_wal_hold(&mut self) {
        let (log, bytes) = (self.node.store(), self.state_bytes);
        let needed =
            self.retention
                .needed_in_wal_after(self.now, log.archive(), bytes, &self.config);
        self.node.mut_store().hold_after(needed);
    }

    /// The followers whose next entry is in the archive, with that index and the last that they have.
    fn followers_in_archive(&self) -> Vec<(u64, u64, u64)> {
        let log = self.node.store();
        let archived = log.archive().floor() + 1..=log.trimmed_index();
        if archived.is_empty() || !self.is_leader() {
            return Vec::new();
        }
        let followers = self.node.raft.prs().iter().filter(|(id, progress)| {
            archived.contains(&progress.next_idx)
                && self.has_room_for(progress)
                && self.retention.is_present(self.now, **id, &self.config)
        });
        let mut found = Vec::from_iter(followers.map(|(id, it)| (*id, it.next_idx, it.matched)));
        // raft-rs lists the followers in hash order, and the outputs must be the same in every run of the simulator.
        found.sort_unstable();
        found
    }

    pub(super) fn read_wal_for_followers(&mut self) {
        for (id, next, matched) in self.followers_in_archive() {
            let Some(resume) = self.retention.feed(self.now, id).start_read(matched, next) else {
                continue;
            };
            let bytes_max = self.config.message_bytes_max;
            let terms = self.node.store().archive().terms_from(next, bytes_max);
            let read = WalRead {
                first: LogIndex(next),
                terms,
                bytes_max,
                resume,
            };
            let ticket = LogReadTicket {
                follower: MemberId(id),
                term: Term(self.node.raft.term),
                first: read.first,
            };
            self.outputs
                .push_back(ConsensusOutput::ReadLog(Box::new((ticket, read))));
        }
    }

    pub(super) fn on_log_read(&mut self, LogReadResult { ticket, batch }: LogReadResult) {
        let id = ticket.follower.0;
        // The read took time, and meanwhile this member may have lost its term, or the follower may have been removed.
        if !self.is_leader()
            || ticket.term.0 != self.node.raft.term
            || self.node.raft.prs().get(id).is_none()
        {
            return;
        }
        self.retention
            .feed(self.now, id)
            .on_read(batch.iter().flat_map(|it| it.bounds));
        let entries = batch.and_then(|batch| {
            // They go into messages as they are.
            convert::check_entry_order(ticket.first.0 - 1, 1, &batch.entries)
                .and_then(|()| {
                    let entries = batch.entries.into_iter().map(convert::entry_from_wire);
                    entries.collect::<Result<Vec<_>, _>>()
                })
                .map_err(|error| error.to_string())
        });
        match entries {
            Ok(entries) => self.send_archived(id, entries),
            // The entries were released during the read, because no follower is waiting for them any more.
            Err(_) if ticket.first.0 <= self.node.store().archive().floor() => {}
            Err(error) => {
                tracing::warn!(follower = %ticket.follower, error, "cannot read the entries that a follower lacks from the WAL; it will get a snapshot");
                // A follower whose next entry is no longer in the archive gets a snapshot from raft-rs.
                self.node.mut_store().release_archive(ticket.first.0);
            }
        }
    }

    /// Whether `message` has only entries that no quorum waits for, and that would pile up before apply.
    pub(super) fn is_append_too_far_ahead_of_apply(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        // An entry counts in the member's need only once it is applied, so near the limit no backlog may build up.
        let bytes_max = (self.shortage.memory_margin_bytes())
            .unwrap_or(u64::MAX)
            .min(self.config.unapplied_bytes_max);
        // Uncommitted entries may never be applied, and this very message may have to replace them.
        message.msg_type == MessageType::MsgAppend
            && self.node.store().unapplied_bytes() > bytes_max
            && log.committed == log.last_index()
            && message
                .entries
                .last()
                .is_some_and(|it| it.index <= message.commit)
    }
}
