//! A TCP proxy between members that injects network faults.
//!
//! Each member advertises a proxy port instead of its own. The dialing member is identified by asking the
//! kernel which process owns the socket, so the proxy need not understand the peer protocol. Each direction
//! has its own [`LinkFaults`], so partitions can be one-way.
//!
//! TCP never loses or reorders bytes within a connection. Loss is therefore modeled as a stall or a reset,
//! and reordering as different delays on the connections between two members. Like a handshake, a new
//! connection needs both directions; until then the dialer sees silence. Stalled bytes are delivered after
//! healing, even if the sender has given up.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{MemberPids, TestCluster};
use crate::rng::TestRng;
use crate::socket_inode;

/// Read buffer size.
const CHUNK_BYTES: usize = 64 << 10;
/// Chunks in flight per direction before the sender gets backpressure.
const CHUNKS_MAX: usize = 64;
/// Delay between attempts to identify a dialing member, which may dial before its PID is registered.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_millis(2);
const LOOKUP_ATTEMPTS: u32 = 100;
/// Maximum number of concurrent lookups of a connection's dialing member. Without a limit, slow lookups on a
/// busy machine make members redial, which adds more lookups.
const LOOKUPS_AT_ONCE: usize = 8;

/// Faults injected in one direction between two members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    /// Whether the link is partitioned. Data is held back until it is healed.
    pub is_cut: bool,
    /// Minimum latency that the proxy adds to each chunk of data.
    pub delay: Duration,
    /// Maximum random extra delay per chunk.
    pub jitter: Duration,
    /// Each chunk resets the connection with probability 1/N. 0 disables resets.
    pub reset_one_in: u64,
}

#[derive(Clone, Debug, Default)]
struct LinkFaultTable {
    /// The injected faults by sending and receiving member. Links without an entry are healthy.
    by_link: BTreeMap<(usize, usize), LinkFaults>,
    /// Incremented to reset all connections.
    reset_generation: u64,
}

impl LinkFaultTable {
    fn faults_for(&self, direction: LinkDirection) -> LinkFaults {
        let path = self.by_link.get(&(direction.from, direction.to));
        path.copied().unwrap_or_default()
    }
}

/// One direction of the network link between two members.
#[derive(Clone, Copy, Debug)]
struct LinkDirection {
    from: usize,
    to: usize,
}

impl LinkDirection {
    fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
        }
    }
}

/// Proxies all peer traffic of one cluster.
pub struct FaultInjectingProxy {
    paths: watch::Sender<LinkFaultTable>,
    size: usize,
    broken: Arc<AtomicU64>,
    runtime: Runtime,
}

impl FaultInjectingProxy {
    /// Routes the cluster's peer traffic through the proxy. Call it before starting any member.
    ///
    /// # Panics
    /// If ports or threads cannot be allocated.
    pub fn between_members(cluster: &mut TestCluster, seed: u64) -> Self {
        let network = Self::new(cluster.size());
        for index in 0..cluster.size() {
            let target = cluster.peer_port(index);
            let pids = cluster.member_pids();
            let identify_dialer =
                move |dialer, proxy_address| find_dialing_member(dialer, proxy_address, &pids);
            let port = network.start_proxy_for_member(index, target, seed, identify_dialer);
            cluster.set_advertised_peer_port(index, port);
        }
        network
    }

    fn new(size: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(LOOKUPS_AT_ONCE)
            .thread_name("network")
            .enable_all()
            .build();
        Self {
            paths: watch::Sender::new(LinkFaultTable::default()),
            size,
            broken: Arc::default(),
            runtime: runtime.expect("failed to build runtime"),
        }
    }

