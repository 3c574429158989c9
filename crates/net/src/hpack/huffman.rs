//! The Huffman code of strings. Source: RFC 7541, appendix B.

/// Bits of the shortest and of the longest Huffman code.
const CODE_BITS_MIN: usize = 5;
const CODE_BITS_MAX: usize = 30;

/// Huffman code length of each byte value. The code is canonical, so the lengths define it fully. The last
/// code is EOS, which is invalid inside a string.
#[rustfmt::skip]
const CODE_BITS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

static CODE: HuffmanTable = HuffmanTable::new();

struct HuffmanTable {
    /// All byte values, sorted by their Huffman codes.
    bytes: [u8; 256],
    /// For each Huffman code length: its first code, and the index of that code's symbol in `bytes`.
    first: [(u32, usize); CODE_BITS_MAX + 1],
    /// For each Huffman code length: the exclusive upper bound of its codes, left-aligned to 32 bits.
    end: [u64; CODE_BITS_MAX + 1],
}

impl HuffmanTable {
    const fn new() -> Self {
        let mut code = Self {
            bytes: [0; 256],
            first: [(0, 0); CODE_BITS_MAX + 1],
            end: [0; CODE_BITS_MAX + 1],
        };
        let mut index = 0;
        let mut next = 0;
        let mut bits = 1;
        while bits <= CODE_BITS_MAX {
            code.first[bits] = (next, index);
            let mut byte = 0;
            while byte < 256 {
                if CODE_BITS[byte] as usize == bits {
                    code.bytes[index] = byte as u8;
                    index += 1;
                    next += 1;
                }
                byte += 1;
            }
            code.end[bits] = (next as u64) << (32 - bits);
            next <<= 1;
            bits += 1;
        }
        assert!(index == 256, "every byte must have a Huffman code");
        code
    }
}

/// Decodes a Huffman-coded string. Returns `None` if the encoding is invalid.
pub(super) fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(coded.len() * 8 / CODE_BITS_MIN);
    let mut rest = coded.iter();
    // The low `bits` bits of `pending` are Huffman-coded input that is not decoded yet.
    let (mut pending, mut bits) = (0_u64, 0_usize);
    loop {
        while bits <= 32 {
            let Some(byte) = rest.next() else { break };
            pending = pending << 8 | u64::from(*byte);
            bits += 8;
        }
        // The next 32 bits of Huffman-coded input, padded with ones past its end.
        let window = if bits >= 32 {
            pending >> (bits - 32)
        } else {
            pending << (32 - bits) | ((1 << (32 - bits)) - 1)
        } & u64::from(u32::MAX);
        let length = (CODE_BITS_MIN..=CODE_BITS_MAX).find(|length| window < CODE.end[*length]);
        match length {
            Some(length) if length <= bits => {
                let (first, index) = CODE.first[length];
                let code = (window >> (32 - length)) as u32;
                decoded.push(CODE.bytes[index + (code - first) as usize]);
                bits -= length;
                pending &= (1 << bits) - 1;
            }
            // No complete Huffman code is left, so the remaining bits must be padding: at most seven, all
            // set.
            _ => return (bits < 8 && pending + 1 == 1 << bits).then_some(decoded),
        }
    }
}

pub(super) fn encode(text: &[u8]) -> Vec<u8> {
    let mut coded = Vec::new();
    let (mut pending, mut bits) = (0_u64, 0);
    for byte in text {
        let length = usize::from(CODE_BITS[usize::from(*byte)]);
        let (first, index) = CODE.first[length];
        let offset = CODE.bytes[index..].iter().position(|other| other == byte);
        let code = first + offset.expect("every byte must have a Huffman code") as u32;
        pending = pending << length | u64::from(code);
        bits += length;
        while bits >= 8 {
            bits -= 8;
            coded.push((pending >> bits) as u8);
            pending &= (1 << bits) - 1;
        }
    }
    if bits > 0 {
        let padding = 8 - bits;
        coded.push((pending << padding) as u8 | ((1 << padding) - 1) as u8);
    }
    coded
}

#[cfg(test)]
mod tests {
    use super::{decode, encode};

    #[test]
    fn matches_rfc_7541_huffman_examples() {
        // Source: RFC 7541, appendix C.
        let cases: &[(&str, &[u8])] = &[
            (
                "www.example.com",
                &[
                    0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff,
                ],
            ),
            ("no-cache", &[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf]),
            ("", &[]),
        ];
        for (text, coded) in cases {
            assert_eq!(encode(text.as_bytes()), *coded);
            assert_eq!(decode(coded).as_deref(), Some(text.as_bytes()));
        }
    }

    #[test]
    fn every_byte_value_round_trips_through_huffman_coding() {
        let all: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(decode(&encode(&all)), Some(all));
        for byte in 0..=u8::MAX {
            for count in 1..12 {
                let text = vec![byte; count];
                assert_eq!(decode(&encode(&text)), Some(text));
            }
        }
    }

    #[test]
    fn invalid_huffman_padding_is_rejected() {
        // Invalid Huffman input: a whole byte of padding, padding that is not all ones, and the EOS code.
        for coded in [&[0x1f, 0xff][..], &[0x18], &[0xff, 0xff, 0xff, 0xff]] {
            assert_eq!(decode(coded), None, "{coded:x?}");
        }
    }
}
