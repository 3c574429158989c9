//! The digest finds the entry at which a member diverges, without any flag.

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::grpc::{Connection, Failure, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::Subject::{self, Kvorum, Official371};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use crate::{GENUINE, LIMIT, alarms, assert_refused, metric, page, retry, tamper, wait_for_alarms};

const DIVERGED_INDEX: &str = "kvorum_digest_diverged_index";

/// Starts a cluster whose member 0 leads and has a wrong value that no entry has touched yet.
fn with_dormant_damage(third: Subject) -> Option<Cluster> {
    let mut cluster = Cluster::start(&[Kvorum, Kvorum, third], &[])?;
    cluster.put("k", GENUINE);
    tamper(&mut cluster, 0);
    cluster.restart(0);
    cluster.have_lead(0);
    let applied = applied(&cluster);
    cluster.wait("verified digest", || {
        (metric(&cluster, 0, "kvorum_digest_verified_index") >= applied).then_some(())
    });
    assert!(alarms(&cluster).is_empty());
    Some(cluster)
}

/// Reads it from member 1, after a linearizable read has made that member catch up.
fn applied(cluster: &Cluster) -> u64 {
    cluster.must_on(1, &["get", "k"]);
    cluster.wait("status", || cluster.standing(1)).applied
}

/// Commits an entry whose result depends on the wrong value, and checks that member 0 is blamed for it.
fn diverge(cluster: &Cluster) {
    let before = applied(cluster);
    cluster.wait("put", || {
        let put = cluster.etcdctl_on(1, &["put", "k", "--ignore-value"]);
        (put.code == Some(0) || put.stderr.contains("corrupt cluster")).then_some(())
    });
    let after = applied(cluster);
    assert_eq!(wait_for_alarms(cluster), [cluster.id(0)]);
    let index = metric(cluster, 0, DIVERGED_INDEX);
    assert!(
        (before + 1..=after).contains(&index),
        "{before} {index} {after}"
    );
    assert!(cluster.logs(0, &format!(r#""index":{index},"digests":"#), LIMIT));
    assert_eq!(metric(cluster, 1, DIVERGED_INDEX), 0);
}

#[test]
fn diverged_member_names_the_entry_and_stops_serving() {
    let Some(cluster) = with_dormant_damage(Kvorum) else {
        return;
    };
    let watched = block_on(async {
        let create = WatchCreateRequest {
            key: "other".into(),
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let connection = Connection::open(cluster.client_port(0)).await?;
        let mut watch = connection
            .open_stream("etcdserverpb.Watch/Watch", &request)
            .await?;
        watch.next::<WatchResponse>().await?;
        diverge(&cluster);
        watch.next::<WatchResponse>().await
    });
    assert!(
        matches!(watched, Err(Failure::Status { code: 14, .. })),
        "{watched:?}"
    );
    cluster.leader_among(&[1, 2]);

    retry(&cluster, 1, &["alarm", "disarm"]);
    cluster.must_on(1, &["put", "after", "disarm"]);
    assert_refused(&cluster, 0, &["put", "k", "v"], "this member has diverged");
    assert_eq!(page(&cluster, 0, "/readyz/data_corruption").status, 503);
    assert_eq!(page(&cluster, 1, "/readyz/data_corruption").status, 200);
    // A client with all endpoints fails over from the diverged member.
    for _ in 0..6 {
        assert!(cluster.must(&["get", "k"]).contains(GENUINE));
    }
}

#[test]
fn official_member_breaks_a_tie_by_its_hash() {
    if let Some(cluster) = with_dormant_damage(Official371) {
        diverge(&cluster);
    }
}

#[test]
fn digests_are_served_only_for_the_same_scheme_and_unless_switched_off() {
    let Some(mut cluster) = Cluster::start(&[Kvorum], &[]) else {
        return;
    };
    let port = cluster.peer_port(0);
    let status = |query: &str| {
        http::get(port, &format!("/kvorum/digest?{query}"))
            .expect("an HTTP response")
            .status
    };
    let everything = format!("scheme=1&from=0&to={}", u64::MAX);
    assert_eq!(status(&everything), 200);
    assert_eq!(status("scheme=0&from=1&to=2"), 404);
    assert_eq!(status("scheme=1&from=2&to=1"), 404);
    assert_eq!(status("scheme=1&from=-1&to=x"), 400);
    cluster.add_flags(0, &["--experimental-kvorum-digest=false"]);
    cluster.restart(0);
    assert_eq!(status(&everything), 404);
}
