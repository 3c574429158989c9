//! Sorts the rows of a segment by key.
//!
//! Comparing whole keys would cost two cache misses per comparison. Instead, the bytes after the common prefix are
//! sorted as a number, and only rows that tie are read again, for their next bytes.

use super::keys::common_prefix_len;

/// Key bytes per sorted number. Its last byte tells how many of them the key has.
const STEP_BYTES: usize = 7;

/// Returns the rows `0..count` in the order of their keys. Rows with equal keys keep their order.
pub(super) fn sort_by_key_bytes<'a>(
    count: usize,
    key_of: impl Fn(usize) -> &'a [u8],
) -> Vec<usize> {
    let mut rows: Vec<(u64, usize)> = (0..count).map(|row| (0, row)).collect();
    // Runs of rows, each with the number of key bytes that its rows are known to share.
    let mut unsorted = vec![(0..count, 0)];
    while let Some((run, known)) = unsorted.pop() {
        let mut start = run.start;
        let run = &mut rows[run];
        let tails = run.iter().map(|(_, row)| &key_of(*row)[known..]);
        let prefix = tails.reduce(|prefix, tail| &prefix[..common_prefix_len(prefix, tail)]);
        let shared = known + prefix.map_or(0, <[u8]>::len);
        for (number, row) in &mut *run {
            *number = sort_number(&key_of(*row)[shared..]);
        }
        run.sort_by_key(|(number, _)| *number);
        for tied in run.chunk_by(|a, b| a.0 == b.0) {
            let has_more_bytes = usize::from(tied[0].0 as u8) > STEP_BYTES;
            // Tied rows without further bytes have equal keys, and the stable sort has kept their
            // order.
            if tied.len() > 1 && has_more_bytes {
                unsorted.push((start..start + tied.len(), shared + STEP_BYTES));
            }
            start += tied.len();
        }
    }
    rows.into_iter().map(|(_, row)| row).collect()
}

fn sort_number(tail: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| *tail.get(at).unwrap_or(&0));
    let mut bytes: [u8; 8] = tail.first_chunk().copied().unwrap_or_else(padded);
    // The length sorts a key before a longer one that continues with zero bytes, which the padding
    // alone would make equal.
    bytes[STEP_BYTES] = tail.len().min(STEP_BYTES + 1) as u8;
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::sort_by_key_bytes;

    proptest! {
        /// Long runs of one byte give shared prefixes of every length; zeros look like padding.
        #[test]
        fn order_equals_a_stable_sort_of_whole_keys(
            keys in prop::collection::vec(prop::collection::vec(prop_oneof![9 => Just(0u8), 1 => 0..3u8], 0..30), 0..200)
        ) {
            let mut expected: Vec<usize> = (0..keys.len()).collect();
            expected.sort_by_key(|row| &keys[*row]);
            prop_assert_eq!(sort_by_key_bytes(keys.len(), |row| &keys[row]), expected);
        }
    }
}
