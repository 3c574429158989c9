//! The DNS wire format.
//!
//! Responses are untrusted: anything malformed is an error.
//!
//! Source: RFC 1035, RFC 2782, RFC 6891.

use std::net::IpAddr;

pub(super) const A: u16 = 1;
pub(super) const AAAA: u16 = 28;
/// DNS record type for reverse lookups.
pub(super) const PTR: u16 = 12;
pub(super) const SRV: u16 = 33;
/// EDNS pseudo-record, which advertises the maximum response size.
const OPT: u16 = 41;
const CLASS_IN: u16 = 1;
const HEADER_BYTES: usize = 12;
/// The size that queries advertise: the largest UDP response that avoids IP fragmentation.
const UDP_BYTES_ADVERTISED: u16 = 1232;
/// Limit on labels and compression pointers per name, to stop pointer loops.
const JUMPS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SrvRecord {
    /// SRV priority. Records with lower values come first.
    pub(super) priority: u16,
    /// Among records of equal priority, higher weights come first.
    pub(super) weight: u16,
    pub(super) port: u16,
    pub(super) target: String,
}

impl SrvRecord {
    /// Parses the SRV record data at offset `data`.
    pub(super) fn parse_at(response: &[u8], data: usize) -> Option<Self> {
        Some(Self {
            priority: read_u16(response, data)?,
            weight: read_u16(response, data + 2)?,
            port: read_u16(response, data + 4)?,
            target: parse_name(response, data + 6)?,
        })
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum DnsError {
    /// The DNS records do not exist, so there is no point in trying other servers.
    NoSuchHost,
    /// This name server failed, but another may succeed.
    Other(String),
}

pub(super) struct DnsQuery {
    bytes: Vec<u8>,
    /// End of the DNS question section, which the response must echo.
    question_end: usize,
}

impl DnsQuery {
    /// Encodes a DNS query, or returns `None` if `name` is not a valid DNS name.
    pub(super) fn new(id: u16, name: &str, kind: u16) -> Option<Self> {
        const RECURSION_DESIRED: u16 = 0x0100;
        let mut bytes = Vec::with_capacity(HEADER_BYTES + name.len() + 17);
        for number in [id, RECURSION_DESIRED, 1, 0, 0, 1] {
            bytes.extend(number.to_be_bytes());
        }
        for label in name.strip_suffix('.').unwrap_or(name).split('.') {
            let length = u8::try_from(label.len()).ok();
            bytes.push(length.filter(|length| (1..64).contains(length))?);
            bytes.extend(label.as_bytes());
        }
        bytes.push(0);
        bytes.extend(kind.to_be_bytes());
        bytes.extend(CLASS_IN.to_be_bytes());
        let end = bytes.len();
        // OPT record: root name, type, maximum response size, no options.
        bytes.push(0);
        for number in [OPT, UDP_BYTES_ADVERTISED, 0, 0, 0] {
            bytes.extend(number.to_be_bytes());
        }
        Some(Self {
            bytes,
            question_end: end,
        })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether a DNS response has this query's ID and question.
    pub(super) fn is_answered_by(&self, response: &[u8]) -> bool {
        const IS_ANSWER: u8 = 0x80;
        let section = HEADER_BYTES..self.question_end;
        response.len() >= self.question_end
            && response[..2] == self.bytes[..2]
            && response[2] & IS_ANSWER != 0
            && response[section.clone()].eq_ignore_ascii_case(&self.bytes[section])
    }
}

pub(super) fn is_truncated(response: &[u8]) -> bool {
    response.get(2).is_some_and(|flags| flags & 0x02 != 0)
}

/// Returns the records of type `kind`, skipping others such as CNAME.
pub(super) fn parse_records<T>(
    response: &[u8],
    kind: u16,
    read: impl Fn(&[u8], usize) -> Option<T>,
) -> Result<Vec<T>, DnsError> {
    /// An empty DNS response is only conclusive if the AA or RA flag is set, or it has additional records.
    const AUTHORITATIVE_OR_RECURSIVE: u16 = 0x0480;
    let malformed = || DnsError::Other("cannot unmarshal DNS message".to_owned());
    let number = |at: usize| read_u16(response, at);
    let flags = number(2).ok_or_else(malformed)?;
    match read_extended_code(response).unwrap_or(0) << 4 | flags & 0xf {
        0 => {}
        3 => return Err(DnsError::NoSuchHost),
        _ => return Err(DnsError::Other("server misbehaving".to_owned())),
    }
    let answers = number(6).ok_or_else(malformed)?;
    if answers == 0 && flags & AUTHORITATIVE_OR_RECURSIVE == 0 && number(10) == Some(0) {
        return Err(DnsError::Other("lame referral".to_owned()));
    }
    let mut at = skip_questions(response).ok_or_else(malformed)?;
    let mut records = Vec::new();
    for _ in 0..answers {
        let header = RecordHeader::parse_at(response, at).ok_or_else(malformed)?;
        at = header.end;
        if header.kind == kind {
            records.push(read(response, header.data).ok_or_else(malformed)?);
        }
    }
    if records.is_empty() {
        return Err(DnsError::NoSuchHost);
    }
    Ok(records)
}

/// The fields that precede the data of a DNS record.
struct RecordHeader {
    kind: u16,
    /// In an OPT record, this byte has the upper bits of the response code.
    first_ttl_byte: u8,
    /// The offset of the record's data.
    data: usize,
    /// The offset of the next record.
    end: usize,
}

impl RecordHeader {
    fn parse_at(response: &[u8], start: usize) -> Option<Self> {
        // The name is followed by the type, the class, the TTL and the length.
        let fixed = skip_name(response, start)?;
        let data = fixed + 10;
        Some(Self {
            kind: read_u16(response, fixed)?,
            first_ttl_byte: *response.get(fixed + 4)?,
            data,
            end: data + usize::from(read_u16(response, fixed + 8)?),
        })
    }
}

/// Returns the upper eight bits of the response code, if the response has a readable OPT record. A server that reports
/// a code such as BADVERS (16) or BADMODE (19) leaves "no error" or "no such name" in the header.
fn read_extended_code(response: &[u8]) -> Option<u16> {
    let mut at = skip_questions(response)?;
    // The answers and the authorities come before the additional records.
    for count_offset in [6, 8] {
        for _ in 0..read_u16(response, count_offset)? {
            at = RecordHeader::parse_at(response, at)?.end;
        }
    }
    for _ in 0..read_u16(response, 10)? {
        let header = RecordHeader::parse_at(response, at)?;
        if header.kind == OPT {
            return Some(header.first_ttl_byte.into());
        }
        at = header.end;
    }
    None
}

/// Returns the offset of the first record.
fn skip_questions(response: &[u8]) -> Option<usize> {
    (0..read_u16(response, 4)?).try_fold(HEADER_BYTES, |at, _| Some(skip_name(response, at)? + 4))
}

/// Parses the data of an A or AAAA record, which follows its length.
pub(super) fn parse_ip_address(response: &[u8], data: usize) -> Option<IpAddr> {
    let bytes = response.get(data..)?;
    match read_u16(response, data.checked_sub(2)?)? {
        4 => Some(IpAddr::from(*bytes.first_chunk::<4>()?)),
        16 => Some(IpAddr::from(*bytes.first_chunk::<16>()?).to_canonical()),
        _ => None,
    }
}

/// Returns the offset after a name that is not used, and so may have any characters.
fn skip_name(response: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *response.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += 1 + usize::from(length),
            0xc0.. => return Some(at + 2),
            _ => return None,
        }
    }
}

fn read_u16(response: &[u8], at: usize) -> Option<u16> {
    let bytes = response.get(at..at + 2)?;
    Some(u16::from_be_bytes([bytes[0], bytes[1]]))
}

/// Returns the DNS name at `start`, with a trailing dot. The root name is empty.
pub(super) fn parse_name(response: &[u8], start: usize) -> Option<String> {
    let mut text = String::new();
    let mut at = start;
    for _ in 0..JUMPS_MAX {
        let length = *response.get(at)?;
        match length {
            0 => return Some(text),
            1..=63 => {
                let label = response.get(at + 1..at + 1 + usize::from(length))?;
                // Other characters in a DNS label could be interpreted as syntax in a URL or member list.
                let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
                if !label.iter().all(is_plain) {
                    return None;
                }
                text += &String::from_utf8_lossy(label);
                text.push('.');
                at += 1 + usize::from(length);
            }
            // The name continues at another offset (DNS name compression).
            0xc0.. => {
                let low = *response.get(at + 1)?;
                at = usize::from(length & 0x3f) << 8 | usize::from(low);
            }
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds a response with these SRV records and compressed names, or NXDOMAIN if there are none.
    pub(in super::super) fn srv_response(
        query: &[u8],
        services: &[(u16, u16, u16, &str)],
    ) -> Vec<u8> {
        let end = skip_name(query, HEADER_BYTES).expect("the query has a valid DNS name") + 4;
        let mut bytes = query[..end].to_vec();
        bytes[2] = 0x81;
        bytes[3] = if services.is_empty() { 0x83 } else { 0x80 };
        bytes[7] = services.len() as u8;
        bytes[11] = 0;
        for (priority, weight, port, target) in services {
            bytes.extend([0xc0, HEADER_BYTES as u8]);
            for number in [SRV, CLASS_IN, 0, 60, 6 + target.len() as u16 + 2] {
                bytes.extend(number.to_be_bytes());
            }
            for number in [priority, weight, port] {
                bytes.extend(number.to_be_bytes());
            }
            bytes.push(target.len() as u8);
            bytes.extend(target.as_bytes());
            bytes.push(0);
        }
        bytes
    }

    /// Appends an OPT record, and gives `response` a response code of up to twelve bits.
    pub(in super::super) fn with_code(mut response: Vec<u8>, code: u16) -> Vec<u8> {
        response[3] = 0x80 | (code & 0xf) as u8;
        response[11] += 1;
        response.push(0);
        for number in [OPT, UDP_BYTES_ADVERTISED, code >> 4 << 8, 0, 0] {
            response.extend(number.to_be_bytes());
        }
        response
    }

    #[test]
    fn extended_code_is_found_behind_records_of_each_section() {
        let records = [(1, 1, 1, "a"); 3];
        let mut response = srv_response(sample_query().bytes(), &records);
        // One record each counts as an answer, an authority and an additional record.
        response[6..12].copy_from_slice(&[0, 1, 0, 1, 0, 1]);
        let count = |code| {
            parse_records(&with_code(response.clone(), code), SRV, SrvRecord::parse_at)
                .map(|records| records.len())
        };
        assert_eq!(count(0), Ok(1));
        assert_eq!(count(3), Err(DnsError::NoSuchHost));
        for code in 16..4096 {
            let misbehaving = DnsError::Other("server misbehaving".to_owned());
            assert_eq!(count(code), Err(misbehaving), "{code}");
        }
    }

    fn sample_query() -> DnsQuery {
        DnsQuery::new(1, "_etcd-client._tcp.example.com.", SRV)
            .expect("the sample DNS name is valid")
    }

    #[test]
    fn malformed_dns_responses_are_rejected() {
        let question = sample_query();
        let good = srv_response(question.bytes(), &[(1, 1, 1, "a")]);
        assert_eq!(
            parse_records(&good, SRV, SrvRecord::parse_at)
                .expect("records")
                .len(),
            1
        );
        assert_eq!(
            parse_records(&good, PTR, SrvRecord::parse_at),
            Err(DnsError::NoSuchHost)
        );
        assert_eq!(
            parse_records(
                &srv_response(question.bytes(), &[]),
                SRV,
                SrvRecord::parse_at
            ),
            Err(DnsError::NoSuchHost)
        );
        for length in 0..good.len() {
            assert!(
                parse_records(&good[..length], SRV, SrvRecord::parse_at).is_err(),
                "a DNS response truncated to {length} bytes must not parse"
            );
        }
        for target in ["a,b", "a=b", "a.b", "a b", "\u{e4}"] {
            let odd = srv_response(question.bytes(), &[(1, 1, 1, target)]);
            assert!(
                parse_records(&odd, SRV, SrvRecord::parse_at).is_err(),
                "{target}"
            );
        }
        // A compression pointer that points to itself.
        assert_eq!(parse_name(&[0xc0, 0], 0), None);
        for no_name in ["a..b", "", ".", &"a".repeat(64)] {
            assert!(DnsQuery::new(1, no_name, SRV).is_none(), "{no_name}");
        }
    }

    #[test]
    fn empty_dns_response_error_depends_on_header_flags() {
        let mut empty = srv_response(sample_query().bytes(), &[]);
        for (flags, refusal) in [
            (0x8180, DnsError::NoSuchHost),
            (0x8500, DnsError::NoSuchHost),
            (0x8100, DnsError::Other("lame referral".to_owned())),
            (0x8182, DnsError::Other("server misbehaving".to_owned())),
            (0x8185, DnsError::Other("server misbehaving".to_owned())),
        ] {
            empty[2..4].copy_from_slice(&u16::to_be_bytes(flags));
            assert_eq!(
                parse_records(&empty, SRV, SrvRecord::parse_at),
                Err(refusal),
                "{flags:x}"
            );
        }
    }

    #[test]
    fn dns_response_to_another_query_does_not_match() {
        let question = sample_query();
        let good = srv_response(question.bytes(), &[(1, 1, 1, "a")]);
        assert!(question.is_answered_by(&good));
        assert!(question.is_answered_by(&good.to_ascii_uppercase()));
        assert!(
            !question.is_answered_by(question.bytes()),
            "a query must not match as its own response"
        );
        assert!(!question.is_answered_by(&good[..20]));
        for offset in [0, 1, HEADER_BYTES + 1, question.question_end - 3] {
            let mut other = good.clone();
            other[offset] ^= 1;
            assert!(!question.is_answered_by(&other), "{offset}");
        }
    }
}
