//! Decodes protobuf's varints from a slice, in few enough instructions to be inlined. prost's decoder is a call.

const BYTES_MAX: usize = 10;

/// Returns the varint at the start of `bytes`, and what follows it. `None` if it is cut short or exceeds 64 bits.
#[inline]
#[must_use]
pub fn split_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for (at, byte) in bytes.iter().take(BYTES_MAX).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            return (at < BYTES_MAX - 1 || *byte <= 1).then(|| (value, &bytes[at + 1..]));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::split_varint;

    #[test]
    fn any_bytes_decode_as_with_prost() {
        for length in 0..12 {
            for filler in [0x80, 0xd5, 0xff] {
                for last in 0..=u8::MAX {
                    let bytes = [&vec![filler; length][..], &[last, 7]].concat();
                    for mut rest in [&bytes[..], &bytes[..length]] {
                        let found = split_varint(rest);
                        let expected = prost::encoding::decode_varint(&mut rest).ok();
                        assert_eq!(found, expected.map(|it| (it, rest)), "{bytes:x?}");
                    }
                }
            }
        }
    }
}
