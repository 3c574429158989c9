//! Finds the first key in the start of an encoded request. A decoder would reject the truncated message.

use kvorum_proto::split_varint;

/// Returns the key, or as much of it as `message` has. `name` is that of the gRPC method.
pub(crate) fn first_key<'a>(name: &str, message: &'a [u8]) -> Option<&'a [u8]> {
    let (number, content) = first_bytes_field(message)?;
    match (name, number) {
        ("Range" | "Put" | "DeleteRange", 1) | ("Compare", 3) => Some(content),
        ("Txn", 1) => first_key("Compare", content),
        ("Txn", 2 | 3) => first_key("RequestOp", content),
        // The key has the same number in all three requests.
        ("RequestOp", 1..=3) => first_key("Put", content),
        ("RequestOp", 4) => first_key("Txn", content),
        _ => None,
    }
}

fn first_bytes_field(mut message: &[u8]) -> Option<(u64, &[u8])> {
    loop {
        let (tag, value) = (take_varint(&mut message)?, take_varint(&mut message)?);
        match tag & 7 {
            0 => {}
            2 => return Some((tag >> 3, message.get(..value as usize).unwrap_or(message))),
            _ => return None,
        }
    }
}

fn take_varint(message: &mut &[u8]) -> Option<u64> {
    let value;
    (value, *message) = split_varint(message)?;
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::first_key;

    #[test]
    fn first_key_is_never_a_value_or_password() {
        let cases: [(&str, &[u8], Option<&str>); 7] = [
            ("Put", b"\x0a\x01k\x12\x01v", Some("k")),
            ("Put", b"\x0a\x80\x01cut", Some("cut")),
            ("Put", b"\x12\x01v", None),
            ("Txn", b"\x0a\x05\x10\x02\x1a\x01k", Some("k")),
            ("Txn", b"\x12\xff\x01\x12\xfc\x01\x0a\x01k\x12", Some("k")),
            ("Txn", b"\x12\xff", None),
            ("Authenticate", b"\x0a\x01k", None),
        ];
        for (name, message, key) in cases {
            assert_eq!(
                first_key(name, message),
                key.map(str::as_bytes),
                "{message:?}"
            );
        }
    }
}
