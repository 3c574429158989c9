//! Reads the status and hash of members, and waits until they agree.
//!
//! Waits ask many times, so they call the members directly: each start of etcdctl costs 9 ms of CPU.

use std::thread;
use std::time::Duration;

use kvorum_client::TlsOptions;
use kvorum_proto::etcdserverpb::{HashKvRequest, HashKvResponse, StatusRequest, StatusResponse};
use prost::Message;

use super::TestCluster;
use crate::grpc::{RawGrpcConnection, block_on};
use crate::machine_time::timeout_ignoring_stalls;

/// A member that is paused or has not joined its cluster accepts connections, but does not respond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// Hashing reads the whole store.
const HASH_TIMEOUT: Duration = Duration::from_secs(20);

/// A member's response to `endpoint status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointStatus {
    /// Member ID.
    pub member: u64,
    /// ID of the leader according to this member, or 0.
    pub leader: u64,
    /// Raft term.
    pub term: u64,
    /// Store revision.
    pub revision: i64,
    /// Applied index.
    pub applied: u64,
    /// Whether the member is a learner.
    pub is_learner: bool,
}

impl TestCluster {
    /// Returns the member's status, or `None` if it does not respond.
    pub fn endpoint_status(&self, index: usize) -> Option<EndpointStatus> {
        let status: StatusResponse =
            self.call_maintenance(index, "Status", &StatusRequest {}, STATUS_TIMEOUT)?;
        let header = status.header?;
        Some(EndpointStatus {
            member: header.member_id,
            leader: status.leader,
            term: status.raft_term,
            revision: header.revision,
            applied: status.raft_applied_index,
            is_learner: status.is_learner,
        })
    }

    /// Waits until the running members agree on a leader, and returns its index.
    ///
    /// # Panics
    /// If they do not agree in time.
    pub fn wait_for_leader(&self) -> usize {
        let running = (0..self.size()).filter(|&index| self.nodes[index].process.is_some());
        self.wait_for_leader_among(&running.collect::<Vec<_>>())
    }

    /// Waits until these members agree that one of them is the leader, and returns its index.
    ///
    /// # Panics
    /// If the members do not agree on a leader in time.
    pub fn wait_for_leader_among(&self, indexes: &[usize]) -> usize {
        self.poll_until("a leader", || {
            let statuses: Option<Vec<EndpointStatus>> = indexes
                .iter()
                .map(|&index| self.endpoint_status(index))
                .collect();
            let statuses = statuses?;
            let leader = statuses.first()?.leader;
            let agree = leader != 0 && statuses.iter().all(|it| it.leader == leader);
            let at = statuses.iter().position(|it| it.member == leader)?;
            agree.then(|| indexes[at])
        })
    }

    /// Waits until the member responds, and returns its ID in hex.
    ///
    /// # Panics
    /// If the member does not report its status in time.
    pub fn member_id_hex(&self, index: usize) -> String {
        let status = self.poll_until("the member's status", || self.endpoint_status(index));
        format!("{:x}", status.member)
    }

    /// Waits until all running members report the same hash and revision, and returns both.
    ///
    /// # Panics
    /// If the members' hashes do not match in time.
    pub fn wait_for_equal_hashes(&self) -> (u64, i64) {
        self.poll_until("equal KV hashes on all members", || {
            let running = (0..self.size()).filter(|&index| self.is_running(index));
            // If a member times out, the next poll retries.
            let mut hashes = running.map(|index| self.hash_and_revision(index));
            let first = hashes.next()??;
            hashes.all(|it| it == Some(first)).then_some(first)
        })
    }

    fn hash_and_revision(&self, index: usize) -> Option<(u64, i64)> {
        let request = HashKvRequest { revision: 0 };
        let hash: HashKvResponse =
            self.call_maintenance(index, "HashKV", &request, HASH_TIMEOUT)?;
        Some((hash.hash.into(), hash.header?.revision))
    }

    /// Returns `None` if the call fails or times out.
    fn call_maintenance<A: Message + Default>(
        &self,
        index: usize,
        method: &str,
        request: &impl Message,
        limit: Duration,
    ) -> Option<A> {
        let (address, tls) = (self.client_address(index), self.tls_options());
        let call = async {
            let member = RawGrpcConnection::open_insisting(address, tls.as_ref()).await?;
            let method = format!("etcdserverpb.Maintenance/{method}");
            member.call(&method, request).await
        };
        // Some tests wait inside `block_on`, and a thread can run only one runtime.
        let outcome = thread::scope(|scope| {
            let caller = scope.spawn(|| block_on(timeout_ignoring_stalls(limit, call)));
            caller.join().expect("the gRPC call panicked")
        });
        outcome?.ok()
    }

    /// The TLS settings that the test has given to etcdctl, if any.
    ///
    /// # Panics
    /// If one of those flags is not about TLS.
    pub fn tls_options(&self) -> Option<TlsOptions> {
        let mut options = TlsOptions::default();
        for flag in &self.client_tls {
            let (name, file) = flag.split_once('=').unwrap_or((flag, ""));
            let file = Some(self.folder().join(file));
            match name {
                "--cacert" => options.ca_file = file,
                "--cert" => options.cert_file = file,
                "--key" => options.key_file = file,
                "--insecure-skip-tls-verify" => options.skip_verify = true,
                _ => panic!("{flag} is not a TLS flag of etcdctl"),
            }
        }
        (!self.client_tls.is_empty()).then_some(options)
    }
}
