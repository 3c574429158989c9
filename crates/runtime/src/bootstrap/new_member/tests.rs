//! Bootstrap tests against mock peers.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::cluster::ClusterMember;
use kvorum_member::cluster::identity::initial_member_id;
use kvorum_proto::ids::{ClusterId, MemberId};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use super::{
    MemberListRequests, NewMemberError, OwnCluster, check_not_started_before, find_cluster_to_join,
    match_members_by_peer_urls,
};
use crate::peer::Dialer;

const TIMEOUT: Duration = Duration::from_secs(3600);

fn new_member(id: u64, name: &str, url: &str) -> ClusterMember {
    let mut member = ClusterMember::new(MemberId(id), vec![url.to_owned()], false);
    name.clone_into(&mut member.name);
    member
}

async fn bind_loopback() -> TcpListener {
    TcpListener::bind("127.0.0.1:0")
        .await
        .expect("bind to a free port")
}

fn listener_url(listener: &TcpListener) -> String {
    format!("http://{}", listener.local_addr().expect("local address"))
}

/// Accepts one connection and responds with `members`.
async fn serve_member_list_once(listener: TcpListener, members: &str) -> TcpStream {
    let (mut stream, _) = listener.accept().await.expect("accept connection");
    let length = members.len();
    let response = format!(
        "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: ab\r\nContent-Length: {length}\r\n\r\n{members}"
    );
    let written = stream.write_all(response.as_bytes()).await;
    written.expect("write response");
    // Keep the stream open: closing it with the request unread would reset it and discard the response.
    stream
}

/// Sequential member list requests would wait an hour for the unresponsive peer.
#[tokio::test]
async fn unresponsive_peer_does_not_delay_other_peers_member_lists() {
    let mut listeners = [bind_loopback().await, bind_loopback().await];
    listeners.sort_by_key(listener_url);
    let urls: BTreeSet<String> = listeners.iter().map(listener_url).collect();
    let [_silent, responsive] = listeners;
    let _open = tokio::spawn(serve_member_list_once(responsive, "[]"));
    let answer = MemberListRequests::send_to_all(&Dialer::default(), &urls, TIMEOUT)
        .next_response()
        .await;
    assert_eq!(answer, Some((ClusterId(0xab), Vec::new())));
}

/// Guards against "member count is unequal" when the first peer to respond has not yet applied the member's
/// addition.
#[tokio::test]
async fn lagging_peer_does_not_prevent_joining() {
    let (behind, ahead) = (bind_loopback().await, bind_loopback().await);
    let urls = BTreeSet::from([listener_url(&behind), listener_url(&ahead)]);
    let listed = [
        new_member(0, "a", "http://127.0.0.1:1"),
        new_member(0, "b", "http://127.0.0.1:2"),
    ];
    let known = r#"{"id":7,"peerURLs":["http://127.0.0.1:1"],"name":"a"}"#;
    let added = r#"{"id":8,"peerURLs":["http://127.0.0.1:2"]}"#;
    let requests = MemberListRequests::send_to_all(&Dialer::default(), &urls, TIMEOUT);
    tokio::spawn(async move {
        let _open = serve_member_list_once(behind, &format!("[{known}]")).await;
        let _open = serve_member_list_once(ahead, &format!("[{known},{added}]")).await;
        std::future::pending::<()>().await;
    });
    let found = find_cluster_to_join(requests, &listed, "b").await;
    assert_eq!(found.expect("one list should match").own_id, MemberId(8));
}

/// Flags that give this cluster ID and no member ID that the mock peers list.
const fn flags_of_cluster(id: u64) -> OwnCluster<'static> {
    OwnCluster::Founding {
        id: ClusterId(id),
        token: "token",
        members: &[],
    }
}

/// The cluster of the mock peers.
const SAME: OwnCluster<'static> = flags_of_cluster(0xab);
const OTHER: OwnCluster<'static> = flags_of_cluster(0xcd);

/// Runs the already-started check for the member on port 2 against peers that return `lists`, in order.
async fn check_not_started_with_mock_peers(
    lists: &[&str],
    cluster: OwnCluster<'_>,
) -> Result<(), NewMemberError> {
    let mut listeners = Vec::new();
    for _ in lists {
        listeners.push(bind_loopback().await);
    }
    let urls: BTreeSet<String> = listeners.iter().map(listener_url).collect();
    let requests = MemberListRequests::send_to_all(&Dialer::default(), &urls, TIMEOUT);
    let lists: Vec<String> = lists.iter().map(|&list| list.to_owned()).collect();
    tokio::spawn(async move {
        let mut open = Vec::new();
        for (listener, list) in listeners.into_iter().zip(lists) {
            open.push(serve_member_list_once(listener, &list).await);
        }
        std::future::pending::<()>().await;
    });
    let own = new_member(2, "b", "http://127.0.0.1:2");
    check_not_started_before(requests, &own, cluster).await
}

const FIRST_MEMBER_ONLY: &str =
    r#"[{"id":1,"peerURLs":["http://127.0.0.1:1"],"name":"a","clientURLs":["http://c"]}]"#;
/// The second member was replaced: its id differs from the one derived from its flags, and its URL is spelled
/// differently.
const REPLACED: &str = r#"[{"id":1,"peerURLs":["http://127.0.0.1:1"],"name":"a","clientURLs":["http://c"]},
    {"id":9,"peerURLs":["http://localhost:2"],"name":"b","clientURLs":["http://d"]}]"#;
const ADDED: &str = r#"[{"id":1,"peerURLs":["http://127.0.0.1:1"],"name":"a","clientURLs":["http://c"]},
    {"id":9,"peerURLs":["http://127.0.0.1:2"]}]"#;
