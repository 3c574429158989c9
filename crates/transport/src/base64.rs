//! Base64 of `-bin` metadata: the standard alphabet, with or without padding.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, PAD};
use base64::{Engine as _, alphabet};

// Go ignores the unused bits of the last digit.
static PADDED: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true),
);
static UNPADDED: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    NO_PAD.with_decode_allow_trailing_bits(true),
);

/// Decodes base64. Text whose length is a multiple of four may be padded.
///
/// # Errors
/// The position of the first invalid byte, as etcd reports it.
/// Source: grpc-go v1.82.1 `internal/transport/http_util.go`, `decodeBinHeader`.
pub(super) fn decode(text: &[u8]) -> Result<Vec<u8>, usize> {
    let padded = text.len().is_multiple_of(4);
    let engine = if padded { &PADDED } else { &UNPADDED };
    engine
        .decode(text)
        .map_err(|_| error_position(text, padded))
}

/// The library blames other bytes than Go does.
fn error_position(text: &[u8], padded: bool) -> usize {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    let Some(at) = text.iter().position(|byte| !is_digit(byte)) else {
        // The last group has only one digit.
        return text.len() - 1;
    };
    let group_end = at.next_multiple_of(4);
    match text.get(at..group_end) {
        Some(b"=" | b"==") if padded => group_end,
        _ => at,
    }
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn base64_accepts_optional_padding_and_rejects_invalid_input() {
        let cases: &[(&str, Result<&[u8], usize>)] = &[
            ("", Ok(b"")),
            ("AA==", Ok(&[0])),
            ("AA", Ok(&[0])),
            ("Zm9v", Ok(b"foo")),
            ("Zm9vYg", Ok(b"foob")),
            ("Zm9vYmE=", Ok(b"fooba")),
            ("/+8=", Ok(&[0xff, 0xef])),
            ("A", Err(0)),
            ("***", Err(0)),
            ("Zm9vA", Err(4)),
            ("Zm9v=", Err(4)),
            ("Zm 9v", Err(2)),
            ("Zm-v", Err(2)),
            ("AA=A", Err(2)),
            ("A===", Err(1)),
            ("====", Err(0)),
            ("AA==Zm9v", Err(4)),
            ("AAA=Zm9v", Err(4)),
        ];
        for (text, expected) in cases {
            let decoded = decode(text.as_bytes());
            assert_eq!(
                decoded.as_deref().map_err(|position| *position),
                *expected,
                "{text}"
            );
        }
    }
}
