//! Tests of the election service.

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::mvccpb::event::EventType;
use kvorum_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

use crate::service_rules::{
    connect, get, grant_lease, grpc_error, has_no_response_yet, next_response, revoke_lease,
    start_call, wait_for_key_event,
};

const CAMPAIGN: &str = "v3electionpb.Election/Campaign";

on_each_server!(
    a_campaign_waits_until_the_leader_resigns,
    a_leader_proclaims_and_others_cannot,
    repeated_campaign_updates_the_value,
    observers_see_the_leader_and_each_change,
    slow_observer_eventually_sees_latest_value,
    invalid_election_requests_are_rejected,
    canceled_campaign_leaves_no_key,
);

fn campaign_request(lease: i64, value: &'static str) -> CampaignRequest {
    CampaignRequest {
        name: "post".into(),
        lease,
        value: value.into(),
    }
}

async fn campaign(
    connection: &RawGrpcConnection,
    lease: i64,
    value: &'static str,
) -> CampaignResponse {
    let request = campaign_request(lease, value);
    let response = connection.call(CAMPAIGN, &request).await;
    response.expect("campaign")
}

async fn enqueue_candidate(
    connection: &RawGrpcConnection,
    lease: i64,
    value: &'static str,
) -> RawGrpcStream {
    let waiting = start_call(connection, CAMPAIGN, &campaign_request(lease, value)).await;
    wait_for_key_event(connection, EventType::Put, format!("post/{lease:x}")).await;
    waiting
}

async fn proclaim(
    connection: &RawGrpcConnection,
    leader: Option<LeaderKey>,
    value: impl Into<Bytes>,
) -> Result<i64, RawGrpcError> {
    let value = value.into();
    let request = ProclaimRequest { leader, value };
    let method = "v3electionpb.Election/Proclaim";
    let response: ProclaimResponse = connection.call(method, &request).await?;
    Ok(response.header.expect("header").revision)
}

async fn resign(
    connection: &RawGrpcConnection,
    leader: Option<LeaderKey>,
) -> Result<i64, RawGrpcError> {
    let request = ResignRequest { leader };
    let method = "v3electionpb.Election/Resign";
    let response: ResignResponse = connection.call(method, &request).await?;
    Ok(response.header.expect("header").revision)
}

/// Returns the election leader as `key=value`, and the response's header revision.
async fn current_leader(connection: &RawGrpcConnection) -> Result<(String, i64), RawGrpcError> {
    let name = Bytes::from_static(b"post");
    let method = "v3electionpb.Election/Leader";
    let response: LeaderResponse = connection.call(method, &LeaderRequest { name }).await?;
    Ok(describe_leader(response))
}

fn describe_leader(response: LeaderResponse) -> (String, i64) {
    let pair = response.kv.expect("a pair");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let key_value = format!("{}={}", text(&pair.key), text(&pair.value));
    (key_value, response.header.expect("header").revision)
}

fn a_campaign_waits_until_the_leader_resigns(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        for lease in [0xa, 0xb, 0xc] {
            grant_lease(&connection, lease).await;
        }
        let won = campaign(&connection, 0xa, "first").await;
        let pair = get(&connection, "post/a").await.expect("the key");
        assert_eq!((&pair.value[..], pair.lease), (&b"first"[..], 0xa));
        let first = LeaderKey {
            name: "post".into(),
            key: "post/a".into(),
            rev: pair.create_revision,
            lease: 0xa,
        };
        assert_eq!(won.leader, Some(first.clone()));
        let header = won.header.expect("header");
        assert_eq!(header.revision, pair.create_revision);

        let mut second = enqueue_candidate(&connection, 0xb, "second").await;
        let mut third = enqueue_candidate(&connection, 0xc, "third").await;
        assert!(has_no_response_yet(&connection, &mut second).await);
        let (who, now) = current_leader(&connection).await.expect("leader");
        assert_eq!(who, "post/a=first");

        // Resigning with a stale revision is a no-op.
        let mut stale = first.clone();
        stale.rev += 1;
        assert_eq!(resign(&connection, Some(stale)).await, Ok(now));
        assert!(has_no_response_yet(&connection, &mut second).await);
        assert_eq!(resign(&connection, Some(first.clone())).await, Ok(now + 1));

        let won: CampaignResponse = next_response(&mut second).await.expect("campaign");
        let pair = get(&connection, "post/b").await.expect("the key");
        let handle = won.leader.expect("a leader key");
        assert_eq!((&handle.key[..], handle.lease), (&b"post/b"[..], 0xb));
        assert_eq!(handle.rev, pair.create_revision);
        // The Campaign response's header has the revision at which the candidate was queued.
        assert_eq!(won.header.expect("header").revision, pair.create_revision);
        // Resigning twice is a no-op.
        assert_eq!(resign(&connection, Some(first)).await, Ok(now + 1));

        // Revoking the lease ends the leadership. In etcd, a candidate wins even if its own lease is gone.
        revoke_lease(&connection, 0xc).await;
        assert!(has_no_response_yet(&connection, &mut third).await);
        revoke_lease(&connection, 0xb).await;
        let outcome: Result<CampaignResponse, _> = next_response(&mut third).await;
        if subject == ServerUnderTest::Kvorum {
            assert_eq!(outcome, grpc_error(2, "election: session is expired"));
        } else {
            let won = outcome.expect("campaign");
            assert_eq!(won.leader.expect("a leader key").key, "post/c");
        }
        let nobody = grpc_error(2, "election: no leader");
        assert_eq!(current_leader(&connection).await, nobody);
    });
}

