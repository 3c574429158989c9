//! Both sides of each rule for encodings and names. Generated chains reach few of these edges.

use x509_parser::asn1_rs::FromDer as _;
use x509_parser::x509::X509Name;

use super::der::{self, Elements};
use super::subject::Name;
use super::syntax::{Mailbox, is_domain, is_domain_constraint, uri_authority};

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    assert!(content.len() < 128);
    [&[tag, content.len() as u8], content].concat()
}

#[test]
fn only_the_shortest_length_is_accepted() {
    for (header, length, is_valid) in [
        (&[4, 127][..], 127, true),
        (&[4, 0x81, 127], 127, false),
        (&[4, 0x81, 128], 128, true),
        (&[4, 0x82, 0, 128], 128, false),
        (&[4, 0x82, 1, 0], 256, true),
        (&[4, 0x83, 0, 1, 0], 256, false),
    ] {
        let bytes = [header, &vec![0; length], &[5, 0]].concat();
        assert_eq!(Elements(&bytes).any().is_some(), is_valid, "{header:?}");
    }
}

#[test]
fn content_must_be_canonical_at_every_level() {
    let cases: &[(u8, &[u8], bool)] = &[
        (der::BOOLEAN, &[0xff], true),
        (der::BOOLEAN, &[1], false),
        (der::INTEGER, &[0, 0x80], true),
        (der::INTEGER, &[0, 0x7f], false),
        (der::BIT_STRING, &[1, 2], true),
        (der::BIT_STRING, &[1, 1], false),
        (der::BIT_STRING, &[1], false),
        (der::OID, &[42, 0xff, 0xff, 0xff, 0x7f], true),
        (der::OID, &[42, 0x87, 0xff, 0xff, 0xff, 0x7f], true),
        (der::OID, &[42, 0x88, 0x80, 0x80, 0x80, 0], false),
        (der::OID, &[42, 0x81, 0x80, 0x80, 0x80, 0x80, 0], false),
        (der::OID, &[42, 0x81, 0x80, 0x80, 0], true),
        (der::OID, &[42, 0x80, 1], false),
        (der::OID, &[42, 0x81, 0x80], false),
        (der::OID, &[], false),
        (0x17, b"300101000000Z", true),
        (0x17, b"3001010000Z", true),
        (0x17, b"300101000000+0100", true),
        (0x17, b"300101000000+0000", false),
        (0x17, b"300101000000+01", false),
        (0x17, b"300101000000-01x0", false),
        (0x17, b"300101000000", false),
        (0x17, b"30010100000xZ", false),
        (0x18, b"20300101000000Z", true),
        (0x18, b"20300101000000.5Z", false),
    ];
    for &(tag, content, is_valid) in cases {
        let nested = element(der::SEQUENCE, &element(tag, content));
        assert_eq!(der::is_canonical(&nested), is_valid, "{tag}: {content:?}");
    }
}

#[test]
fn common_name_must_be_valid_in_its_string_type() {
    let cases: &[(u8, &[u8], Option<&str>)] = &[
        (0x0c, b"\xc3\xa9", Some("é")),
        (0x0c, b"\xe9", None),
        // UTF8String's number, but constructed or in another class.
        (0x2c, b"root", None),
        (0x8c, b"root", None),
        (0x12, b"1 2", Some("1 2")),
        (0x12, b"root", None),
        (0x13, b"*.a", Some("*.a")),
        (0x13, b"a_b", None),
        (0x14, b"\xe9", Some("é")),
        (0x16, b"a_b", Some("a_b")),
        (0x16, b"\xc3\xa9", None),
        (0x1c, b"\0\0\0a", None),
        (0x1e, b"\0\xe9\0\0", Some("é")),
        (0x1e, b"\0a\0", None),
        (0x1e, b"\xfd\xd0", None),
        (0x1e, b"\xd8\0", None),
    ];
    for &(tag, content, expected) in cases {
        let attribute = [element(der::OID, &[85, 4, 3]), element(tag, content)].concat();
        let set = element(0x31, &element(der::SEQUENCE, &attribute));
        let bytes = element(der::SEQUENCE, &set);
        let (_, name) = X509Name::from_der(&bytes).unwrap();
        let found = Name::decode(&name).ok().map(|name| name.common_name);
        assert_eq!(found.as_deref(), expected, "{tag}: {content:?}");
    }
}

#[test]
fn only_a_constraint_may_start_with_a_dot() {
    for (name, expected) in [
        ("", [true, true]),
        ("a.b", [true, true]),
        (".a", [false, true]),
        (".", [false, false]),
        ("a..b", [false, false]),
        ("a b", [false, false]),
    ] {
        let found = [is_domain(name), is_domain_constraint(name)];
        assert_eq!(found, expected, "{name:?}");
    }
}

#[test]
fn mailboxes_are_compared_without_quotes_and_escapes() {
    let plain = Mailbox::parse("a+b@c").unwrap();
    for same in ["a+b@C", r"a\+b@c", r#""a+b"@c"#, r#""a\+b"@c"#] {
        assert_eq!(Mailbox::parse(same).as_ref(), Some(&plain), "{same}");
    }
    assert_ne!(Mailbox::parse("A+b@c").unwrap(), plain);
    for invalid in [
        "a",
        "@c",
        "a b@c",
        "a..b@c",
        "a@c.",
        "\"\t\"@c",
        "\"\\\n\"@c",
    ] {
        assert_eq!(Mailbox::parse(invalid), None, "{invalid:?}");
    }
}

#[test]
fn uris_have_the_host_that_go_finds() {
    for (uri, expected) in [
        ("s://user:p@a.b:1/c%20?%#d", Some("a.b:1")),
        ("s://a:1,b:2", Some("a:1,b:2")),
        ("s://[::1]", Some("[::1]")),
        ("s://[::1%25z]:1", Some("[::1%z]:1")),
        ("//a:1", Some("a:1")),
        ("urn:%", Some("")),
        ("a/b:c", Some("")),
        ("%", None),
        ("1s://a", None),
        ("s_s://a", None),
        ("s://a/\n", None),
        ("s://a/%zz", None),
        ("s://a#%2", None),
        ("s://u^@a", None),
        ("s://a^b", None),
        ("s://a:x", None),
        ("http://a:1,b:2", None),
        ("s://[a]", None),
        ("s://[::1%25]", None),
        ("s://[::1%25^]", None),
        ("s://[::1]1", None),
        ("s://[::1]:x", None),
    ] {
        assert_eq!(uri_authority(uri).as_deref(), expected, "{uri:?}");
    }
}