    /// Proxies connections to a member's `target` port. Returns the proxy's port.
    fn start_proxy_for_member(
        &self,
        index: usize,
        target: u16,
        seed: u64,
        identify_dialer: impl Fn(SocketAddr, SocketAddr) -> Option<usize> + Send + Sync + 'static,
    ) -> u16 {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"));
        let listener = listener.expect("failed to bind the fault proxy's listener");
        let proxy_address = listener
            .local_addr()
            .expect("the fault proxy's listener must have a local address");
        let paths = self.paths.subscribe();
        let broken = Arc::clone(&self.broken);
        let identify_dialer = Arc::new(identify_dialer);
        self.runtime.spawn(async move {
            let mut rng = TestRng::new(seed.wrapping_add(index as u64));
            while let Ok((socket, dialer)) = listener.accept().await {
                let (identify_dialer, rng) =
                    (Arc::clone(&identify_dialer), TestRng::new(rng.next_u64()));
                let (paths, broken) = (paths.clone(), Arc::clone(&broken));
                tokio::spawn(async move {
                    // Identifying the dialing member reads `/proc`, which must not block the runtime.
                    let from = spawn_blocking(move || identify_dialer(dialer, proxy_address)).await;
                    if let Ok(Some(from)) = from {
                        let direction = LinkDirection { from, to: index };
                        proxy_connection(socket, target, direction, paths, rng, broken).await;
                    }
                });
            }
        });
        proxy_address.port()
    }

    /// Sets the faults for one direction between two members.
    pub fn set_link_faults(&self, from: usize, to: usize, faults: LinkFaults) {
        self.paths.send_modify(|paths| {
            paths.by_link.insert((from, to), faults);
        });
    }

    fn set_matching_link_faults(
        &self,
        faults: LinkFaults,
        is_affected: impl Fn(LinkDirection) -> bool,
    ) {
        for from in 0..self.size {
            for to in (0..self.size).filter(|&to| to != from) {
                if is_affected(LinkDirection { from, to }) {
                    self.set_link_faults(from, to, faults);
                }
            }
        }
    }

    /// Cuts these members off from all others, not from each other.
    pub fn isolate(&self, indexes: &[usize]) {
        self.set_matching_link_faults(CUT, |direction| {
            indexes.contains(&direction.from) != indexes.contains(&direction.to)
        });
    }

    /// Cuts both directions between two members. Their other links stay up.
    pub fn partition_pair(&self, one: usize, other: usize) {
        self.set_matching_link_faults(CUT, |direction| {
            [(one, other), (other, one)].contains(&(direction.from, direction.to))
        });
    }

    /// Blocks everything that the member sends. It still receives.
    pub fn block_outbound(&self, index: usize) {
        self.set_matching_link_faults(CUT, |direction| direction.from == index);
    }

    /// Blocks everything sent to the member. It can still send.
    pub fn block_inbound(&self, index: usize) {
        self.set_matching_link_faults(CUT, |direction| direction.to == index);
    }

    /// Sets the same faults on all links.
    pub fn set_all_link_faults(&self, faults: LinkFaults) {
        self.set_matching_link_faults(faults, |_| true);
    }

    /// Removes all faults. Connections stay open and stalled data is delivered.
    pub fn heal(&self) {
        self.paths.send_modify(|paths| paths.by_link.clear());
    }

    /// Resets all connections, dropping data in flight.
    pub fn reset_all_connections(&self) {
        self.paths.send_modify(|paths| paths.reset_generation += 1);
    }

    /// The number of connections reset so far.
    pub fn connection_reset_count(&self) -> u64 {
        self.broken.load(Ordering::Relaxed)
    }
}

const CUT: LinkFaults = LinkFaults {
    is_cut: true,
    delay: Duration::ZERO,
    jitter: Duration::ZERO,
    reset_one_in: 0,
};

fn retry_lookup(lookup: impl Fn() -> Option<usize>) -> Option<usize> {
    (0..LOOKUP_ATTEMPTS).find_map(|_| {
        lookup().or_else(|| {
            thread::sleep(LOOKUP_RETRY_DELAY);
            None
        })
    })
}

