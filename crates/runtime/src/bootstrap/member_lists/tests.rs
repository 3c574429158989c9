//! Asks mock peers.

use std::time::Duration;

use kvorum_config::{Config, Url};
use kvorum_member::start::{PeerAnswers, Question};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::ask_peers;
use crate::peer::Dialer;

async fn read_request(stream: &mut TcpStream) -> Vec<u8> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(stream.read_u8().await.expect("a whole request"));
    }
    request
}

/// Asks as the new member `own` of a running cluster. One peer never responds, and the other lists `own` as `listed_host`.
/// With `is_late`, it ignores the first request.
async fn ask_as_new_member(listed_host: &str, is_late: bool) -> PeerAnswers {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (silent, responsive) = (bind().await, bind().await);
    let [a, b] =
        [&silent, &responsive].map(|it| format!("http://{}", it.local_addr().expect("an address")));
    let members = format!(
        r#"[{{"id":1,"peerURLs":["{a}"]}},{{"id":2,"peerURLs":["{b}"]}},{{"id":3,"peerURLs":["http://{listed_host}:1"]}}]"#
    );
    tokio::spawn(async move {
        let _ignored = match is_late {
            true => responsive.accept().await.ok(),
            false => None,
        };
        let (mut stream, _) = responsive.accept().await.expect("a connection");
        read_request(&mut stream).await;
        let length = members.len();
        let response = format!(
            "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: ab\r\nContent-Length: {length}\r\n\r\n{members}"
        );
        stream.write_all(response.as_bytes()).await
    });
    let config = Config {
        name: "own".to_owned(),
        initial_cluster: format!("a={a},b={b},own=http://127.0.0.1:1"),
        initial_advertise_peer_urls: vec![Url::parse("http://127.0.0.1:1").expect("a URL")],
        initial_cluster_state: "existing".to_owned(),
        // The silent peer would hold the test up for longer than it may run.
        election_timeout_ms: if is_late { 2000 } else { 3_000_000 },
        ..Config::defaults()
    };
    let dialer = Dialer::default();
    let answers = ask_peers(&config, &dialer, Question::Founders);
    let answers = tokio::time::timeout(Duration::from_secs(60), answers).await;
    answers.expect("no wait").expect("valid flags")
}

#[tokio::test]
async fn unresponsive_peer_is_not_waited_for_once_a_list_matches() {
    let answers = ask_as_new_member("127.0.0.1", false).await;
    assert_eq!((answers.lists.len(), answers.addresses.len()), (1, 0));
}

#[tokio::test]
async fn new_member_outlasts_a_short_outage() {
    assert_eq!(ask_as_new_member("127.0.0.1", true).await.lists.len(), 1);
}

#[tokio::test]
async fn members_are_matched_by_resolved_peer_urls() {
    let answers = ask_as_new_member("localhost", false).await;
    assert_eq!(
        answers.addresses["http://localhost:1"],
        "http://127.0.0.1:1"
    );
    assert!(answers.are_enough("own", true));
}

/// Whether a peer is taken for restoring that answers with 503, except for its restore `report`, if it has one.
async fn is_taken_for_restoring(report: Option<&'static str>) -> bool {
    let peer = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", peer.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = peer.accept().await {
            let request = read_request(&mut stream).await;
            let (status, body) = match report {
                Some(report) if request.starts_with(b"GET /kvorum/restore ") => (200, report),
                _ => (503, "any words"),
            };
            let length = body.len();
            let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n{body}");
            let sent = stream.write_all(response.as_bytes()).await;
            sent.expect("the member waits for the response");
        }
    });
    let (config, dialer) = (Config::defaults(), Dialer::default());
    let answers = ask_peers(&config, &dialer, Question::Members([url].into())).await;
    answers.expect("valid flags").restoring.is_some()
}

#[tokio::test]
async fn restoring_peer_is_recognized_by_its_report() {
    assert!(is_taken_for_restoring(Some(r#"{"restoring":"a"}"#)).await);
    assert!(!is_taken_for_restoring(Some("{}")).await);
    assert!(!is_taken_for_restoring(None).await);
}
