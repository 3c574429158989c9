//! Lets the next append announce a commit, when appends follow each other closely.
//!
//! After each commit the leader sends its followers an append without entries, a *commit notice*. With one write at a
//! time, that wakes every follower twice per write. The next append carries the commit index anyway, so during a
//! burst of appends the notice is held back for it.
//!
//! This delays watchers and serializable reads on the follower until that append, and by about [`APPEND_GAP_MAX`] at
//! the end of the burst. A follower that forwards requests waits for commits, so each of its requests ends the burst.

use std::time::Duration;

use kvorum_proto::raftpb::{Message, MessageType};
use tokio::time::Instant;

use super::wire::has_message_type;

/// A burst ends this long after its last append.
const APPEND_GAP_MAX: Duration = Duration::from_millis(2);

/// Appends before notices are held. A client that waits for each write to reach a follower is delayed once in this
/// many writes.
const BURST_APPENDS_MIN: u32 = 16;

/// The state of the current burst of appends to one follower.
#[derive(Debug, Default)]
pub(super) struct CommitNoticeHolder {
    appends: u32,
    ends_at: Option<Instant>,
    held: Option<Box<Message>>,
}

impl CommitNoticeHolder {
    /// Returns the message if it must be sent now.
    pub(super) fn hold_if_notice(&mut self, message: Box<Message>) -> Option<Box<Message>> {
        if !has_message_type(&message, MessageType::MsgApp) {
            return Some(message);
        }
        // Each append supersedes the held notice.
        self.held = None;
        if message.entries.is_empty() && self.deadline().is_some() {
            self.held = Some(message);
            return None;
        }
        Some(message)
    }

    /// Records that entries are being written to the stream. The caller must then watch [`Self::deadline`].
    pub(super) fn on_entries_sent(&mut self, now: Instant) {
        let continues = self.ends_at.is_some_and(|end| now <= end);
        // A held notice needs its deadline, so the burst goes on until it is superseded or released.
        if !continues && self.held.is_none() {
            self.appends = 0;
        }
        self.appends = self.appends.saturating_add(1);
        self.ends_at = Some(now + APPEND_GAP_MAX);
        assert!(
            self.held.is_none() || self.deadline().is_some(),
            "a held commit notice must have a deadline"
        );
    }

    /// When to call [`Self::end_burst`]; `None` while notices are not held.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.ends_at.filter(|_| self.appends >= BURST_APPENDS_MIN)
    }

    /// Returns the held notice, which must be sent now.
    pub(super) fn end_burst(&mut self) -> Option<Box<Message>> {
        std::mem::take(self).held
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::raftpb::Entry;

    use super::*;

    fn after_appends(count: u32, gap: Duration) -> CommitNoticeHolder {
        let (mut holder, start) = (CommitNoticeHolder::default(), Instant::now());
        (0..count).for_each(|number| holder.on_entries_sent(start + number * gap));
        holder
    }

    fn message(kind: MessageType, entries: usize) -> Box<Message> {
        Box::new(Message {
            r#type: Some(kind as i32),
            entries: vec![Entry::default(); entries],
            ..Message::default()
        })
    }

    #[test]
    fn notice_is_held_only_during_a_burst_of_appends() {
        for (count, gap, is_held) in [
            (BURST_APPENDS_MIN - 1, Duration::ZERO, false),
            (BURST_APPENDS_MIN, APPEND_GAP_MAX, true),
            (100, 2 * APPEND_GAP_MAX, false),
        ] {
            let mut holder = after_appends(count, gap);
            let notice = || message(MessageType::MsgApp, 0);
            assert_eq!(holder.hold_if_notice(notice()).is_none(), is_held);
            assert_eq!(holder.end_burst().is_some(), is_held);
            assert!(holder.hold_if_notice(notice()).is_some());
        }
    }

    #[test]
    fn only_an_append_replaces_a_held_notice() {
        for (kind, entries) in [(MessageType::MsgApp, 1), (MessageType::MsgHeartbeat, 0)] {
            let mut holder = after_appends(100, Duration::ZERO);
            holder.hold_if_notice(message(MessageType::MsgApp, 0));
            assert!(holder.hold_if_notice(message(kind, entries)).is_some());
            assert_eq!(holder.end_burst().is_none(), kind == MessageType::MsgApp);
        }
    }
}