/// Returns the index of the member whose process owns the dialing socket.
fn find_dialing_member(
    dialer: SocketAddr,
    proxy_address: SocketAddr,
    pids: &MemberPids,
) -> Option<usize> {
    let link = format!(
        "socket:[{}]",
        socket_inode::find_inode(dialer, proxy_address)?
    );
    let owns = |pid: u32| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        let mut links = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        links.find(|found| found.as_os_str() == link.as_str())
    };
    retry_lookup(|| {
        let pids = pids.lock().expect("member PID mutex is poisoned").clone();
        let found = pids.iter().find(|(_, pid)| owns(**pid).is_some());
        found.map(|(index, _)| *index)
    })
}

async fn proxy_connection(
    mut inbound: TcpStream,
    target: u16,
    direction: LinkDirection,
    mut paths: watch::Receiver<LinkFaultTable>,
    mut rng: TestRng,
    broken: Arc<AtomicU64>,
) {
    let breaks = paths.borrow().reset_generation;
    let both_open = |paths: &LinkFaultTable| {
        !paths.faults_for(direction).is_cut && !paths.faults_for(direction.reversed()).is_cut
    };
    let Ok(_) = paths.wait_for(both_open).await else {
        return;
    };
    let Ok(mut outbound) = TcpStream::connect(("127.0.0.1", target)).await else {
        return;
    };
    let _ = (inbound.set_nodelay(true), outbound.set_nodelay(true));
    let (forward_paths, back) = (paths.clone(), paths.clone());
    let reverse_rng = TestRng::new(rng.next_u64());
    let ended = {
        let (near_reader, near_writer) = inbound.split();
        let (far_reader, far_writer) = outbound.split();
        tokio::select! {
            ended = async {
                tokio::try_join!(
                    forward_with_faults(near_reader, far_writer, direction, forward_paths, rng),
                    forward_with_faults(far_reader, near_writer, direction.reversed(), back, reverse_rng),
                )
            } => ended.map(|_| ()),
            _ = paths.wait_for(|paths| paths.reset_generation != breaks) => Err(io::ErrorKind::ConnectionReset.into()),
        }
    };
    if ended.is_err() {
        broken.fetch_add(1, Ordering::Relaxed);
        let _ = (inbound.set_zero_linger(), outbound.set_zero_linger());
    }
}

