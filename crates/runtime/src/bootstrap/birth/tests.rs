//! Bootstrap tests against mock peers.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::cluster::Member;
use kvorum_proto::ids::{ClusterId, MemberId};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use super::{Answers, BirthError, check_not_started, find_in_list, match_members};
use crate::peer::Dialer;

const LIMIT: Duration = Duration::from_secs(3600);

fn member(id: u64, name: &str, url: &str) -> Member {
    let mut member = Member::new(MemberId(id), vec![url.to_owned()], false);
    name.clone_into(&mut member.name);
    member
}

async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.expect("bind to a free port")
}

fn url(listener: &TcpListener) -> String {
    format!("http://{}", listener.local_addr().expect("local address"))
}

/// Accepts one connection and responds with `members`.
async fn answer(listener: TcpListener, members: &str) -> TcpStream {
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

/// Sequential requests would wait an hour for the unresponsive peer.
#[tokio::test]
async fn who_is_silent_does_not_keep_another_from_answering() {
    let mut listeners = [listen().await, listen().await];
    listeners.sort_by_key(url);
    let urls: BTreeSet<String> = listeners.iter().map(url).collect();
    let [_silent, responsive] = listeners;
    let _open = tokio::spawn(answer(responsive, "[]"));
    let answer = Answers::ask(&Dialer::default(), &urls, LIMIT).next().await;
    assert_eq!(answer, Some((ClusterId(0xab), Vec::new())));
}

/// Guards against "member count is unequal" when the first peer to respond has not yet applied the member's
/// addition.
#[tokio::test]
async fn a_member_that_is_behind_keeps_nobody_from_joining() {
    let (behind, ahead) = (listen().await, listen().await);
    let urls = BTreeSet::from([url(&behind), url(&ahead)]);
    let listed = [
        member(0, "a", "http://127.0.0.1:1"),
        member(0, "b", "http://127.0.0.1:2"),
    ];
    let known = r#"{"id":7,"peerURLs":["http://127.0.0.1:1"],"name":"a"}"#;
    let added = r#"{"id":8,"peerURLs":["http://127.0.0.1:2"]}"#;
    let requests = Answers::ask(&Dialer::default(), &urls, LIMIT);
    tokio::spawn(async move {
        let _open = answer(behind, &format!("[{known}]")).await;
        let _open = answer(ahead, &format!("[{known},{added}]")).await;
        std::future::pending::<()>().await;
    });
    let found = find_in_list(requests, &listed, "b").await;
    assert_eq!(found.expect("one list should match").own, MemberId(8));
}

/// Runs the already-started check for the member on port 2 against peers that return `lists`, in order.
async fn ask(lists: &[&'static str]) -> Result<(), BirthError> {
    let mut listeners = Vec::new();
    for _ in lists {
        listeners.push(listen().await);
    }
    let urls: BTreeSet<String> = listeners.iter().map(url).collect();
    let requests = Answers::ask(&Dialer::default(), &urls, LIMIT);
    let lists = lists.to_vec();
    tokio::spawn(async move {
        let mut open = Vec::new();
        for (listener, list) in listeners.into_iter().zip(lists) {
            open.push(answer(listener, list).await);
        }
        std::future::pending::<()>().await;
    });
    let own = member(2, "b", "http://127.0.0.1:2");
    check_not_started(requests, &own, None).await
}

const FIRST: &str =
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
async fn replaced_member_that_lost_its_disk_again_is_known_by_its_url() {
    for lists in [&[REPLACED][..], &[FIRST, REPLACED], &[FOUNDERS, REPLACED]] {
        let error = ask(lists).await.expect_err("member has started before").to_string();
        assert!(
            error.contains("member 9 has already been bootstrapped"),
            "{error}"
        );
        let remove = "`etcdctl member remove 9 --endpoints=http://c`";
        assert!(error.contains(remove), "{error}");
        let add = "`etcdctl member add b --peer-urls=http://localhost:2 --endpoints=http://c`";
        assert!(error.contains(add), "{error}");
    }
}

#[tokio::test]
async fn added_member_does_not_found_a_cluster() {
    let error = ask(&[ADDED]).await.expect_err("member must join instead");
    assert!(
        matches!(error, BirthError::Added(MemberId(9))),
        "{error}"
    );
}

#[tokio::test]
async fn founders_do_not_wait_for_silent_ones() {
    // One peer never responds, and the timeout is an hour.
    let silent = listen().await;
    let founder = listen().await;
    let urls = BTreeSet::from([url(&silent), url(&founder)]);
    let requests = Answers::ask(&Dialer::default(), &urls, LIMIT);
    let _open = tokio::spawn(answer(founder, FOUNDERS));
    let own = member(2, "b", "http://127.0.0.1:2");
    check_not_started(requests, &own, None)
        .await
        .expect("bootstrap should succeed");
}

#[tokio::test]
async fn members_that_all_name_others_are_told() {
    let listeners = [listen().await, listen().await];
    let urls: BTreeSet<String> = listeners.iter().map(url).collect();
    let _open = listeners.map(|listener| tokio::spawn(answer(listener, "[]")));
    let requests = Answers::ask(&Dialer::default(), &urls, LIMIT);
    let listed = [member(0, "a", "http://127.0.0.1:1")];
    let error = find_in_list(requests, &listed, "a")
        .await
        .expect_err("no list matches");
    assert!(matches!(error, BirthError::Differs { .. }), "{error}");
    let no_requests = Answers::ask(&Dialer::default(), &BTreeSet::new(), LIMIT);
    let error = find_in_list(no_requests, &listed, "a")
        .await
        .expect_err("no peer responds");
    assert!(matches!(error, BirthError::NoAnswer), "{error}");
}

#[test]
fn members_are_the_same_when_their_urls_are() {
    let listed = [
        member(0, "a", "http://127.0.0.1:1"),
        member(0, "b", "http://localhost:2"),
    ];
    let running = [
        member(7, "", "http://127.0.0.1:2"),
        member(8, "x", "http://127.0.0.1:1"),
    ];
    let names = match_members(&listed, &running).expect("members should match");
    assert_eq!(names[&MemberId(7)], "b");
    assert_eq!(names[&MemberId(8)], "a");
}

#[test]
fn other_members_are_told_with_the_texts_of_etcd() {
    let one = [member(0, "a", "http://127.0.0.1:1")];
    let check = |running: &[Member], text: &str| {
        assert_eq!(match_members(&one, running).unwrap_err(), text);
    };
    check(&[], "member count is unequal");
    check(
        &[member(0x1f, "a", "http://127.0.0.1:3")],
        "PeerURLs: no match found for existing member (1f, [http://127.0.0.1:3]), last resolver error (<nil>)",
    );
}
