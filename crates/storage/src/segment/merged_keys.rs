//! A k-way merge of key tables.

use std::cmp::Ordering;

use super::{KeyTableCursor, KeyTableRow, Segment, SegmentDamage};

/// Reads the key tables of several segments in order of key, then revision.
///
/// Uses a loser tree, so each step costs one comparison per level.
#[derive(Debug)]
pub struct MergedKeyTables {
    cursors: Vec<KeyTableCursor>,
    /// The loser tree of the k-way merge: each inner node's losing cursor, from index 1. Index 0 is the
    /// overall winner.
    losers: Vec<usize>,
    started: bool,
}

impl MergedKeyTables {
    /// Creates a merged cursor, positioned before the first key table row. `segments` may be empty.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] when the first row of a table cannot be read.
    pub fn new<'a>(segments: impl IntoIterator<Item = &'a Segment>) -> Result<Self, SegmentDamage> {
        let mut cursors: Vec<KeyTableCursor> =
            segments.into_iter().map(Segment::key_table).collect();
        for cursor in &mut cursors {
            cursor.advance()?;
        }
        let count = cursors.len();
        let mut merged = MergedKeyTables {
            cursors,
            losers: vec![0; count],
            started: false,
        };
        // The winning cursor at each node of the loser tree. The leaf of cursor i is node `count + i`.
        let mut winners: Vec<usize> = (0..count).map(|node| node.saturating_sub(count)).collect();
        winners.extend(0..count);
        for node in (1..count).rev() {
            let (left, right) = (winners[2 * node], winners[2 * node + 1]);
            let (winner, loser) = merged.winner_and_loser(left, right);
            winners[node] = winner;
            merged.losers[node] = loser;
        }
        if count > 0 {
            merged.losers[0] = winners[1];
        }
        Ok(merged)
    }

    /// Returns the next row, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a row is malformed.
    pub fn advance(&mut self) -> Result<Option<KeyTableRow>, SegmentDamage> {
        let Some(&winner) = self.losers.first() else {
            return Ok(None);
        };
        // `new` has already moved each cursor to its first row, so the first call must not move one
        // again.
        if self.started {
            self.cursors[winner].advance()?;
            self.update_loser_tree(winner);
        }
        self.started = true;
        Ok(self.cursors[self.losers[0]].row())
    }

    /// The current row's key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.losers
            .first()
            .map_or(&[], |winner| self.cursors[*winner].key())
    }

    /// The index of the segment that the current row came from.
    #[must_use]
    pub fn segment_index(&self) -> usize {
        self.losers.first().copied().unwrap_or(0)
    }

    /// Updates the loser tree by repeating the comparisons from a cursor's leaf up to the root.
    fn update_loser_tree(&mut self, cursor: usize) {
        let mut winner = cursor;
        let mut node = (self.cursors.len() + cursor) / 2;
        while node > 0 {
            let (better, worse) = self.winner_and_loser(winner, self.losers[node]);
            winner = better;
            self.losers[node] = worse;
            node /= 2;
        }
        self.losers[0] = winner;
    }

    /// Returns the smaller cursor first. An exhausted cursor sorts last.
    fn winner_and_loser(&self, a: usize, b: usize) -> (usize, usize) {
        let (left, right) = (&self.cursors[a], &self.cursors[b]);
        let order = match (left.row(), right.row()) {
            (Some(l), Some(r)) => left
                .key()
                .cmp(right.key())
                .then(l.revision.cmp(&r.revision)),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        if order == Ordering::Greater {
            (b, a)
        } else {
            (a, b)
        }
    }
}