async fn forward_with_faults(
    mut source: impl AsyncRead + Unpin,
    mut sink: impl AsyncWrite + Unpin,
    direction: LinkDirection,
    mut paths: watch::Receiver<LinkFaultTable>,
    mut rng: TestRng,
) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Bytes)>(CHUNKS_MAX);
    let current = paths.clone();
    let reading = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut due = Instant::now();
        loop {
            let length = source.read(&mut buffer).await?;
            let path = current.borrow().faults_for(direction);
            if path.reset_one_in != 0 && rng.once_in(path.reset_one_in) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            let jitter = path.jitter.mul_f64(rng.random_below(1000) as f64 / 1000.0);
            due = due.max(Instant::now() + path.delay + jitter);
            let chunk = Bytes::copy_from_slice(&buffer[..length]);
            // EOF is queued as an empty chunk, so that it is delayed like data.
            if sender.send((due, chunk)).await.is_err() || length == 0 {
                return io::Result::Ok(());
            }
        }
    };
    let writing = async move {
        while let Some((due, chunk)) = in_flight.recv().await {
            sleep_until(due).await;
            let open = paths
                .wait_for(|paths| !paths.faults_for(direction).is_cut)
                .await;
            open.map_err(|_| io::ErrorKind::ConnectionAborted)?;
            match chunk.is_empty() {
                true => sink.shutdown().await?,
                false => sink.write_all(&chunk).await?,
            }
        }
        io::Result::Ok(())
    };
    tokio::try_join!(reading, writing).map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::sync::Mutex;

    use super::*;

    /// How long to wait before concluding that nothing arrives.
    const SILENCE: Duration = Duration::from_millis(50);
    const LIMIT: Duration = Duration::from_secs(60);

    /// Connects member 0 to member 1 and returns both ends.
    fn connect_through_proxy(network: &FaultInjectingProxy) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
        let target = listener.local_addr().expect("socket is bound").port();
        let port = network.start_proxy_for_member(1, target, 7, |_, _| Some(0));
        let near = TcpStream::connect(("127.0.0.1", port)).expect("failed to connect to the proxy");
        let (far, _) = listener
            .accept()
            .expect("proxy should forward the connection");
        for end in [&near, &far] {
            end.set_read_timeout(Some(LIMIT))
                .expect("failed to set timeout");
        }
        (near, far)
    }

    fn assert_delivers(from: &mut TcpStream, to: &mut TcpStream) {
        from.write_all(b"x").expect("connection should be open");
        let mut byte = [0];
        to.read_exact(&mut byte).expect("byte should arrive");
        assert_eq!(&byte, b"x");
    }

    fn assert_nothing_arrives(end: &mut TcpStream) {
        end.set_read_timeout(Some(SILENCE))
            .expect("failed to set timeout");
        let error = end.read(&mut [0]).expect_err("read should time out");
        assert!(matches!(
            error.kind(),
            ErrorKind::WouldBlock | ErrorKind::TimedOut
        ));
        end.set_read_timeout(Some(LIMIT))
            .expect("failed to set timeout");
    }

    #[test]
    fn one_way_partition_stalls_data_until_healed() {
        let network = FaultInjectingProxy::new(2);
        let (mut near, mut far) = connect_through_proxy(&network);
        assert_delivers(&mut near, &mut far);
        network.block_outbound(0);
        near.write_all(b"late").expect("write should be buffered");
        assert_nothing_arrives(&mut far);
        assert_delivers(&mut far, &mut near);
        network.heal();
        let mut late = [0; 4];
        far.read_exact(&mut late)
            .expect("data should arrive after healing");
        assert_eq!(&late, b"late");
    }

    #[test]
    fn proxy_injected_connection_reset_reaches_both_ends() {
        let network = FaultInjectingProxy::new(2);
        let (mut near, mut far) = connect_through_proxy(&network);
        assert_delivers(&mut near, &mut far);
        network.reset_all_connections();
        for end in [&mut near, &mut far] {
            let error = end.read(&mut [0]).expect_err("connection should be reset");
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        assert_eq!(network.connection_reset_count(), 1);
    }

    #[test]
    fn proxy_with_reset_probability_one_resets_connection_immediately() {
        let network = FaultInjectingProxy::new(2);
        let (mut near, mut far) = connect_through_proxy(&network);
        let path = LinkFaults {
            reset_one_in: 1,
            ..LinkFaults::default()
        };
        network.set_link_faults(1, 0, path);
        assert_delivers(&mut near, &mut far);
        far.write_all(b"lost").expect("write should be buffered");
        let error = near.read(&mut [0]).expect_err("connection should be reset");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }

    #[test]
    fn fault_proxy_forwards_connection_close_as_eof() {
        let network = FaultInjectingProxy::new(2);
        let (near, mut far) = connect_through_proxy(&network);
        drop(near);
        assert_eq!(far.read(&mut [0]).expect("read should return EOF"), 0);
    }

    #[test]
    fn dialing_member_is_identified_by_socket_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
        let proxy_address = listener.local_addr().expect("socket is bound");
        let near = TcpStream::connect(proxy_address).expect("failed to connect");
        let near = near.local_addr().expect("connected");
        let own = MemberPids::new(Mutex::new([(4, std::process::id())].into()));
        assert_eq!(find_dialing_member(near, proxy_address, &own), Some(4));
        // The same source port with another destination is a different socket.
        let elsewhere = SocketAddr::new(proxy_address.ip(), 1);
        assert_eq!(find_dialing_member(near, elsewhere, &own), None);
        let nobody = MemberPids::default();
        assert_eq!(find_dialing_member(near, proxy_address, &nobody), None);
    }
}
