//! Simulates one host per member with network namespaces on a bridge.
//!
//! Unlike [`network`](crate::network), which proxies TCP, this drops packets like a broken switch:
//! connections stay open, handshakes go unanswered, and data is retransmitted after healing. Packets are
//! dropped silently, in one direction, by pointing the sender's neighbor entry at an unused MAC address.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

const NOWHERE: &str = "02:00:00:00:00:01";
/// Last octet of the test process's address on the bridge.
const OWN: usize = 254;

/// Hosts that can reach each other and the test process. Dropping this deletes them.
pub struct Hosts {
    /// Prefix of all interface and namespace names.
    mark: String,
    /// The first three octets of all addresses.
    net: String,
    size: usize,
}

impl Hosts {
    /// Creates up to 99 hosts. Returns `None` if network namespaces are unsupported or not permitted.
    pub fn new(size: usize) -> Option<Self> {
        // The kernel deletes interfaces asynchronously, so never reuse a name.
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let (pid, count) = (std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let number = pid.wrapping_add(count.wrapping_mul(7919));
        let hosts = Self {
            // Interface names are limited to 15 characters.
            mark: format!("kv{}n{}", pid % 100_000, count % 1000),
            net: format!("10.{}.{}", 64 + number / 250 % 64, number % 250),
            size,
        };
        hosts.build().then_some(hosts)
    }

    fn build(&self) -> bool {
        let (bridge, own) = (self.bridge(), format!("{}.{OWN}/24", self.net));
        let has_bridge = ip(&["link", "add", &bridge, "type", "bridge"])
            && ip(&["address", "add", &own, "dev", &bridge])
            && ip(&["link", "set", &bridge, "up"]);
        has_bridge && (0..self.size).all(|index| self.add(index))
    }

    fn add(&self, index: usize) -> bool {
        let (name, address) = (self.name(index), format!("{}/24", self.address(index)));
        ip(&["netns", "add", &name])
            && ip(&[
                "link", "add", &name, "type", "veth", "peer", "name", "eth0", "netns", &name,
            ])
            && ip(&["link", "set", &name, "master", &self.bridge(), "up"])
            && ip(&["-n", &name, "address", "add", &address, "dev", "eth0"])
            && ip(&["-n", &name, "link", "set", "eth0", "up"])
            && ip(&["-n", &name, "link", "set", "lo", "up"])
    }

    fn bridge(&self) -> String {
        format!("{}b", self.mark)
    }

    fn name(&self, index: usize) -> String {
        format!("{}x{index}", self.mark)
    }

    /// Address of a host.
    pub fn address(&self, index: usize) -> String {
        format!("{}.{}", self.net, index + 1)
    }

    /// The address at which the hosts reach the test.
    pub fn test_address(&self) -> String {
        format!("{}.{OWN}", self.net)
    }

    /// Adds and returns a secondary address, which the kernel never picks as the default source.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn add_address(&self, index: usize) -> String {
        let address = format!("{}.{}", self.net, index + 101);
        let (name, network) = (self.name(index), format!("{address}/24"));
        assert!(ip(&[
            "-n", &name, "address", "add", &network, "dev", "eth0"
        ]));
        address
    }

    /// Returns the command prefix that runs a program on a host.
    pub fn wrapper(&self, index: usize) -> Vec<String> {
        let words = ["ip", "netns", "exec", &self.name(index)];
        words.map(str::to_owned).to_vec()
    }

    /// Drops all packets from one host to another.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn lose(&self, from: usize, to: usize) {
        let (name, address) = (self.name(from), self.address(to));
        let entry = [
            "replace",
            &address,
            "lladdr",
            NOWHERE,
            "dev",
            "eth0",
            "nud",
            "permanent",
        ];
        assert!(ip(&[&["-n", &name, "neigh"], &entry[..]].concat()));
    }

    /// Stops dropping packets.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn heal(&self) {
        for index in 0..self.size {
            let name = self.name(index);
            assert!(ip(&[
                "-n",
                &name,
                "neigh",
                "flush",
                "dev",
                "eth0",
                "nud",
                "permanent"
            ]));
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for index in 0..self.size {
            ip(&["netns", "delete", &self.name(index)]);
        }
        ip(&["link", "delete", &self.bridge()]);
    }
}

fn ip(words: &[&str]) -> bool {
    let mut command = Command::new("ip");
    command.args(words).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;

    /// Whether a host can connect to the test process within `seconds`.
    fn reaches(hosts: &Hosts, from: usize, port: u16, seconds: &str) -> bool {
        let wrapper = hosts.wrapper(from);
        let script = format!("exec 3<>/dev/tcp/{}.{OWN}/{port}", hosts.net);
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]);
        command.args(["timeout", seconds, "bash", "-c", &script]);
        command.stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    }

    #[test]
    fn what_is_lost_arrives_again_when_healed() {
        let Some(hosts) = Hosts::new(1) else {
            eprintln!("skipped: network namespaces are unavailable");
            return;
        };
        let listener = TcpListener::bind((format!("{}.{OWN}", hosts.net), 0)).expect("failed to bind on the bridge");
        let port = listener.local_addr().expect("socket is bound").port();
        assert!(reaches(&hosts, 0, port, "60"));
        // This index maps to the test process's address.
        hosts.lose(0, OWN - 1);
        assert!(!reaches(&hosts, 0, port, "1"));
        hosts.heal();
        assert!(reaches(&hosts, 0, port, "60"));
    }
}
