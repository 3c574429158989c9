//! Takes the secrets of logins out of the entries that go into a backup.
//!
//! Every member learns of a simple token from the login's log entry, so a plain copy of the log would let its reader act
//! as that user. No state depends on the secret. But the CRC-32C of an entry's data identifies histories, in the names of
//! objects and in comparisons with the chains of any release. So the secret is replaced by a text of the same length and
//! the same CRC, which keeps the CRC of the whole entry. The text has no letter, and so is no token.
//!
//! The CRC tells 32 of the secret's 91 bits. The other 59 can only be guessed, with one request to the cluster each.

use std::ops::Range;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// `InternalRaftRequest.authenticate`.
const LOGIN_FIELD: u32 = 1012;
/// Its `password`, which old releases of etcd fill in, and its `simple_token`.
const SECRET_FIELDS: [u32; 2] = [2, 3];
/// With any of its four low bits set, this byte is a digit or one of `:;<=>?`.
const BLANK: u8 = b'0';
const FREE_BITS_PER_BYTE: usize = 4;
/// The bits of this many bytes are enough to reach every CRC.
const FREE_BYTES: usize = 16;

/// Blanks the secrets in the data of a log entry, if it is a login. Doing that twice changes nothing more.
pub(crate) fn redact(data: &mut [u8]) {
    let mut offset = 0;
    while let Some(login) = find_field(data, &mut offset, &[LOGIN_FIELD]) {
        let (login, mut offset) = (&mut data[login], 0);
        while let Some(secret) = find_field(login, &mut offset, &SECRET_FIELDS) {
            blank_keeping_crc(&mut login[secret]);
        }
    }
}

/// Returns the place of the next of these string or message fields, and moves `offset` behind it. Decoding the whole
/// request would cost every put a copy of its value.
fn find_field(message: &[u8], offset: &mut usize, wanted: &[u32]) -> Option<Range<usize>> {
    let mut rest = &message[*offset..];
    while !rest.is_empty() {
        let (field, kind) = decode_key(&mut rest).ok()?;
        if kind == WireType::LengthDelimited && wanted.contains(&field) {
            let length = decode_varint(&mut rest).ok()? as usize;
            let start = message.len() - rest.len();
            *offset = (length <= rest.len()).then(|| start + length)?;
            return Some(start..*offset);
        }
        skip_field(kind, field, &mut rest, DecodeContext::default()).ok()?;
    }
    None
}

/// A CRC is linear: flipping one bit of a text flips a fixed set of the CRC's bits. So Gaussian elimination finds the free
/// bits that together give the old CRC. A text of under nine bytes may have too few, and then keeps nothing of its CRC.
fn blank_keeping_crc(secret: &mut [u8]) {
    let wanted = crc32c::crc32c(secret);
    secret.fill(BLANK);
    let blank = crc32c::crc32c(secret);
    let free_bits = secret.len().min(FREE_BYTES) * FREE_BITS_PER_BYTE;
    let flip = |text: &mut [u8], bit: usize| {
        text[bit / FREE_BITS_PER_BYTE] ^= 1 << (bit % FREE_BITS_PER_BYTE);
    };
    // Each row has a change of the CRC, and the free bits that cause it. No two changes have the same highest bit.
    let mut rows: Vec<(u32, u64)> = Vec::new();
    let reduce = |rows: &[(u32, u64)], start: (u32, u64)| {
        let step = |(change, bits): (u32, u64), row: &(u32, u64)| {
            (change, bits).min((change ^ row.0, bits ^ row.1))
        };
        rows.iter().fold(start, step)
    };
    for bit in 0..free_bits {
        flip(secret, bit);
        let row = reduce(&rows, (crc32c::crc32c(secret) ^ blank, 1 << bit));
        flip(secret, bit);
        rows.extend(Some(row).filter(|(change, _)| *change != 0));
    }
    if let (0, bits) = reduce(&rows, (wanted ^ blank, 0)) {
        for bit in (0..free_bits).filter(|bit| bits >> bit & 1 == 1) {
            flip(secret, bit);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
    use kvorum_proto::etcdserverpb::{
        InternalAuthenticateRequest, InternalRaftRequest, PutRequest, RequestHeader,
    };
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use prost::Message as _;

    use super::redact;

    fn encode(payload: Payload) -> Vec<u8> {
        let request = InternalRaftRequest {
            header: Some(RequestHeader::default()),
            payload: Some(payload),
            ..InternalRaftRequest::default()
        };
        request.encode_to_vec()
    }

    fn redacted(data: &[u8]) -> Vec<u8> {
        let mut copy = data.to_vec();
        redact(&mut copy);
        copy
    }

    fn login(password: &str, token: &str) -> Vec<u8> {
        encode(Payload::Authenticate(InternalAuthenticateRequest {
            name: "root".to_owned(),
            password: password.to_owned(),
            simple_token: token.to_owned(),
        }))
    }

    fn letters(count: impl Into<prop::sample::SizeRange>) -> impl Strategy<Value = String> {
        let letter = prop_oneof![prop::char::range('a', 'z'), prop::char::range('A', 'Z')];
        prop::collection::vec(letter, count).prop_map(String::from_iter)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn login_loses_its_token_and_keeps_its_checksum(token in letters(16)) {
            let (data, blanked) = (login("", &token), redacted(&login("", &token)));
            let payload = InternalRaftRequest::decode(&blanked[..]).unwrap().payload;
            let Some(Payload::Authenticate(found)) = payload else {
                panic!("{payload:?}");
            };
            prop_assert_eq!((&*found.name, found.simple_token.len()), ("root", 16));
            prop_assert!(!found.simple_token.contains(char::is_alphabetic));
            prop_assert_eq!(crc32c::crc32c(&blanked), crc32c::crc32c(&data));
            prop_assert_eq!(redacted(&blanked), blanked);
        }

        #[test]
        fn password_of_any_length_is_blanked(password in letters(0..40)) {
            let blanked = redacted(&login(&password, ""));
            let payload = InternalRaftRequest::decode(&blanked[..]).unwrap().payload;
            let is_blank = |it: &str| !it.contains(char::is_alphabetic);
            prop_assert!(matches!(payload, Some(Payload::Authenticate(it)) if is_blank(&it.password)));
        }

        #[test]
        fn value_that_looks_like_a_login_stays(token in letters(16), end in 0..80_usize) {
            let put = encode(Payload::Put(PutRequest {
                value: login("", &token).into(),
                ..PutRequest::default()
            }));
            let cut = &put[..end.min(put.len())];
            prop_assert_eq!(redacted(cut), cut);
        }
    }
}
