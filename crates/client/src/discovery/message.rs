//! The DNS wire format.
//!
//! Responses are untrusted: anything malformed is an error.
//!
//! Source: RFC 1035, RFC 2782, RFC 6891.

/// Record type for reverse lookups.
pub(super) const PTR: u16 = 12;
pub(super) const SRV: u16 = 33;
/// EDNS pseudo-record, which advertises the maximum response size.
const OPT: u16 = 41;
const INTERNET: u16 = 1;
const HEAD_BYTES: usize = 12;
/// Largest UDP response that avoids IP fragmentation.
pub(super) const UDP_BYTES_MAX: u16 = 1232;
/// Limit on labels and compression pointers per name, to stop pointer loops.
const JUMPS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Service {
    /// Lower comes first.
    pub(super) priority: u16,
    /// Among records of equal priority, higher weights come first.
    pub(super) weight: u16,
    pub(super) port: u16,
    pub(super) target: String,
}

impl Service {
    /// Parses the record data at offset `data`.
    pub(super) fn read(response: &[u8], data: usize) -> Option<Self> {
        Some(Self {
            priority: number(response, data)?,
            weight: number(response, data + 2)?,
            port: number(response, data + 4)?,
            target: name(response, data + 6)?.0,
        })
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Refusal {
    /// The records do not exist, so there is no point in trying other servers.
    NoSuchHost,
    /// This server failed, but another may succeed.
    Other(String),
}

pub(super) struct Question {
    bytes: Vec<u8>,
    /// End of the question section, which the response must echo.
    end: usize,
}

impl Question {
    /// Returns `None` if `name` is not a valid DNS name.
    pub(super) fn new(id: u16, name: &str, kind: u16) -> Option<Self> {
        const RECURSION_DESIRED: u16 = 0x0100;
        let mut bytes = Vec::with_capacity(HEAD_BYTES + name.len() + 17);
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
        bytes.extend(INTERNET.to_be_bytes());
        let end = bytes.len();
        // OPT record: root name, type, maximum response size, no options.
        bytes.push(0);
        for number in [OPT, UDP_BYTES_MAX, 0, 0, 0] {
            bytes.extend(number.to_be_bytes());
        }
        Some(Self { bytes, end })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether the response has this query's ID and question.
    pub(super) fn is_answered_by(&self, response: &[u8]) -> bool {
        const IS_ANSWER: u8 = 0x80;
        let section = HEAD_BYTES..self.end;
        response.len() >= self.end
            && response[..2] == self.bytes[..2]
            && response[2] & IS_ANSWER != 0
            && response[section.clone()].eq_ignore_ascii_case(&self.bytes[section])
    }
}

pub(super) fn is_truncated(response: &[u8]) -> bool {
    response.get(2).is_some_and(|flags| flags & 0x02 != 0)
}

/// Returns the records of type `kind`, skipping others such as CNAME.
pub(super) fn records<T>(
    response: &[u8],
    kind: u16,
    read: impl Fn(&[u8], usize) -> Option<T>,
) -> Result<Vec<T>, Refusal> {
    /// An empty response is only conclusive if the AA or RA flag is set.
    const KNOWS: u16 = 0x0480;
    let malformed = || Refusal::Other("cannot unmarshal DNS message".to_owned());
    let number = |at: usize| number(response, at);
    let flags = number(2).ok_or_else(malformed)?;
    match flags & 0xf {
        0 => {}
        3 => return Err(Refusal::NoSuchHost),
        _ => return Err(Refusal::Other("server misbehaving".to_owned())),
    }
    let questions = number(4).ok_or_else(malformed)?;
    let answers = number(6).ok_or_else(malformed)?;
    if answers == 0 && flags & KNOWS == 0 {
        return Err(Refusal::Other("lame referral".to_owned()));
    }
    let mut at = HEAD_BYTES;
    for _ in 0..questions {
        at = name(response, at).ok_or_else(malformed)?.1 + 4;
    }
    let mut records = Vec::new();
    for _ in 0..answers {
        // Type, class, TTL and length precede the data.
        let fixed = name(response, at).ok_or_else(malformed)?.1;
        let found = number(fixed).ok_or_else(malformed)?;
        let length = number(fixed + 8).ok_or_else(malformed)?;
        let data = fixed + 10;
        at = data + usize::from(length);
        if found == kind {
            records.push(read(response, data).ok_or_else(malformed)?);
        }
    }
    if records.is_empty() {
        return Err(Refusal::NoSuchHost);
    }
    Ok(records)
}

fn number(response: &[u8], at: usize) -> Option<u16> {
    let bytes = response.get(at..at + 2)?;
    Some(u16::from_be_bytes([bytes[0], bytes[1]]))
}

/// Returns the name at `start`, with a trailing dot, and the offset after it. The root name is empty.
pub(super) fn name(response: &[u8], start: usize) -> Option<(String, usize)> {
    let mut text = String::new();
    let mut at = start;
    let mut end = None;
    for _ in 0..JUMPS_MAX {
        let length = *response.get(at)?;
        match length {
            0 => return Some((text, end.unwrap_or(at + 1))),
            1..=63 => {
                let label = response.get(at + 1..at + 1 + usize::from(length))?;
                // Other characters could be interpreted as syntax in a URL or member list.
                let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
                if !label.iter().all(is_plain) {
                    return None;
                }
                text += &String::from_utf8_lossy(label);
                text.push('.');
                at += 1 + usize::from(length);
            }
            // Compression pointer.
            0xc0.. => {
                let low = *response.get(at + 1)?;
                end = end.or(Some(at + 2));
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
    pub(in super::super) fn answer(query: &[u8], services: &[(u16, u16, u16, &str)]) -> Vec<u8> {
        let end = name(query, HEAD_BYTES).expect("valid name").1 + 4;
        let mut bytes = query[..end].to_vec();
        bytes[2] = 0x81;
        bytes[3] = if services.is_empty() { 0x83 } else { 0x80 };
        bytes[7] = services.len() as u8;
        bytes[11] = 0;
        for (priority, weight, port, target) in services {
            bytes.extend([0xc0, HEAD_BYTES as u8]);
            for number in [SRV, INTERNET, 0, 60, 6 + target.len() as u16 + 2] {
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

    fn question() -> Question {
        Question::new(1, "_etcd-client._tcp.example.com.", SRV).expect("valid name")
    }

    #[test]
    fn bytes_that_are_no_answer_are_refused() {
        let question = question();
        let good = answer(question.bytes(), &[(1, 1, 1, "a")]);
        assert_eq!(
            records(&good, SRV, Service::read).expect("records").len(),
            1
        );
        assert_eq!(records(&good, PTR, Service::read), Err(Refusal::NoSuchHost));
        assert_eq!(
            records(&answer(question.bytes(), &[]), SRV, Service::read),
            Err(Refusal::NoSuchHost)
        );
        for length in 0..good.len() {
            assert!(
                records(&good[..length], SRV, Service::read).is_err(),
                "{length} bytes"
            );
        }
        for target in ["a,b", "a=b", "a.b", "a b", "\u{e4}"] {
            let odd = answer(question.bytes(), &[(1, 1, 1, target)]);
            assert!(records(&odd, SRV, Service::read).is_err(), "{target}");
        }
        // A compression pointer that points to itself.
        let mut looped = good.clone();
        looped[HEAD_BYTES] = 0xc0;
        looped[HEAD_BYTES + 1] = HEAD_BYTES as u8;
        assert!(records(&looped, SRV, Service::read).is_err());
        for no_name in ["a..b", "", ".", &"a".repeat(64)] {
            assert!(Question::new(1, no_name, SRV).is_none(), "{no_name}");
        }
    }

    #[test]
    fn a_server_that_knows_nothing_is_not_believed() {
        let mut empty = answer(question().bytes(), &[]);
        for (flags, refusal) in [
            (0x8180, Refusal::NoSuchHost),
            (0x8500, Refusal::NoSuchHost),
            (0x8100, Refusal::Other("lame referral".to_owned())),
            (0x8182, Refusal::Other("server misbehaving".to_owned())),
            (0x8185, Refusal::Other("server misbehaving".to_owned())),
        ] {
            empty[2..4].copy_from_slice(&u16::to_be_bytes(flags));
            assert_eq!(
                records(&empty, SRV, Service::read),
                Err(refusal),
                "{flags:x}"
            );
        }
    }

    #[test]
    fn answers_to_other_questions_are_told_apart() {
        let question = question();
        let good = answer(question.bytes(), &[(1, 1, 1, "a")]);
        assert!(question.is_answered_by(&good));
        assert!(question.is_answered_by(&good.to_ascii_uppercase()));
        assert!(
            !question.is_answered_by(question.bytes()),
            "a query must not match as its own response"
        );
        assert!(!question.is_answered_by(&good[..20]));
        for offset in [0, 1, HEAD_BYTES + 1, question.end - 3] {
            let mut other = good.clone();
            other[offset] ^= 1;
            assert!(!question.is_answered_by(&other), "{offset}");
        }
    }
}
