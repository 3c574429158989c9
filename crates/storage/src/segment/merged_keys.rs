//! A k-way merge of key tables.

use std::cmp::Ordering;

use super::{Damage, KeyRow, Keys, Segment};

/// Reads the key tables of several segments in order of key, then revision.
///
/// Uses a loser tree, so each step costs one comparison per level.
#[derive(Debug)]
pub struct MergedKeys {
    players: Vec<Keys>,
    /// Each inner node's loser, from index 1. Index 0 is the overall winner.
    losers: Vec<usize>,
    begun: bool,
}

impl MergedKeys {
    /// Starts before the first row. `segments` may be empty.
    ///
    /// # Errors
    ///
    /// [`Damage`] when the first row of a table cannot be read.
    pub fn new<'a>(segments: impl IntoIterator<Item = &'a Segment>) -> Result<Self, Damage> {
        let mut cursors: Vec<Keys> = segments.into_iter().map(Segment::keys).collect();
        for cursor in &mut cursors {
            cursor.advance()?;
        }
        let count = cursors.len();
        let mut merged = MergedKeys {
            players: cursors,
            losers: vec![0; count],
            begun: false,
        };
        // Each node's winner. The leaf of cursor i is node `count + i`.
        let mut winners: Vec<usize> = (0..count).map(|node| node.saturating_sub(count)).collect();
        winners.extend(0..count);
        for node in (1..count).rev() {
            let (left, right) = (winners[2 * node], winners[2 * node + 1]);
            let (winner, loser) = merged.play(left, right);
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
    /// [`Damage`] if a row is malformed.
    pub fn advance(&mut self) -> Result<Option<KeyRow>, Damage> {
        let Some(&winner) = self.losers.first() else {
            return Ok(None);
        };
        if self.begun {
            self.players[winner].advance()?;
            self.replay(winner);
        }
        self.begun = true;
        Ok(self.players[self.losers[0]].row())
    }

    /// The current row's key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.losers
            .first()
            .map_or(&[], |winner| self.players[*winner].key())
    }

    /// The index of the segment that the current row came from.
    #[must_use]
    pub fn source(&self) -> usize {
        self.losers.first().copied().unwrap_or(0)
    }

    /// Repeats the comparisons from a cursor's leaf up to the root.
    fn replay(&mut self, cursor: usize) {
        let mut winner = cursor;
        let mut node = (self.players.len() + cursor) / 2;
        while node > 0 {
            let (better, worse) = self.play(winner, self.losers[node]);
            winner = better;
            self.losers[node] = worse;
            node /= 2;
        }
        self.losers[0] = winner;
    }

    /// Returns the smaller cursor first. An exhausted cursor sorts last.
    fn play(&self, a: usize, b: usize) -> (usize, usize) {
        let (left, right) = (&self.players[a], &self.players[b]);
        let order = match (left.row(), right.row()) {
            (Some(l), Some(r)) => left.key().cmp(right.key()).then(l.place.cmp(&r.place)),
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
