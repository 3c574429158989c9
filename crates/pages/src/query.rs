//! Parses URL query strings.

/// Form-decodes a query such as `a=1&b&c=%20`. A name without a value gets an empty one.
pub(crate) fn parse_pairs(query: &str) -> impl Iterator<Item = (String, String)> + '_ {
    url::form_urlencoded::parse(query.as_bytes()).into_owned()
}

pub(crate) fn non_empty_values(query: &str, name: &str) -> Vec<String> {
    let found = parse_pairs(query).filter(|(key, value)| key == name && !value.is_empty());
    found.map(|(_, value)| value).collect()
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
