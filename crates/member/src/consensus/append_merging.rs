//! Merges the appends of one `Ready`, so that a follower gets new entries and the new commit index in one message.
//!
//! `batch_append` of raft-rs is meant for this, but adds entries to an empty append whose index they do not follow. etcd
//! does not check that, and acknowledges entries that it lacks.

use raft::eraftpb::{Message, MessageType};

/// Merges each append into the previous one to the same follower, if it continues that and both fit in `bytes_max`.
pub(super) fn merge_appends(messages: &mut Vec<Message>, bytes_max: u64) {
    let is_append = |message: &Message| message.msg_type == MessageType::MsgAppend;
    let mut kept = 0;
    for position in 0..messages.len() {
        let (earlier, rest) = messages.split_at_mut(position);
        let (mut earlier, next) = (earlier[..kept].iter_mut(), &mut rest[0]);
        if is_append(next)
            && let Some(previous) = earlier.rfind(|it| it.to == next.to && is_append(it))
            && is_continued_by(previous, next)
            && fit_together(previous, next, bytes_max)
        {
            previous.commit = next.commit;
            if previous.entries.is_empty() {
                previous.entries = next.take_entries();
            } else {
                previous.entries.extend(next.take_entries());
            }
        } else {
            messages.swap(kept, position);
            kept += 1;
        }
    }
    messages.truncate(kept);
}

/// A leader never replaces its own entries, so within a term the indexes decide.
fn is_continued_by(previous: &Message, next: &Message) -> bool {
    previous.term == next.term && previous.index + previous.entries.len() as u64 == next.index
}

/// Without a limit, both sides would need a buffer for the whole window, and the link would be idle while the follower
/// writes it.
fn fit_together(previous: &Message, next: &Message, bytes_max: u64) -> bool {
    let entries = previous.entries.iter().chain(&next.entries);
    let bytes = entries.map(|it| (it.data.len() + it.context.len()) as u64);
    // Merging with an empty append makes no message larger, so it is allowed even beyond the limit.
    previous.entries.is_empty() || next.entries.is_empty() || bytes.sum::<u64>() <= bytes_max
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    /// The follower, term, preceding index, number of entries and commit index of an append.
    type Append = (u64, u64, u64, u64, u64);

    /// An entry has one byte, and a message may have four.
    fn merge(appends: &[Append]) -> Vec<Append> {
        let entry = |index| Entry {
            index,
            data: vec![0].into(),
            ..Entry::default()
        };
        let message = |&(to, term, index, count, commit): &Append| Message {
            msg_type: MessageType::MsgAppend,
            to,
            term,
            index,
            entries: (index + 1..=index + count).map(entry).collect(),
            commit,
            ..Message::default()
        };
        let mut messages = appends.iter().map(message).collect();
        merge_appends(&mut messages, 4);
        let summary = |it: Message| {
            let append = (it.to, it.term, it.index, it.entries.len() as u64, it.commit);
            assert_eq!(it, message(&append));
            append
        };
        messages.into_iter().map(summary).collect()
    }

    #[test]
    fn consecutive_appends_to_a_follower_become_one() {
        let appends = [
            (2, 1, 5, 0, 4),
            (3, 1, 3, 9, 4),
            (2, 1, 5, 2, 4),
            (2, 1, 7, 2, 4),
            (3, 1, 12, 0, 5),
            (2, 1, 9, 0, 5),
        ];
        assert_eq!(merge(&appends), [(2, 1, 5, 4, 5), (3, 1, 3, 9, 5)]);
    }

    #[test]
    fn other_appends_stay_apart() {
        for appends in [
            [(2, 1, 5, 0, 4), (2, 1, 3, 2, 4)],
            [(2, 1, 5, 0, 4), (2, 1, 6, 2, 4)],
            [(2, 1, 5, 2, 4), (2, 1, 5, 2, 4)],
            [(2, 1, 5, 0, 4), (2, 2, 5, 2, 4)],
            [(2, 1, 5, 3, 4), (2, 1, 8, 2, 4)],
        ] {
            assert_eq!(merge(&appends), appends);
        }
    }
}
