//! Access to DER elements through the ASN.1 library, which by itself accepts more encodings than Go.

use x509_parser::asn1_rs::{Any, BitString, CheckDerConstraints as _, FromDer as _, Integer};

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
/// The tag `[0]` of a primitive field. Add the field's number for the others.
pub(super) const FIELD: u8 = 0x80;
/// The tag `[0]` of a field that contains other elements.
pub(super) const NESTED_FIELD: u8 = 0xa0;

/// Maximum nesting of elements. Real certificates stay below ten levels.
const DEPTH_MAX: usize = 32;

/// The unread rest of a list of DER elements. All methods return `None` for malformed input.
#[derive(Clone, Copy, Debug)]
pub(super) struct Elements<'a>(pub(super) &'a [u8]);

impl<'a> Elements<'a> {
    /// Reads the next element, and returns its tag and content.
    pub(super) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (rest, element) = Any::from_der(self.0).ok()?;
        let length = element.data.len();
        let shortest_header = match length {
            0..128 => 2,
            _ => 3 + length.ilog(256) as usize,
        };
        let tag = self.0[0];
        let is_shortest = self.0.len() == shortest_header + length + rest.len();
        self.0 = rest;
        is_shortest.then_some((tag, element.data))
    }

    /// Reads the next element, which must have `tag`, and returns its content.
    pub(super) fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.any().filter(|found| found.0 == tag).map(|it| it.1)
    }

    /// Reads the next element if it has `tag`. The inner `None` means that it has another.
    pub(super) fn optional(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        if self.0.first() == Some(&tag) {
            self.expect(tag).map(Some)
        } else {
            Some(None)
        }
    }

    /// Reads the next element, which must be a sequence.
    pub(super) fn sequence(&mut self) -> Option<Self> {
        self.expect(SEQUENCE).map(Self)
    }

    /// Calls `read` until no element is left.
    pub(super) fn each<T>(
        mut self,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.0.is_empty() {
            items.push(read(&mut self)?);
        }
        Some(items)
    }
}

/// Whether `bytes` are elements in their only valid encoding, at all levels.
pub(super) fn is_canonical(bytes: &[u8]) -> bool {
    fn check(bytes: &[u8], levels_left: usize) -> Option<()> {
        let levels_left = levels_left.checked_sub(1)?;
        let checked = Elements(bytes).each(|list| match list.any()? {
            (tag, content) if tag & 0x20 != 0 => check(content, levels_left),
            (tag, content) => is_valid_content(tag, content).then_some(()),
        });
        checked.map(drop)
    }
    check(bytes, DEPTH_MAX).is_some()
}

pub(super) fn is_valid_content(tag: u8, content: &[u8]) -> bool {
    let element = Any::from_tag_and_data(u32::from(tag).into(), content);
    match tag {
        BOOLEAN => matches!(content, [0 | 0xff]),
        INTEGER => Integer::check_constraints(&element).is_ok(),
        BIT_STRING => {
            matches!(content, [0] | [0..8, _, ..]) && BitString::check_constraints(&element).is_ok()
        }
        // Go keeps the numbers of most identifiers in 31 bits.
        OID => {
            is_oid(content)
                && oid_numbers(content).all(|it| it.len() < 5 || it.len() == 5 && it[0] < 0x88)
        }
        UTC_TIME => is_time(content, 12) || is_time(content, 10),
        GENERALIZED_TIME => is_time(content, 14),
        _ => true,
    }
}

/// Whether `content` is an object identifier, with numbers of any size.
pub(super) fn is_oid(content: &[u8]) -> bool {
    content.last().is_some_and(|last| *last < 0x80) && oid_numbers(content).all(|it| it[0] != 0x80)
}

fn oid_numbers(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.split_inclusive(|byte| *byte < 0x80)
}

fn is_time(content: &[u8], digits: usize) -> bool {
    let is_number = |text: &[u8]| text.iter().all(u8::is_ascii_digit);
    content
        .split_at_checked(digits)
        .is_some_and(|(time, zone)| {
            is_number(time)
                && match zone {
                    [b'+' | b'-', offset @ ..] => {
                        offset.len() == 4 && is_number(offset) && offset != b"0000"
                    }
                    _ => zone == b"Z",
                }
        })
}

/// Decodes the content of an integer.
pub(super) fn integer(content: &[u8]) -> Option<i64> {
    let value = is_valid_content(INTEGER, content).then(|| Integer::new(content).as_i64());
    value?.ok()
}
