//! Parses members, `NAME=HOST[:CLIENT_PORT[:PEER_PORT[:METRICS_PORT]]][,OTHER_HOST...]`, from arguments and from `members.txt`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use kvorum_proto::address;

const CLIENT_PORT: u16 = 2379;
/// Begins the line of a read replica in `members.txt`.
const REPLICA: &str = "replica ";
/// The longest common name that X.509 allows.
const NAME_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Address(IpAddr),
    Name(String),
}

/// A member's name and addresses.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) name: String,
    host: Host,
    pub(crate) client_port: u16,
    pub(crate) peer_port: u16,
    /// `None` until one is chosen, and for a member that has none.
    metrics_port: Option<u16>,
    pub(crate) is_replica: bool,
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
        let ports = Vec::from_iter(ports.split(':'));
        if !ports[0].is_empty() || ports.len() > 4 {
            return Err("expected HOST[:CLIENT_PORT[:PEER_PORT[:METRICS_PORT]]]".to_owned());
        }
        let port = |at: usize| ports.get(at).map(|it| parse_port(it)).transpose();
        let (client_port, peer_port) = (port(1)?.unwrap_or(CLIENT_PORT), port(2)?);
        Ok(Self {
            name: name.to_owned(),
            host: Host::parse(host)?,
            client_port,
            peer_port: peer_port
                .or(client_port.checked_add(1))
                .ok_or("the peer port is missing")?,
            metrics_port: port(3)?,
            is_replica: false,
            other_hosts: Vec::new(),
        })
    }

    pub(crate) fn host(&self) -> impl fmt::Display {
        &self.host
    }

    pub(crate) fn is_on_loopback(&self) -> bool {
        match &self.host {
            Host::Address(address) => address.is_loopback(),
            Host::Name(name) => name == "localhost",
        }
    }

    pub(crate) fn url(&self, port: u16) -> String {
        format!("https://{}:{port}", self.host)
    }

    pub(super) fn listen_url(&self, port: u16) -> String {
        match self.host {
            // The server cannot bind to a name.
            Host::Name(_) if !self.is_on_loopback() => format!("https://0.0.0.0:{port}"),
            _ => self.url(port),
        }
    }

    /// Includes the loopback address, which is in the server's certificate, for `etcdctl` on the member's own host.
    pub(super) fn client_listen_urls(&self) -> String {
        let (own, port) = (self.listen_url(self.client_port), self.client_port);
        match self.host {
            Host::Address(_) if !self.is_on_loopback() => format!("{own},https://127.0.0.1:{port}"),
            _ => own,
        }
    }

    /// Without TLS, so that probes and Prometheus need no certificate. The port shows no data.
    pub(super) fn metrics_listen_url(&self) -> String {
        let url = self
            .metrics_port
            .map(|port| self.listen_url(port).replacen("https", "http", 1));
        url.unwrap_or_default()
    }

    fn ports(&self) -> impl Iterator<Item = u16> {
        [self.client_port, self.peer_port]
            .into_iter()
            .chain(self.metrics_port)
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
        let role = if self.is_replica { REPLICA } else { "" };
        write!(f, "{role}{}={}", self.name, self.host)?;
        self.ports().try_for_each(|port| write!(f, ":{port}"))?;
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
    let text = text.replace("\r\n", "\n");
    let mut members = Vec::new();
    for (line, number) in text.split(['\n', '\r']).zip(1..) {
        members.extend(parse_line(line).map_err(|error| format!("line {number}: {error}"))?);
    }
    check_cluster(&members)?;
    Ok(members)
}

fn parse_line(line: &str) -> Result<Vec<Member>, String> {
    let text = line.split('#').next().unwrap_or_default().trim_start();
    let replicas = text
        .strip_prefix(REPLICA)
        .filter(|rest| !rest.trim_start().starts_with('='));
    let mut members = parse_members(replicas.unwrap_or(text))?;
    members
        .iter_mut()
        .for_each(|it| it.is_replica = replicas.is_some());
    Ok(members)
}

/// Takes a member out of the text of a valid `members.txt`.
pub(super) fn without_member(text: &str, name: &str) -> String {
    let rewrite = |line: &str| match parse_line(line) {
        Ok(members) if members.iter().any(|it| it.name == name) => members
            .iter()
            .filter(|it| it.name != name)
            .map(|it| it.to_string() + "\n")
            .collect(),
        _ => line.to_owned(),
    };
    text.replace("\r\n", "\n")
        .split_inclusive(['\n', '\r'])
        .map(rewrite)
        .collect()
}

/// Gives each member from `first` on the first free port after its peer port, unless it has a metrics port.
pub(super) fn choose_metrics_ports(members: &mut [Member], first: usize) {
    for index in first..members.len() {
        let member = &members[index];
        let neighbours = || members.iter().filter(|it| it.host == member.host);
        let mut ports = (member.peer_port..=u16::MAX).chain((1024..member.peer_port).rev());
        let free = ports.find(|port| neighbours().flat_map(Member::ports).all(|it| it != *port));
        members[index].metrics_port = member.metrics_port.or(free);
    }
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
        for port in member.ports() {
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