const FOUNDERS: &str = r#"[{"id":1,"peerURLs":["http://127.0.0.1:1"],"name":"a"},
    {"id":2,"peerURLs":["http://127.0.0.1:2"],"name":"b"}]"#;

#[tokio::test]
async fn wiped_replacement_member_is_recognized_by_peer_url() {
    for lists in [
        &[REPLACED][..],
        &[FIRST_MEMBER_ONLY, REPLACED],
        &[FOUNDERS, REPLACED],
    ] {
        let error = check_not_started_with_mock_peers(lists, SAME)
            .await
            .expect_err("member has started before")
            .to_string();
        assert!(
            error.contains("member 9 has already been bootstrapped"),
            "{error}"
        );
        let remove = "`etcdctl member remove 9`";
        assert!(error.contains(remove), "{error}");
        let add = "`etcdctl member add b --peer-urls=http://localhost:2`";
        assert!(
            error.ends_with("the other members serve at http://c"),
            "{error}"
        );
        assert!(error.contains(add), "{error}");
    }
}

#[tokio::test]
async fn peers_with_another_token_are_ignored() {
    let never_started = REPLACED.replace(r#","clientURLs":["http://d"]"#, "");
    for list in [REPLACED, &never_started] {
        let checked = check_not_started_with_mock_peers(&[list], OTHER).await;
        checked.expect("the old cluster is not this member's");
    }
}

#[tokio::test]
async fn wiped_member_with_a_later_member_list_is_recognized_by_token() {
    let founder = initial_member_id(&["http://127.0.0.1:1".to_owned()], "token");
    let list = REPLACED.replace(r#""id":1,"#, &format!(r#""id":{},"#, founder.0));
    let checked = check_not_started_with_mock_peers(&[&list], OTHER).await;
    assert!(matches!(
        checked,
        Err(NewMemberError::AlreadyBootstrapped { .. })
    ));
}

#[tokio::test]
async fn added_member_cannot_bootstrap_new_cluster() {
    let error = check_not_started_with_mock_peers(&[ADDED], OTHER)
        .await
        .expect_err("member must join instead");
    assert!(
        matches!(error, NewMemberError::AddedToExistingCluster(MemberId(9))),
        "{error}"
    );
}

#[tokio::test]
async fn founding_members_do_not_wait_for_unresponsive_peers() {
    // One peer never responds, and the request timeout is an hour.
    let silent = bind_loopback().await;
    let founder = bind_loopback().await;
    let urls = BTreeSet::from([listener_url(&silent), listener_url(&founder)]);
    let requests = MemberListRequests::send_to_all(&Dialer::default(), &urls, TIMEOUT);
    let _open = tokio::spawn(serve_member_list_once(founder, FOUNDERS));
    let own = new_member(2, "b", "http://127.0.0.1:2");
    check_not_started_before(requests, &own, SAME)
        .await
        .expect("bootstrap should succeed");
}

#[tokio::test]
async fn join_fails_without_a_matching_member_list() {
    let listeners = [bind_loopback().await, bind_loopback().await];
    let urls: BTreeSet<String> = listeners.iter().map(listener_url).collect();
    let _open = listeners.map(|listener| tokio::spawn(serve_member_list_once(listener, "[]")));
    let requests = MemberListRequests::send_to_all(&Dialer::default(), &urls, TIMEOUT);
    let listed = [new_member(0, "a", "http://127.0.0.1:1")];
    let error = find_cluster_to_join(requests, &listed, "a")
        .await
        .expect_err("no list matches");
    assert!(
        matches!(error, NewMemberError::MembershipMismatch { .. }),
        "{error}"
    );
    let no_requests =
        MemberListRequests::send_to_all(&Dialer::default(), &BTreeSet::new(), TIMEOUT);
    let error = find_cluster_to_join(no_requests, &listed, "a")
        .await
        .expect_err("no peer responds");
    assert!(matches!(error, NewMemberError::NoResponse), "{error}");
}

#[tokio::test]
async fn members_are_matched_by_resolved_peer_urls() {
    let listed = [
        new_member(0, "a", "http://127.0.0.1:1"),
        new_member(0, "b", "http://localhost:2"),
    ];
    let running = [
        new_member(7, "", "http://127.0.0.1:2"),
        new_member(8, "x", "http://127.0.0.1:1"),
    ];
    let names = match_members_by_peer_urls(&listed, &running)
        .await
        .expect("members should match");
    assert_eq!(names[&MemberId(7)], "b");
    assert_eq!(names[&MemberId(8)], "a");
}

/// Guards against a join that makes two slow look-ups for each pair of members.
#[tokio::test]
async fn literal_match_is_found_before_any_name_is_resolved() {
    let members = |ids: [u64; 2], hosts: [&str; 2]| {
        [0, 1].map(|at| new_member(ids[at], hosts[at], &format!("http://{}:1", hosts[at])))
    };
    let listed = members([8, 9], ["localhost", "127.0.0.1"]);
    let running = members([1, 2], ["127.0.0.1", "localhost"]);
    let names = match_members_by_peer_urls(&listed, &running).await.unwrap();
    assert_eq!(Vec::from_iter(names.values()), ["127.0.0.1", "localhost"]);
}

#[tokio::test]
async fn membership_mismatch_uses_etcd_error_messages() {
    let one = [new_member(0, "a", "http://127.0.0.1:1")];
    let check = async |running: &[ClusterMember], text: &str| {
        assert_eq!(
            match_members_by_peer_urls(&one, running).await.unwrap_err(),
            text
        );
    };
    check(&[], "member count is unequal").await;
    check(
        &[new_member(0x1f, "a", "http://127.0.0.1:3")],
        "PeerURLs: no match found for existing member (1f, [http://127.0.0.1:3]), last resolver error (<nil>)",
    ).await;
}
