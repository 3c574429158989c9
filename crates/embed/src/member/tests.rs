//! Tests against an in-process single-member cluster.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};

use kvorum_member::lease::REVOKES_IN_FLIGHT_MAX;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use kvorum_proto::ids::LeaseId;
use kvorum_runtime::LeaseRequest;
use kvorum_transport::{CallContext, InProcessCaller, Metadata, RemoteClient, StreamEvent};
use prost::Message as _;

use super::*;
use crate::security::PeerTlsAndDialer;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::disk::data_directory::IfLocked;
use tempfile::TempDir;

struct SingleMemberFixture {
    running: RunningMember,
    /// The runtime is declared before the directory so that it is dropped first.
    runtime: tokio::runtime::Runtime,
    _folder: TempDir,
}

impl SingleMemberFixture {
    fn start(flags: &[&str]) -> Self {
        let folder = TempDir::new().expect("create temp directory");
        let mut arguments = vec![format!(
            "--data-dir={}",
            folder.path().join("data").display()
        )];
        arguments.extend(flags.iter().map(|&flag| flag.to_owned()));
        let config = match kvorum_config::parse(&arguments, &[]) {
            Ok(parsed) => parsed.config,
            Err(exit) => panic!("status {}", exit.write_output()),
        };
        let runtime = tokio::runtime::Runtime::new().expect("create runtime");
        let directory = DataDirectory::open(&config, IfLocked::Wait).expect("open data directory");
        let security =
            PeerTlsAndDialer::from_config(&config, false).expect("load peer TLS settings");
        let context = StartContext {
            config: &config,
            runtime: runtime.handle(),
            dialer: &security.dialer,
            metrics: &Arc::new(Metrics::new(false)),
            serve_peer_ports: &|_| unreachable!("a founder does not apply for admission"),
            peer_server: Cell::default(),
        };
        let running = bootstrap_and_start_member(&directory, &context, runtime.handle());
        let running = running.expect("start member").0;
        // A member that has yet to apply its own addition serves nothing, which is why the server opens its ports later.
        let mut conditions = running.member.subscribe_to_condition();
        let has_vote = runtime.block_on(conditions.wait_for(|it| !it.refuses_as_learner()));
        drop(has_vote.expect("the member runs"));
        Self {
            running,
            runtime,
            _folder: folder,
        }
    }
}

/// Sends (leases granted so far, live leases) once per core iteration, until the receiver is dropped.
fn report_lease_counts_each_iteration(
    member: MemberHandle,
    granted: Arc<AtomicUsize>,
    counts: Sender<(usize, usize)>,
) {
    member.clone().inspect_core(move |core, _| {
        let sample = (
            granted.load(Ordering::Relaxed),
            core.applied_state().grants().len(),
        );
        if counts.send(sample).is_ok() {
            // A command sent from here would join this iteration of the core thread. One sent from a response
            // callback joins the next.
            let next_member = member.clone();
            member.send_lease_request(LeaseId(1), LeaseRequest::TimeToLive, move |_| {
                report_lease_counts_each_iteration(next_member, granted, counts);
            });
        }
    });
}

/// Other requests wait for the core thread's current iteration, so it must stay short.
#[test]
fn simultaneously_expiring_leases_are_revoked_in_bounded_batches() {
    const LEASES: usize = 16 * REVOKES_IN_FLIGHT_MAX;
    let fixture = SingleMemberFixture::start(&["--heartbeat-interval=10", "--election-timeout=50"]);
    let member = &fixture.running.member;
    let (sender, counts) = channel();
    let granted = Arc::<AtomicUsize>::default();
    report_lease_counts_each_iteration(member.clone(), Arc::clone(&granted), sender);
    for id in 1..=LEASES as i64 {
        let grant = LeaseGrantRequest { id, ttl: 1 };
        let granted = Arc::clone(&granted);
        member.propose_internal(Payload::LeaseGrant(grant), move |outcome| {
            outcome.expect("grant lease");
            granted.fetch_add(1, Ordering::Relaxed);
        });
    }
    let (mut before, mut largest_batch) = (0usize, 0);
    let all_revoked = counts.iter().any(|(granted, count)| {
        largest_batch = largest_batch.max(before.saturating_sub(count));
        before = count;
        (granted, count) == (LEASES, 0)
    });
    assert!(all_revoked, "{before} leases are left");
    // One WAL group of lease revocations written inline, plus one that the WAL thread finished meanwhile.
    assert!(
        largest_batch <= 2 * REVOKES_IN_FLIGHT_MAX,
        "{largest_batch} leases revoked in one iteration"
    );
    fixture.running.stop();
}

/// Calls services as a gateway would, without a connection.
#[test]
fn grpc_services_can_be_called_in_process() {
    let fixture = SingleMemberFixture::start(&[]);
    let member = fixture.running.member.clone();
    let metrics = Arc::new(Metrics::new(false));
    let _runtime_context = fixture.runtime.enter();
    let services =
        kvorum_api::v3::create_services(&Config::defaults(), member, Arc::clone(&metrics));
    let caller = InProcessCaller::new(services, &metrics);
    let context = || CallContext {
        metadata: Metadata::default(),
        deadline: None,
        peer: Arc::new(RemoteClient {
            address: "inside".to_owned(),
            certificate_name: None,
        }),
    };
    fixture.runtime.block_on(async {
        let create = WatchCreateRequest {
            key: "a".into(),
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut watch = caller
            .open_stream("/etcdserverpb.Watch/Watch", context())
            .expect("open watch stream");
        watch.send(create.encode_to_vec().into());
        let mut next = async || match watch.next().await {
            StreamEvent::Reply(reply) => {
                WatchResponse::decode(reply.into_message()).expect("valid response")
            }
            other => panic!("{other:?}"),
        };
        assert!(next().await.created);
        let put = PutRequest {
            key: "a".into(),
            value: "1".into(),
            ..PutRequest::default()
        };
        let put = caller.call(
            "/etcdserverpb.KV/Put",
            context(),
            put.encode_to_vec().into(),
        );
        put.await.expect("put should succeed");
        let event = next().await.events.remove(0);
        assert_eq!(event.kv.expect("put event should have a key").value, "1");
        let range = RangeRequest {
            key: "a".into(),
            ..RangeRequest::default()
        };
        let range = caller.call(
            "/etcdserverpb.KV/Range",
            context(),
            range.encode_to_vec().into(),
        );
        let response = RangeResponse::decode(range.await.expect("range should succeed"))
            .expect("valid response");
        assert_eq!(response.kvs[0].value, "1");
    });
    fixture.running.stop();
}
