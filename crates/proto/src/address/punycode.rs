//! Punycode encoding of internationalised domain labels.
//!
//! Source: RFC 3492; RFC 5890 (`xn--`).

/// Converts one label of a host name to ASCII. Non-ASCII labels are lower-cased and Punycode-encoded. Returns
/// `None` on overflow.
pub(super) fn label_to_ascii(label: &str) -> Option<String> {
    if label.is_ascii() {
        return Some(label.to_owned());
    }
    idna::punycode::encode_str(&label.to_lowercase()).map(|it| format!("xn--{it}"))
}

#[cfg(test)]
mod tests {
    use super::label_to_ascii;

    /// The expected texts are those of Go's `golang.org/x/net/idna`.
    #[test]
    fn punycode_encoding_matches_go_idna() {
        for (text, expected) in [
            ("plain", "plain"),
            ("Bücher", "xn--bcher-kva"),
            ("münchen", "xn--mnchen-3ya"),
            ("例え", "xn--r8jz45g"),
            ("пример", "xn--e1afmkfd"),
            ("παράδειγμα", "xn--hxajbheg2az3al"),
            ("ü-1", "xn---1-wka"),
            ("bücher-2", "xn--bcher-2-n2a"),
            ("ÄÖ", "xn--4ca0b"),
        ] {
            assert_eq!(label_to_ascii(text).as_deref(), Some(expected), "{text}");
        }
    }
}
