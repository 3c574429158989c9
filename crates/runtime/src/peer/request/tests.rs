use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvorum_proto::ids::ClusterId;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::super::pool::{CONNECTIONS_MAX, ConnectionPool};
use super::{Dialer, FOUNDING_REVISION_HEADER, PeerRequest};

const TIMEOUT: Duration = Duration::from_secs(60);
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

struct FakePeer {
    url: String,
    connections: Arc<AtomicUsize>,
}

impl FakePeer {
    /// Answers `answers_max` requests per connection, and closes the connection at the next.
    async fn start(response: impl Into<String>, answers_max: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            connections: Arc::default(),
        };
        let (connections, response) = (Arc::clone(&peer.connections), response.into());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                connections.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(answer(stream, response.clone(), answers_max));
            }
        });
        peer
    }

    async fn get(&self, dialer: &Dialer) -> std::io::Result<u16> {
        let response = PeerRequest::get("/").send(dialer, &self.url, TIMEOUT).await;
        Ok(response?.status)
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

async fn answer(stream: TcpStream, response: String, mut answers_left: usize) {
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if line.is_empty() {
            if answers_left == 0 {
                return;
            }
            answers_left -= 1;
            let _ = lines.get_mut().write_all(response.as_bytes()).await;
        }
    }
}

#[tokio::test]
async fn connection_is_reused_unless_it_is_closed_or_leads_to_another_member() {
    let mismatch = "HTTP/1.1 412 Failed\r\nContent-Length: 17\r\n\r\nto field mismatch";
    let follower = "HTTP/1.1 400 Bad\r\nContent-Length: 21\r\n\r\nnot a primary lessor\n";
    for (response, answers_max, connections) in [
        (OK, usize::MAX, 1),
        (OK, 2, 3),
        (mismatch, usize::MAX, 6),
        (follower, usize::MAX, 6),
    ] {
        let (peer, dialer) = (
            FakePeer::start(response, answers_max).await,
            Dialer::default(),
        );
        for _ in 0..6 {
            peer.get(&dialer).await.unwrap();
        }
        assert_eq!(peer.connections(), connections, "{response} {answers_max}");
    }
}

#[tokio::test]
async fn request_within_a_cluster_vets_each_connection_once() {
    let in_cluster = |id| OK.replace("OK\r\n", &format!("OK\r\nX-Etcd-Cluster-ID: {id}\r\n"));
    for (response, is_answered, connections) in [
        (in_cluster("ab"), true, 1),
        (in_cluster("cd"), false, 4),
        (OK.to_owned(), false, 4),
    ] {
        // One plain request, the vetting, and three requests that depend on it.
        let (peer, dialer) = (FakePeer::start(&response, 5).await, Dialer::default());
        peer.get(&dialer).await.unwrap();
        let request = PeerRequest::get("/").only_within(ClusterId(0xab));
        for _ in 0..3 {
            let result = request.send(&dialer, &peer.url, TIMEOUT).await;
            assert_eq!(result.is_ok(), is_answered, "{response}");
        }
        assert_eq!(peer.connections(), connections, "{response}");
    }
}

#[tokio::test]
async fn request_that_fails_on_a_new_connection_is_not_repeated() {
    let peer = FakePeer::start(OK, 0).await;
    assert!(peer.get(&Dialer::default()).await.is_err());
    assert_eq!(peer.connections(), 1);
}

#[tokio::test]
async fn tls_alert_on_a_plain_connection_suggests_https() {
    let peer = FakePeer::start("\x15\x03\x03\0\x02\x02\x32", 1).await;
    let error = peer.get(&Dialer::default()).await.unwrap_err();
    assert!(error.to_string().contains("needs https"), "{error}");
}

#[tokio::test]
async fn burst_of_requests_opens_a_bounded_number_of_connections() {
    let (peer, dialer) = (
        Arc::new(FakePeer::start(OK, usize::MAX).await),
        Dialer::default(),
    );
    let mut requests = JoinSet::new();
    for _ in 0..10 * CONNECTIONS_MAX {
        let (peer, dialer) = (Arc::clone(&peer), dialer.clone());
        requests.spawn(async move { peer.get(&dialer).await.unwrap() });
    }
    assert!(requests.join_all().await.iter().all(|it| *it == 200));
    assert!(peer.connections() <= 2 * CONNECTIONS_MAX);
}

/// Guards against leases that end because the name server is silent, although a connection to the leader is open.
#[tokio::test]
async fn waiting_requests_share_an_open_connection_while_a_dial_hangs() {
    let (peer, pool) = (
        FakePeer::start(OK, usize::MAX).await,
        ConnectionPool::default(),
    );
    let url = peer.url.clone();
    let dial = || async move { Dialer::default().dial(&url, TIMEOUT).await };
    let mut held = pool.acquire(&peer.url, dial).await.unwrap();
    let dials = AtomicUsize::new(0);
    let hanging_dial = || {
        dials.fetch_add(1, Ordering::Relaxed);
        std::future::pending()
    };
    for _ in 0..10 {
        let next = pool.acquire(&peer.url, hanging_dial);
        let both = async { tokio::join!(biased; next, async { held.release() }) };
        held = tokio::time::timeout(TIMEOUT, both)
            .await
            .unwrap()
            .0
            .unwrap();
    }
    assert_eq!(dials.load(Ordering::Relaxed), 1);
}

/// Guards against skipping the comparison of initial data, as is done for a peer without a founding revision.
#[tokio::test]
async fn unparseable_response_header_is_an_error() {
    for (cluster, revision, invalid) in [
        ("ab", "7", None),
        ("xy", "7", Some("x-etcd-cluster-id")),
        ("ab", "seven", Some(FOUNDING_REVISION_HEADER)),
        ("ab", "7\u{e9}", Some(FOUNDING_REVISION_HEADER)),
    ] {
        let response = format!(
            "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: {cluster}\r\n\
             {FOUNDING_REVISION_HEADER}: {revision}\r\nContent-Length: 2\r\n\r\n[]"
        );
        let result = FakePeer::start(response, 1)
            .await
            .get(&Dialer::default())
            .await;
        assert_eq!(
            result.err().map(|error| error.to_string()),
            invalid.map(|name| format!("response has an invalid {name} header"))
        );
    }
}
