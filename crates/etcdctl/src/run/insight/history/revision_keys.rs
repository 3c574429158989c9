//! Lists the keys that one revision has changed, with a member's history.
//!
//! A member names only the first such key of a range, and counts the others. So each key takes a request for the range
//! after it. The member visits that whole range to count, which would take quadratic time for a large delete. Such a
//! range is therefore halved until its parts have few changes.

use bytes::Bytes;
use kvorum_client::KeyRange;
use kvorum_proto::kvorumpb::Change;

/// A range with more changes than this is halved.
const PART_CHANGES_MAX: u64 = 64;

/// The changes of one revision in a range, in key order.
pub(super) struct RevisionKeys {
    /// What the revision has changed in each of the parts that are left, and the part's end. The last comes first.
    parts: Vec<(Change, Bytes)>,
    /// What is left of the current part.
    unasked: Option<KeyRange>,
}

impl RevisionKeys {
    /// `change` is the member's answer for `range`.
    pub(super) fn new(range: KeyRange, change: Change) -> Self {
        Self {
            parts: vec![(change, range.range_end)],
            unasked: None,
        }
    }

    /// Returns the next key's change, whose counts include all later keys. `ask` returns what the revision has changed
    /// in a range, if anything.
    pub(super) async fn next<E>(
        &mut self,
        ask: &impl AsyncFn(KeyRange) -> Result<Option<Change>, E>,
    ) -> Result<Option<Change>, E> {
        if let Some(range) = self.unasked.take() {
            let end = range.range_end.clone();
            self.parts.extend(ask(range).await?.map(|it| (it, end)));
        }
        let Some((mut change, mut end)) = self.parts.pop() else {
            return Ok(None);
        };
        let key = change.kv.as_ref().map_or(&[][..], |it| &it.key);
        let start = Bytes::from([key, &[0]].concat());
        while change.puts + change.deletes > PART_CHANGES_MAX
            && let Some(middle) = key_between(&start, &end)
        {
            if let Some(later) = ask(KeyRange::between(middle.clone(), end.clone())).await? {
                change.puts = change.puts.saturating_sub(later.puts);
                change.deletes = change.deletes.saturating_sub(later.deletes);
                self.parts.push((later, end));
            }
            end = middle;
        }
        if change.puts + change.deletes > 1 && start < end {
            self.unasked = Some(KeyRange::between(start, end));
        }
        for (later, _) in &self.parts {
            change.puts += later.puts;
            change.deletes += later.deletes;
        }
        Ok(Some(change))
    }
}

/// The mean of two keys as fractions in base 256, if it is strictly between them.
fn key_between(low: &[u8], high: &[u8]) -> Option<Bytes> {
    let digit = |key: &[u8], at: usize| u16::from(key.get(at).copied().unwrap_or(0));
    // A fixed length ends the halving, and half of each byte's weight goes to the next.
    let (mut middle, mut carry) = (vec![0; low.len() + 1], 0);
    for (at, byte) in middle.iter_mut().enumerate().rev() {
        let halves = digit(low, at) + digit(high, at);
        let from_before = at
            .checked_sub(1)
            .map_or(0, |at| (digit(low, at) + digit(high, at)) % 2);
        let sum = halves / 2 + 128 * from_before + carry;
        (*byte, carry) = (sum as u8, sum >> 8);
    }
    (low < &middle[..] && &middle[..] < high).then(|| middle.into())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use futures_util::FutureExt as _;
    use kvorum_proto::mvccpb::KeyValue;

    use super::*;

    /// Lists `keys`, and returns the number of keys that the member has visited for that.
    fn check(keys: &BTreeSet<Bytes>) -> u64 {
        let visited = Cell::new(0);
        let answer = |range: KeyRange| {
            let found = Vec::from_iter(keys.range(range.key..range.range_end));
            visited.update(|it| it + 1 + found.len() as u64);
            Some(Change {
                deletes: found.len() as u64,
                kv: Some(KeyValue {
                    key: Bytes::clone(found.first()?),
                    ..KeyValue::default()
                }),
                ..Change::default()
            })
        };
        let range = KeyRange::prefix("/pods/");
        let mut listing = RevisionKeys::new(range.clone(), answer(range).unwrap());
        let ask = async |range| Ok::<_, ()>(answer(range));
        let mut next = || listing.next(&ask).now_or_never().unwrap().unwrap();
        for (key, left) in keys.iter().zip((1..=keys.len() as u64).rev()) {
            let change = next().unwrap();
            assert_eq!((&change.kv.unwrap().key, change.deletes), (key, left));
        }
        assert_eq!(next(), None);
        visited.get()
    }

    #[test]
    fn each_key_is_listed_once_with_the_number_of_those_left() {
        for seed in 0..30 {
            let mut random = fastrand::Rng::with_seed(seed);
            let key = |_| {
                let name = (0..random.usize(..8)).map(|_| [0, 1, b'a', 0xff][random.usize(..4)]);
                Bytes::from_iter(b"/pods/".iter().copied().chain(name))
            };
            check(&BTreeSet::from_iter((0..400).map(key)));
        }
    }

    #[test]
    fn member_visits_each_key_a_bounded_number_of_times() {
        let key = |number| Bytes::from(format!("/pods/shop/web-{number:06}"));
        let visited = check(&BTreeSet::from_iter((0..5000).map(key)));
        assert!(visited < 5000 * PART_CHANGES_MAX, "{visited}");
    }
}
