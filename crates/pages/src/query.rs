//! Parses URL query strings.

/// Form-decodes a query such as `a=1&b&c=%20`. A name without a value gets an empty one.
pub(crate) fn parse_pairs(query: &str) -> impl Iterator<Item = (String, String)> + '_ {
    let parts = query.split('&').filter(|part| !part.is_empty());
    parts.map(|part| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        (percent_decode(name), percent_decode(value))
    })
}

pub(crate) fn non_empty_values(query: &str, name: &str) -> Vec<String> {
    let found = parse_pairs(query).filter(|(key, value)| key == name && !value.is_empty());
    found.map(|(_, value)| value).collect()
}

/// Decodes `+` and `%XX`. Invalid escapes are left unchanged.
fn percent_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut decoded = Vec::with_capacity(bytes.len());
    let mut index = 0;
    while let Some(byte) = bytes.get(index) {
        let escape = bytes.get(index + 1..index + 3).filter(|_| *byte == b'%');
        let escape = escape.and_then(|digits| std::str::from_utf8(digits).ok());
        if let Some(value) = escape.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            decoded.push(value);
            index += 3;
        } else {
            decoded.push(if *byte == b'+' { b' ' } else { *byte });
            index += 1;
        }
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn query_strings_are_split_and_percent_decoded() {
        let pairs: Vec<_> = super::parse_pairs("a=1&b&&c=%2Bx+y&d=%zz&%61=2&e=%").collect();
        let expected = [
            ("a", "1"),
            ("b", ""),
            ("c", "+x y"),
            ("d", "%zz"),
            ("a", "2"),
            ("e", "%"),
        ];
        assert_eq!(
            pairs,
            expected.map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
        assert_eq!(super::non_empty_values("x=&x=1&x=2&y=3", "x"), ["1", "2"]);
    }
}
