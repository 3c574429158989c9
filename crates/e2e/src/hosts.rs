//! Simulates one host per member with network namespaces on a bridge.
//!
//! Unlike [`network`](crate::network), which proxies TCP, this drops packets like a broken switch:
//! connections stay open, handshakes go unanswered, and data is retransmitted after healing. Packets are
//! dropped silently, in one direction, by pointing the sender's neighbor entry at an unused MAC address.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::peers::record_skip;

const UNUSED_MAC: &str = "02:00:00:00:00:01";
/// Last octet of the test process's address on the bridge.
const OWN: usize = 254;
/// The index that stands for the test process as the receiver of packets.
pub const TEST_PROCESS: usize = OWN - 1;

/// Hosts that can reach each other and the test process. Dropping this deletes them.
pub struct NamespaceHosts {
    /// Prefix of all interface and namespace names.
    name_prefix: String,
    /// The first three octets of all simulated hosts' IPv4 addresses.
    net: String,
    size: usize,
    has_ipv6: bool,
}

impl NamespaceHosts {
    /// Creates up to 99 hosts. Records a skip and returns `None` if network namespaces are unsupported or not permitted.
    pub fn new(size: usize) -> Option<Self> {
        // The kernel deletes interfaces asynchronously, so never reuse a name.
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let (pid, count) = (std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let number = pid.wrapping_add(count.wrapping_mul(7919));
        let hosts = Self {
            // Interface names are limited to 15 characters.
            name_prefix: format!("kv{}n{}", pid % 100_000, count % 1000),
            net: format!("10.{}.{}", 64 + number / 250 % 64, number % 250),
            size,
            has_ipv6: false,
        };
        if !hosts.create_bridge_and_namespaces() {
            record_skip("namespace_hosts", "needs network namespaces and a bridge");
            return None;
        }
        Some(hosts)
    }

    fn create_bridge_and_namespaces(&self) -> bool {
        let (bridge, own) = (self.bridge_name(), format!("{}.{OWN}/24", self.net));
        let has_bridge = run_ip_command(&["link", "add", &bridge, "type", "bridge"])
            && run_ip_command(&["address", "add", &own, "dev", &bridge])
            && run_ip_command(&["link", "set", &bridge, "up"]);
        has_bridge && (0..self.size).all(|index| self.create_namespace(index))
    }

    fn create_namespace(&self, index: usize) -> bool {
        let (name, address) = (
            self.namespace_name(index),
            format!("{}/24", self.address(index)),
        );
        run_ip_command(&["netns", "add", &name])
            && run_ip_command(&[
                "link", "add", &name, "type", "veth", "peer", "name", "eth0", "netns", &name,
            ])
            && run_ip_command(&["link", "set", &name, "master", &self.bridge_name(), "up"])
            && run_ip_command(&["-n", &name, "address", "add", &address, "dev", "eth0"])
            && run_ip_command(&["-n", &name, "link", "set", "eth0", "up"])
            && run_ip_command(&["-n", &name, "link", "set", "lo", "up"])
    }

    fn bridge_name(&self) -> String {
        format!("{}b", self.name_prefix)
    }

    fn namespace_name(&self, index: usize) -> String {
        format!("{}x{index}", self.name_prefix)
    }

    /// The IP address of a simulated host.
    pub fn address(&self, index: usize) -> String {
        format!("{}.{}", self.net, index + 1)
    }

    /// The IP address at which the simulated hosts reach the test process.
    pub fn test_process_address(&self) -> String {
        format!("{}.{OWN}", self.net)
    }

    /// Adds and returns a secondary IP address for a simulated host. The kernel never picks it as the default
    /// source.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn add_secondary_address(&self, index: usize) -> String {
        let address = format!("{}.{}", self.net, index + 101);
        let (name, network) = (self.namespace_name(index), format!("{address}/24"));
        assert!(run_ip_command(&[
            "-n", &name, "address", "add", &network, "dev", "eth0"
        ]));
        address
    }

