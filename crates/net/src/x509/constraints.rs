//! Alternative names, and the name constraints with which a CA restricts them (RFC 5280, section 4.2.1.10).
//!
//! Go enforces constraints on DNS names, IP addresses, mail addresses and URIs. It ignores the other types,
//! such as directory names, unless the extension is critical; then the CA is unusable.

use std::net::IpAddr;

use super::der::{Elements, FIELD, NESTED_FIELD};
use super::syntax::{Mailbox, is_domain, is_domain_constraint, uri_authority};

const MAIL: u8 = FIELD + 1;
const DNS: u8 = FIELD + 2;
pub(super) const URI: u8 = FIELD + 6;
const IP: u8 = FIELD + 7;

/// The subject alternative names of a certificate.
#[derive(Clone, Debug, Default)]
pub(super) struct AltNames {
    pub(super) hosts: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    mail_addresses: Vec<String>,
    /// Each URI with its host and port.
    uris: Vec<(String, String)>,
}

impl AltNames {
    pub(super) fn decode(mut extension: Elements<'_>) -> Option<Self> {
        let mut names = Self::default();
        extension.sequence()?.each(|list| {
            match list.any()? {
                (DNS, name) => names.hosts.push(ascii(name)?),
                (IP, address) => names.addresses.push(ip_address(address)?),
                (MAIL, address) => names.mail_addresses.push(ascii(address)?),
                (URI, uri) => {
                    let uri = ascii(uri)?;
                    names.uris.push((uri.clone(), uri_authority(&uri)?));
                }
                _ => {}
            }
            Some(())
        })?;
        Some(names)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty()
            && self.addresses.is_empty()
            && self.mail_addresses.is_empty()
            && self.uris.is_empty()
    }
}

#[derive(Clone, Debug)]
pub(super) struct NameConstraints {
    permitted: Vec<Subtree>,
    excluded: Vec<Subtree>,
}

/// A set of names. Domains are in lower case.
#[derive(Clone, Debug)]
enum Subtree {
    Host(String),
    Network { address: IpAddr, prefix_bits: u32 },
    Mailbox(Mailbox),
    MailDomain(String),
    UriDomain(String),
    Unsupported,
}

/// One alternative name. Domains are in lower case.
enum Name {
    Host(String),
    Address(IpAddr),
    Mailbox(Mailbox),
    UriHost(String),
}

impl NameConstraints {
    /// Does not use the library's parser for this extension, which drops a list that it cannot read.
    pub(super) fn decode(mut extension: Elements<'_>) -> Option<Self> {
        let mut lists = extension.sequence()?;
        let mut list =
            |tag| Elements(lists.optional(tag)?.unwrap_or_default()).each(Subtree::decode);
        let (permitted, excluded) = (list(NESTED_FIELD)?, list(NESTED_FIELD + 1)?);
        let is_empty = permitted.is_empty() && excluded.is_empty();
        let is_valid = extension.0.is_empty() && lists.0.is_empty() && !is_empty;
        is_valid.then_some(Self {
            permitted,
            excluded,
        })
    }

    pub(super) fn has_unsupported_types(&self) -> bool {
        let mut subtrees = self.permitted.iter().chain(&self.excluded);
        subtrees.any(|it| matches!(it, Subtree::Unsupported))
    }

    /// # Errors
    /// Says which name breaks the constraints.
    pub(super) fn check(&self, names: &AltNames) -> Result<(), String> {
        let check = |kind: &str, text: &str, name: Option<Name>| {
            let fault = name.map_or(Some("cannot be matched against constraints"), |it| {
                self.fault(&it)
            });
            fault.map_or(Ok(()), |fault| Err(format!("{kind} {text:?} {fault}")))
        };
        for address in &names.addresses {
            check(
                "IP address",
                &address.to_string(),
                Some(Name::Address(*address)),
            )?;
        }
        for host in &names.hosts {
            let name = is_domain(host).then(|| Name::Host(host.to_ascii_lowercase()));
            check("DNS name", host, name)?;
        }
        for (uri, authority) in &names.uris {
            check("URI", uri, uri_domain(authority).map(Name::UriHost))?;
        }
        for address in &names.mail_addresses {
            check(
                "email address",
                address,
                Mailbox::parse(address).map(Name::Mailbox),
            )?;
        }
        Ok(())
    }

