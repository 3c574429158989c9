//! Parses members, `NAME=HOST[:CLIENT_PORT[:PEER_PORT]][,OTHER_HOST...]`, from arguments and from `members.txt`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use kvorum_proto::address;

const CLIENT_PORT: u16 = 2379;
/// The longest common name that X.509 allows.
const NAME_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Address(IpAddr),
    Name(String),
}

/// A member's name and addresses.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: String,
    host: Host,
    pub(super) client_port: u16,
    pub(super) peer_port: u16,
    /// Further names and addresses for its certificates.
    other_hosts: Vec<Host>,
}

impl Member {
    fn parse(name: &str, address: &str) -> Result<Self, String> {
        check_name(name)?;
        if address.contains('/') {
            return Err("expected a host or an IP address, not a URL".to_owned());
        }
        let host_end = match address.find(']') {
            Some(bracket) => bracket + 1,
            None if address.parse::<Ipv6Addr>().is_ok() => address.len(),
            None => address.find(':').unwrap_or(address.len()),
        };
        let (host, ports) = address.split_at(host_end);
        let (client_port, peer_port) = match ports.split(':').collect::<Vec<_>>()[..] {
            [""] => (CLIENT_PORT, None),
            ["", client] => (parse_port(client)?, None),
            ["", client, peer] => (parse_port(client)?, Some(parse_port(peer)?)),
            _ => return Err("expected HOST[:CLIENT_PORT[:PEER_PORT]]".to_owned()),
        };
        Ok(Self {
            name: name.to_owned(),
            host: Host::parse(host)?,
            client_port,
            peer_port: peer_port
                .or(client_port.checked_add(1))
                .ok_or("the peer port is missing")?,
            other_hosts: Vec::new(),
        })
    }

    pub(super) fn host(&self) -> impl fmt::Display {
        &self.host
    }

    pub(super) fn is_on_loopback(&self) -> bool {
        match &self.host {
            Host::Address(address) => address.is_loopback(),
            Host::Name(name) => name == "localhost",
        }
    }

    pub(super) fn url(&self, port: u16) -> String {
        format!("https://{}:{port}", self.host)
    }

    pub(super) fn listen_url(&self, port: u16) -> String {
        match self.host {
            // The server cannot bind to a name.
            Host::Name(_) if !self.is_on_loopback() => format!("https://0.0.0.0:{port}"),
            _ => self.url(port),
        }
    }

    /// The subject alternative names of a certificate.
    pub(super) fn certificate_hosts(&self, with_loopback: bool) -> Vec<String> {
        let hosts = self.other_hosts.iter().chain([&self.host]);
        let mut hosts: Vec<_> = hosts
            .map(|host| host.to_string().replace(['[', ']'], ""))
            .collect();
        if with_loopback {
            hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        }
        hosts.sort();
        hosts.dedup();
        hosts
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}={}:{}:{}",
            self.name, self.host, self.client_port, self.peer_port
        )?;
        self.other_hosts
            .iter()
            .try_for_each(|host| write!(f, ",{host}"))
    }
}

impl Host {
    fn parse(text: &str) -> Result<Self, String> {
        let bare = text
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        if let Ok(address) = bare.unwrap_or(text).parse::<IpAddr>() {
            return match address.is_unspecified() {
                true => Err(format!("other hosts cannot connect to {address}")),
                false => Ok(Self::Address(address)),
            };
        }
        let name = address::Host::parse(text)?
            .resolvable()
            .to_ascii_lowercase();
        let name = name.strip_suffix('.').unwrap_or(&name);
        let is_mistyped_address = name
            .chars()
            .all(|letter| letter.is_ascii_digit() || letter == '.');
        if is_mistyped_address || !name.split('.').all(|label| is_word(label, "-_")) {
            return Err(format!("{text:?} is not a host name or an IP address"));
        }
        Ok(Self::Name(name.to_owned()))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
            Self::Address(address) => address.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// Parses an argument or a line. Like `--initial-cluster`, it may have several members with commas between them.
pub(super) fn parse_members(text: &str) -> Result<Vec<Member>, String> {
    let invalid = |reason: String| format!("invalid member {:?}: {reason}", text.trim());
    let mut members: Vec<Member> = Vec::new();
    for item in text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
    {
        match (item.split_once('='), members.last_mut()) {
            (Some((name, address)), _) => {
                members.push(Member::parse(name.trim(), address.trim()).map_err(invalid)?);
            }
            (None, Some(last)) => last.other_hosts.push(Host::parse(item).map_err(invalid)?),
            (None, None) => return Err(invalid("expected NAME=HOST".to_owned())),
        }
    }
    Ok(members)
}

pub(super) fn parse_member_file(text: &str) -> Result<Vec<Member>, String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut members = Vec::new();
    for (line, number) in text.split(['\n', '\r']).zip(1..) {
        let parsed = parse_members(line.split('#').next().unwrap_or_default());
        members.extend(parsed.map_err(|error| format!("line {number}: {error}"))?);
    }
    check_cluster(&members)?;
    Ok(members)
}

/// Checks that the members can form one cluster.
pub(super) fn check_cluster(members: &[Member]) -> Result<(), String> {
    let first = members
        .first()
        .ok_or("expected members, such as m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3")?;
    let mut ports = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        let Member { name, host, .. } = member;
        if members[..index].iter().any(|earlier| earlier.name == *name) {
            return Err(format!("there is already a member named {name}"));
        }
        if member.is_on_loopback() != first.is_on_loopback() {
            return Err(format!(
                "only one of {} and {name} is on loopback, which other hosts cannot reach",
                first.name
            ));
        }
        for port in [member.client_port, member.peer_port] {
            if let Some(other) = ports.insert((host, port), name) {
                return Err(format!(
                    "{other} and {name} both use {host}:{port}\nChoose other ports with {name}=HOST:CLIENT_PORT:PEER_PORT."
                ));
            }
        }
    }
    Ok(())
}

/// Checks the name of a member or a client, which also names its directory.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name.len() <= NAME_BYTES_MAX && is_word(name, "-_.@:") {
        return Ok(());
    }
    Err(format!(
        "the name {name:?} must have 1 to {NAME_BYTES_MAX} ASCII letters, digits or -_.@: and begin with a letter or digit"
    ))
}

fn is_word(text: &str, punctuation: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter))
}

fn parse_port(text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|&port| port > 0);
    port.ok_or_else(|| format!("{text:?} is not a port from 1 to 65535"))
}