fn a_leader_proclaims_and_others_cannot(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        grant_lease(&connection, 0xa).await;
        let won = campaign(&connection, 0xa, "first").await;
        let handle = won.leader.expect("a leader key");
        let revision = won.header.expect("header").revision;
        let proclaimed = proclaim(&connection, Some(handle.clone()), "better").await;
        assert_eq!(proclaimed, Ok(revision + 1));
        let observed = current_leader(&connection).await.expect("leader");
        assert_eq!(observed, ("post/a=better".to_owned(), revision + 1));
        let pair = get(&connection, "post/a").await.expect("the key");
        assert_eq!((pair.create_revision, pair.lease), (handle.rev, 0xa));

        // Proclaim attaches the key to the lease in the request's `LeaderKey`, or to a new one if that is 0.
        let mut free = handle.clone();
        free.lease = 0;
        let proclaimed = proclaim(&connection, Some(free), "loose").await;
        assert_eq!(proclaimed, Ok(revision + 2));
        let pair = get(&connection, "post/a").await.expect("the key");
        assert!(pair.lease != 0 && pair.lease != 0xa, "{pair:?}");

        let not_leader = || grpc_error(2, "election: not leader");
        let mut other = handle.clone();
        other.rev += 1;
        let proclaimed = proclaim(&connection, Some(other), "x").await;
        assert_eq!(proclaimed, not_leader());
        let mut other = handle.clone();
        other.key = "post/b".into();
        let proclaimed = proclaim(&connection, Some(other), "x").await;
        assert_eq!(proclaimed, not_leader());
        resign(&connection, Some(handle.clone()))
            .await
            .expect("resign");
        let proclaimed = proclaim(&connection, Some(handle), "x").await;
        assert_eq!(proclaimed, not_leader());
    });
}

fn repeated_campaign_updates_the_value(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        grant_lease(&connection, 0xa).await;
        let won = campaign(&connection, 0xa, "first").await;
        let revision = won.header.expect("header").revision;
        // Campaigning again as the leader writes only if the value differs.
        let again = campaign(&connection, 0xa, "first").await;
        assert_eq!(again, won);
        let again = campaign(&connection, 0xa, "second").await;
        assert_eq!(again.leader, won.leader);
        // The Campaign response's header comes from the read that precedes the value update.
        assert_eq!(again.header.expect("header").revision, revision);
        let observed = current_leader(&connection).await.expect("leader");
        assert_eq!(observed, ("post/a=second".to_owned(), revision + 1));

        // A campaign without a lease is always a new candidate.
        let mut waiting = start_call(&connection, CAMPAIGN, &campaign_request(0, "third")).await;
        assert!(has_no_response_yet(&connection, &mut waiting).await);
        revoke_lease(&connection, 0xa).await;
        let won: CampaignResponse = next_response(&mut waiting).await.expect("campaign");
        let handle = won.leader.expect("a leader key");
        assert_eq!(handle.key, format!("post/{:x}", handle.lease));
    });
}