    fn fault(&self, name: &Name) -> Option<&'static str> {
        let permits = self
            .permitted
            .iter()
            .filter_map(|it| it.matches(name, is_within));
        let mut excludes = self
            .excluded
            .iter()
            .filter_map(|it| it.matches(name, may_be_within));
        // A type of name without a permitted subtree is not restricted.
        if permits.max() == Some(false) {
            Some("is not permitted by any constraint")
        } else {
            excludes
                .any(|it| it)
                .then_some("is excluded by a constraint")
        }
    }
}

impl Subtree {
    fn decode(list: &mut Elements<'_>) -> Option<Self> {
        let (tag, value) = list.sequence()?.any()?;
        let domain = || ascii(&value.to_ascii_lowercase()).filter(|it| is_domain_constraint(it));
        Some(match tag {
            DNS => Self::Host(domain()?),
            MAIL if value.contains(&b'@') => Self::Mailbox(Mailbox::parse(&ascii(value)?)?),
            MAIL => Self::MailDomain(domain()?),
            URI => Self::UriDomain(domain().filter(|it| it.parse::<IpAddr>().is_err())?),
            IP => {
                let (address, mask) = value.split_at(value.len() / 2);
                let mask = left_aligned_bits(ip_address(mask)?);
                let prefix_bits = mask.leading_ones();
                let address = ip_address(address).filter(|_| mask.count_ones() == prefix_bits)?;
                Self::Network {
                    address,
                    prefix_bits,
                }
            }
            _ => Self::Unsupported,
        })
    }

    /// Returns `None` if the name is of another type.
    fn matches(&self, name: &Name, in_domain: fn(&str, &str) -> bool) -> Option<bool> {
        Some(match (self, name) {
            (Self::Host(domain), Name::Host(host))
            | (Self::UriDomain(domain), Name::UriHost(host)) => in_domain(host, domain),
            (Self::MailDomain(domain), Name::Mailbox(mailbox)) => {
                in_domain(&mailbox.domain, domain)
            }
            (Self::Mailbox(only), Name::Mailbox(mailbox)) => only == mailbox,
            (
                Self::Network {
                    address,
                    prefix_bits,
                },
                Name::Address(other),
            ) => {
                // IPv4, IPv6, and IPv4 within IPv6 are three separate spaces.
                let space = |it: &IpAddr| (it.is_ipv4(), it.to_canonical().is_ipv4());
                let difference = left_aligned_bits(*address) ^ left_aligned_bits(*other);
                space(address) == space(other) && difference.leading_zeros() >= *prefix_bits
            }
            _ => return None,
        })
    }
}

fn is_within(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|front| {
        domain.is_empty() || domain.starts_with('.') || front.is_empty() || front.ends_with('.')
    })
}

/// Like [`is_within`], but also true for a wildcard that can stand for `domain`.
fn may_be_within(host: &str, domain: &str) -> bool {
    let is_sibling = || match (host.split_once('.'), domain.split_once('.')) {
        (Some((_, parent)), Some((_, other_parent))) => parent == other_parent,
        _ => false,
    };
    is_within(host, domain) || host.starts_with('*') && is_sibling()
}

/// Returns `None` if the URI has no host, or an IP address in its place.
fn uri_domain(authority: &str) -> Option<String> {
    let host = authority
        .rsplit_once(':')
        .map_or(authority, |(host, _)| host);
    let is_name = !authority.is_empty()
        && !host.contains([':', '['])
        && (host == authority || !host.contains(']'))
        && host.parse::<IpAddr>().is_err();
    (is_name && is_domain(host)).then(|| host.to_ascii_lowercase())
}

fn ascii(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec())
        .ok()
        .filter(|it| it.is_ascii())
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

fn left_aligned_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::uri_domain;

    #[test]
    fn uri_with_a_stray_bracket_before_its_port_has_no_domain() {
        assert_eq!(uri_domain("A.b:80").as_deref(), Some("a.b"));
        assert_eq!(uri_domain("a]b").as_deref(), Some("a]b"));
        assert_eq!(uri_domain("a]b:80"), None);
    }
}
