//! Ports for test servers.
//!
//! A server binds its port some time after the test picked it, and releases it during a restart. So that no other test
//! process takes it meanwhile, each process claims whole blocks of ports until it exits.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// Below the kernel's ephemeral port range.
const PORTS: Range<u16> = 18_000..32_000;
const BLOCK_PORTS: u16 = 20;
const BLOCKS: u16 = (PORTS.end - PORTS.start) / BLOCK_PORTS;

/// Hands out each port of its blocks once.
struct PortAllocator {
    unused: Range<u16>,
    /// One socket per block, bound to an abstract name. Like a port, the name is exclusive within a network namespace,
    /// and the kernel releases it however the process ends.
    claims: Vec<UnixDatagram>,
}

impl PortAllocator {
    const fn new() -> Self {
        Self {
            unused: 0..0,
            claims: Vec::new(),
        }
    }

    fn next_port(&mut self) -> u16 {
        loop {
            match self.unused.next() {
                Some(port) if TcpListener::bind(("127.0.0.1", port)).is_ok() => return port,
                Some(_) => {}
                None => self.claim_block(),
            }
        }
    }

    fn claim_block(&mut self) {
        // Starting at a different block in each process avoids ports whose last server is still exiting.
        let first = (std::process::id() % u32::from(BLOCKS)) as u16;
        for block in (first..BLOCKS).chain(0..first) {
            let start = PORTS.start + block * BLOCK_PORTS;
            let name = SocketAddr::from_abstract_name(format!("kvorum-e2e-ports-{start}"));
            if let Ok(claim) = name.and_then(|name| UnixDatagram::bind_addr(&name)) {
                self.claims.push(claim);
                self.unused = start..start + BLOCK_PORTS;
                return;
            }
        }
        panic!("no free port for a test server");
    }
}

/// Returns an unused port that no other test gets while this process runs.
///
/// # Panics
/// If no port is free.
pub fn free_port() -> u16 {
    static ALLOCATOR: Mutex<PortAllocator> = Mutex::new(PortAllocator::new());
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    allocator.next_port()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::PortAllocator;

    #[test]
    fn two_allocators_never_return_the_same_port() {
        let mut allocators = [PortAllocator::new(), PortAllocator::new()];
        let ports: BTreeSet<u16> = (0..100)
            .map(|turn| allocators[turn % 2].next_port())
            .collect();
        assert_eq!(ports.len(), 100);
    }
}