fn observers_see_the_leader_and_each_change(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        grant_lease(&connection, 0xa).await;
        grant_lease(&connection, 0xb).await;
        let name = Bytes::from_static(b"post");
        let request = LeaderRequest { name };
        let observe = "v3electionpb.Election/Observe";
        let mut early = start_call(&connection, observe, &request).await;
        assert!(has_no_response_yet(&connection, &mut early).await);

        let first = campaign(&connection, 0xa, "first").await;
        let handle = first.leader.expect("a leader key");
        let expected = |who: &str, revision| (who.to_owned(), revision);
        let observed = describe_leader(next_response(&mut early).await.expect("a leader"));
        assert_eq!(observed, expected("post/a=first", handle.rev));

        let mut late = start_call(&connection, observe, &request).await;
        let observed = describe_leader(next_response(&mut late).await.expect("a leader"));
        assert_eq!(observed, expected("post/a=first", handle.rev));

        // Observers see every proclamation, but not waiting candidates.
        let mut waiting = enqueue_candidate(&connection, 0xb, "second").await;
        let second = get(&connection, "post/b").await.expect("the key");
        for value in ["more", "and more"] {
            let revision = proclaim(&connection, Some(handle.clone()), value).await;
            let revision = revision.expect("proclaim");
            for observer in [&mut early, &mut late] {
                let observed = describe_leader(next_response(observer).await.expect("a leader"));
                assert_eq!(observed, expected(&format!("post/a={value}"), revision));
            }
        }
        let resigned = resign(&connection, Some(handle)).await.expect("resign");
        let won: CampaignResponse = next_response(&mut waiting).await.expect("campaign");
        assert_eq!(
            won.leader.expect("a leader key").rev,
            second.create_revision
        );
        for observer in [&mut early, &mut late] {
            let observed = describe_leader(next_response(observer).await.expect("a leader"));
            assert_eq!(observed, expected("post/b=second", resigned));
            // The observer gets no further message, even when the last election leader leaves.
            assert!(has_no_response_yet(&connection, observer).await);
        }
        revoke_lease(&connection, 0xb).await;
        assert!(has_no_response_yet(&connection, &mut early).await);
    });
}

/// An observer whose stream is full during a proclamation must not be stuck with an old value.
fn slow_observer_eventually_sees_latest_value(subject: ServerUnderTest) {
    /// Enough proclamations to far exceed what a server buffers per stream.
    const PROCLAMATIONS: usize = 200;
    const VALUE_BYTES: usize = 64 << 10;
    const SMALL_WINDOW: u32 = 65_535;
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        grant_lease(&connection, 0xa).await;
        let won = campaign(&connection, 0xa, "first").await;
        let slow = RawGrpcConnection::open_with_window(server.port(), SMALL_WINDOW).await;
        let slow = slow.expect("the server accepts connections");
        let name = Bytes::from_static(b"post");
        let method = "v3electionpb.Election/Observe";
        let mut observer = start_call(&slow, method, &LeaderRequest { name }).await;
        let observed = describe_leader(next_response(&mut observer).await.expect("a leader"));
        assert_eq!(observed.0, "post/a=first");
        for _ in 0..PROCLAMATIONS {
            let value = vec![b'w'; VALUE_BYTES];
            let proclaimed = proclaim(&connection, won.leader.clone(), value).await;
            proclaimed.expect("proclaim");
        }
        let last = proclaim(&connection, won.leader, "last").await;
        let last = ("post/a=last".to_owned(), last.expect("proclaim"));
        let mut before = 0;
        loop {
            let observed = describe_leader(next_response(&mut observer).await.expect("a leader"));
            assert!(observed.1 > before, "the revision did not increase");
            before = observed.1;
            if observed == last {
                break;
            }
        }
    });
}

fn invalid_election_requests_are_rejected(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let missing = || grpc_error(2, "\"leader\" field must be provided");
        assert_eq!(proclaim(&connection, None, "x").await, missing());
        assert_eq!(resign(&connection, None).await, missing());
        let nobody = grpc_error(2, "election: no leader");
        assert_eq!(current_leader(&connection).await, nobody);
        let response = connection.call(CAMPAIGN, &campaign_request(99, "x")).await;
        let response = response.map(|_: CampaignResponse| ());
        let unknown = grpc_error(2, "etcdserver: requested lease not found");
        assert_eq!(response, unknown);
    });
}

fn canceled_campaign_leaves_no_key(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        grant_lease(&connection, 0xa).await;
        grant_lease(&connection, 0xb).await;
        campaign(&connection, 0xa, "first").await;
        enqueue_candidate(&connection, 0xb, "second").await.reset();
        wait_for_key_event(&connection, EventType::Delete, "post/b").await;
    });
}