    /// Adds and returns another IP address at which the simulated hosts reach the test process.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn add_test_process_address(&self) -> String {
        let address = format!("{}.{}", self.net, OWN - 1);
        let network = format!("{address}/24");
        assert!(run_ip_command(&[
            "address",
            "add",
            &network,
            "dev",
            &self.bridge_name()
        ]));
        address
    }

    /// Gives each host its [`ipv6_address`](Self::ipv6_address). Returns `false` if the kernel has no IPv6.
    pub fn enable_ipv6(&mut self) -> bool {
        self.has_ipv6 = (0..self.size).all(|index| {
            let (name, network) = (
                self.namespace_name(index),
                format!("{}/64", self.ipv6_address(index)),
            );
            run_ip_command(&[
                "-n", &name, "address", "add", &network, "dev", "eth0", "nodad",
            ])
        });
        self.has_ipv6
    }

    /// An address that only the other simulated hosts can reach.
    pub fn ipv6_address(&self, index: usize) -> String {
        format!("fd6b::{:x}", index + 1)
    }

    /// Returns the command prefix that runs a program on a host.
    pub fn command_prefix(&self, index: usize) -> Vec<String> {
        let words = ["ip", "netns", "exec", &self.namespace_name(index)];
        words.map(str::to_owned).to_vec()
    }

    /// Like [`Self::command_prefix`], but the program keeps its mounts, and so still sees its cgroup.
    pub fn network_only_prefix(&self, index: usize) -> Vec<String> {
        let namespace = format!("--net=/run/netns/{}", self.namespace_name(index));
        vec!["nsenter".to_owned(), namespace]
    }

    /// Limits the IPv4 traffic from one host to another. Excess packets are queued.
    ///
    /// # Panics
    /// If `tc` fails.
    pub fn throttle(&self, from: usize, to: usize, kilobits_per_second: u32) {
        let (class, address) = (format!("1:{}", to + 1), self.address(to));
        // This fails if another link of the host is throttled already.
        self.run_tc_command(from, "qdisc add dev eth0 root handle 1: htb");
        for line in [
            format!(
                "class add dev eth0 parent 1: classid {class} htb rate {kilobits_per_second}kbit"
            ),
            format!(
                "filter add dev eth0 parent 1: protocol ip u32 match ip dst {address} flowid {class}"
            ),
        ] {
            assert!(self.run_tc_command(from, &line), "tc {line} failed");
        }
    }

    /// Like [`Self::throttle`], but excess packets are dropped, so that small messages are hardly delayed.
    ///
    /// # Panics
    /// If `tc` fails.
    pub fn throttle_with_short_queue(&self, from: usize, to: usize, kilobits_per_second: u32) {
        self.throttle(from, to, kilobits_per_second);
        let line = format!(
            "qdisc add dev eth0 parent 1:{} tbf rate {kilobits_per_second}kbit burst 32kbit latency 200ms",
            to + 1
        );
        assert!(self.run_tc_command(from, &line), "tc {line} failed");
    }

    /// Ends all throttling.
    pub fn unthrottle(&self) {
        for index in 0..self.size {
            // This fails on a host that is not throttled.
            self.run_tc_command(index, "qdisc delete dev eth0 root");
        }
    }

    fn run_tc_command(&self, index: usize, line: &str) -> bool {
        let name = self.namespace_name(index);
        let words = ["netns", "exec", &name, "tc"].into_iter();
        run_ip_command(&Vec::from_iter(words.chain(line.split(' '))))
    }

    /// Drops all packets from one host to another.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn drop_packets(&self, from: usize, to: usize) {
        self.drop_ipv4_packets(from, to);
        self.drop_ipv6_packets(from, to);
    }

    /// Like [`Self::drop_packets`], but IPv6 still gets through.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn drop_ipv4_packets(&self, from: usize, to: usize) {
        self.misdirect(from, &self.address(to));
    }

    /// Like [`Self::drop_packets`], but IPv4 still gets through.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn drop_ipv6_packets(&self, from: usize, to: usize) {
        if self.has_ipv6 {
            self.misdirect(from, &self.ipv6_address(to));
        }
    }

    fn misdirect(&self, from: usize, address: &str) {
        let name = self.namespace_name(from);
        let entry = [
            "replace",
            address,
            "lladdr",
            UNUSED_MAC,
            "dev",
            "eth0",
            "nud",
            "permanent",
        ];
        assert!(run_ip_command(
            &[&["-n", &name, "neigh"], &entry[..]].concat()
        ));
    }

    /// Stops dropping packets.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn heal(&self) {
        for index in 0..self.size {
            let name = self.namespace_name(index);
            assert!(run_ip_command(&[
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

impl Drop for NamespaceHosts {
    fn drop(&mut self) {
        for index in 0..self.size {
            run_ip_command(&["netns", "delete", &self.namespace_name(index)]);
        }
        run_ip_command(&["link", "delete", &self.bridge_name()]);
    }
}

fn run_ip_command(words: &[&str]) -> bool {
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
    fn can_connect(hosts: &NamespaceHosts, from: usize, port: u16, seconds: &str) -> bool {
        let wrapper = hosts.command_prefix(from);
        let script = format!("exec 3<>/dev/tcp/{}.{OWN}/{port}", hosts.net);
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]);
        command.args(["timeout", seconds, "bash", "-c", &script]);
        command.stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    }

    #[test]
    fn packet_loss_blocks_connections_until_healed() {
        let Some(hosts) = NamespaceHosts::new(1) else {
            return;
        };
        let listener = TcpListener::bind((format!("{}.{OWN}", hosts.net), 0))
            .expect("failed to bind on the bridge");
        let port = listener.local_addr().expect("socket is bound").port();
        assert!(can_connect(&hosts, 0, port, "60"));
        hosts.drop_packets(0, TEST_PROCESS);
        assert!(!can_connect(&hosts, 0, port, "1"));
        hosts.heal();
        assert!(can_connect(&hosts, 0, port, "60"));
    }
}
