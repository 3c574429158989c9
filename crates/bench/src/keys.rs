//! The keys and values that all benchmark loads use.

use serde::{Deserialize, Serialize};

/// Prefix of all benchmark keys.
pub(crate) const PREFIX: &str = "/bench/";

/// Number of digits in a key, after the prefix.
pub(crate) const DIGITS: usize = 12;

/// Length of a key without padding.
pub(crate) const KEY_BYTES_MIN: usize = PREFIX.len() + DIGITS;

/// The keys that a load uses, with their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeySpace {
    /// Number of keys, which are numbered from 0.
    pub(crate) count: u64,
    /// Bytes per key, at least [`KEY_BYTES_MIN`].
    pub(crate) key_bytes: usize,
    /// Bytes per value.
    pub(crate) value_bytes: usize,
}

impl KeySpace {
    pub(crate) const fn with_short_keys(count: u64, value_bytes: usize) -> Self {
        Self {
            count,
            key_bytes: KEY_BYTES_MIN,
            value_bytes,
        }
    }

    pub(crate) fn key(self, number: u64) -> Vec<u8> {
        let padding = self.key_bytes.saturating_sub(KEY_BYTES_MIN);
        let padding = "k".repeat(padding);
        format!("{PREFIX}{padding}{number:0DIGITS$}").into_bytes()
    }

    /// The value that is written under every benchmark key.
    pub(crate) fn value(self) -> Vec<u8> {
        random_value(self.value_bytes)
    }

    pub(crate) fn describe(self) -> String {
        format!(
            "{} keys of {} B with {} B values",
            self.count, self.key_bytes, self.value_bytes
        )
    }
}

/// The exclusive end of the range that holds all benchmark keys.
pub(crate) fn range_end() -> Vec<u8> {
    let mut end = PREFIX.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// Benchmark values are printable and random, so that they compress poorly.
fn random_value(bytes: usize) -> Vec<u8> {
    let mut rng = XorshiftRng::new(1);
    (0..bytes)
        .map(|_| b' ' + rng.next_below(94) as u8)
        .collect()
}

/// An encoded message whose key number can be patched in place.
pub(crate) struct MessageTemplate {
    bytes: Vec<u8>,
    digits_at: Vec<usize>,
}

impl MessageTemplate {
    /// `bytes` must contain key 0 wherever the key is to be patched.
    pub(crate) fn new(bytes: Vec<u8>, keys: KeySpace) -> Self {
        let key = keys.key(0);
        let found = bytes.windows(key.len()).enumerate();
        let digits_at = found
            .filter(|(_, window)| *window == key)
            .map(|(index, _)| index + key.len() - DIGITS)
            .collect();
        Self { bytes, digits_at }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Overwrites the last `count` bytes with random text of 64 different characters, like base64.
    pub(crate) fn randomize_end(&mut self, count: usize, rng: &mut XorshiftRng) {
        let start = self.bytes.len() - count;
        for chunk in self.bytes[start..].as_chunks_mut().0 {
            *chunk = rng
                .next_below(u64::MAX)
                .to_le_bytes()
                .map(|byte| b'0' + byte % 64);
        }
    }

    pub(crate) fn with_key_number(&mut self, number: u64) -> &[u8] {
        for start in &self.digits_at {
            let mut rest = number;
            for digit in self.bytes[*start..*start + DIGITS].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
        }
        &self.bytes
    }
}

pub(crate) struct XorshiftRng(u64);

impl XorshiftRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// A random number below `end`, which must not be 0.
    pub(crate) fn next_below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        ((u128::from(self.0) * u128::from(end)) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::{KeySpace, MessageTemplate, XorshiftRng};

    fn assert_patched_key(key_bytes: usize, number: u64, expected: &str) {
        let keys = KeySpace {
            key_bytes,
            ..KeySpace::with_short_keys(1, 1)
        };
        let mut message = keys.key(0);
        message.push(b'|');
        message.extend_from_slice(&keys.key(0));
        let mut template = MessageTemplate::new(message, keys);
        let text = String::from_utf8(template.with_key_number(number).to_vec()).unwrap();
        assert_eq!(text, format!("{expected}|{expected}"));
        assert_eq!(keys.key(number), expected.as_bytes());
    }

    #[test]
    fn request_template_patches_every_occurrence_of_key() {
        assert_patched_key(0, 47, "/bench/000000000047");
        assert_patched_key(19, 5, "/bench/000000000005");
        assert_patched_key(24, 123_456, "/bench/kkkkk000000123456");
    }

    #[test]
    fn rng_covers_its_whole_range() {
        let mut rng = XorshiftRng::new(7);
        let mut seen = [0; 10];
        for _ in 0..1000 {
            seen[rng.next_below(10) as usize] += 1;
        }
        assert!(seen.iter().all(|count| *count > 50), "{seen:?}");
    }
}
