//! Tests for timeouts, retry limits and lost leases in `kvorum-client`.

use std::time::Duration;

use kvorum_client::{Client, Config, Error, Session};
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum_proto::ids::LeaseId;
use tokio::net::TcpListener;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn listener_with_client() -> (TcpListener, Client) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let endpoint = listener.local_addr().expect("an address").to_string();
    (
        listener,
        Client::new(&Config::new([endpoint])).expect("a valid endpoint"),
    )
}

/// Rejects every call of one connection with `message`, and records the request headers.
async fn reject_calls_and_record_headers(
    listener: TcpListener,
    message: &str,
    requests: &mut Vec<http::HeaderMap>,
) {
    let (stream, _) = listener.accept().await.expect("a connection");
    let mut connection = h2::server::handshake(stream).await.expect("a handshake");
    // Dropping a request body would reset its stream.
    let mut bodies = Vec::new();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        requests.push(request.headers().clone());
        bodies.push(request.into_body());
        respond
            .send_response(refusal("3", message), true)
            .expect("an open stream");
    }
}

fn refusal(code: &str, message: &str) -> http::Response<()> {
    let response = http::Response::builder()
        .header("content-type", "application/grpc")
        .header("grpc-status", code)
        .header("grpc-message", message)
        .body(());
    response.expect("valid headers")
}

/// Guards against a panic from polling the finished keep-alive task a second time.
#[test]
fn session_expiry_can_be_awaited_repeatedly() {
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("our server");
    let client = Client::new(&Config::new([server.endpoint()])).expect("a valid endpoint");
    block_on(async {
        let mut session = Session::open(&client, 3).await.expect("a session");
        // On a stalled machine, the lease may have expired already.
        let _ = client.lease_revoke(session.lease()).await;
        for _ in 0..2 {
            timeout(TIMEOUT, session.expired())
                .await
                .expect("the session expires");
        }
    });
}

#[test]
fn single_keep_alive_times_out_on_a_silent_server() {
    block_on(async {
        let (_listener, client) = listener_with_client().await;
        let client = client.with_timeout(Duration::from_millis(50));
        let result = timeout(TIMEOUT, client.lease_keep_alive_once(LeaseId(1))).await;
        assert!(
            matches!(result, Ok(Err(Error::DeadlineExceeded { .. }))),
            "{result:?}"
        );
    });
}

/// Refuses the first call as unavailable, and answers no later one.
async fn refuse_once_and_fall_silent(listener: TcpListener) {
    let mut is_first = true;
    while let Ok((stream, _)) = listener.accept().await {
        let mut refuses = std::mem::take(&mut is_first);
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(stream).await.expect("a handshake");
            let mut open_calls = Vec::new();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                if std::mem::take(&mut refuses) {
                    let response = refusal("14", "not now");
                    (respond.send_response(response, true)).expect("an open stream");
                }
                open_calls.push((request, respond));
            }
        });
    }
}

#[test]
fn timeout_error_reports_only_recent_refusals() {
    let reason_after = async |limit| {
        let (listener, client) = listener_with_client().await;
        tokio::spawn(refuse_once_and_fall_silent(listener));
        client.connect().await.expect("a connection");
        let client = client.with_timeout(Duration::from_millis(limit));
        match client.range(&RangeRequest::default()).await {
            Err(Error::DeadlineExceeded { reason, .. }) => reason,
            other => panic!("{other:?}"),
        }
    };
    let (recent, old) = block_on(async { tokio::join!(reason_after(1000), reason_after(4000)) });
    assert!(recent.is_some_and(|it| it.ends_with("not now")));
    assert_eq!(old, None);
}

#[test]
fn single_keep_alive_stops_after_ten_token_refreshes() {
    const STALE_TOKEN: &str = "etcdserver: revision of auth store is old";
    let mut requests = Vec::new();
    let result = block_on(async {
        let (listener, client) = listener_with_client().await;
        tokio::select! {
            () = reject_calls_and_record_headers(listener, STALE_TOKEN, &mut requests) => panic!("the client disconnected"),
            result = timeout(TIMEOUT, client.lease_keep_alive_once(LeaseId(1))) => result,
        }
    });
    let error = result.expect("the call returns").expect_err("a rejection");
    assert_eq!(error.to_string(), STALE_TOKEN);
    assert_eq!(requests.len(), 11);
}

/// A server ends a stream when its `grpc-timeout` expires.
#[test]
fn call_timeout_is_not_sent_with_watch_and_keep_alive_streams() {
    let mut requests = Vec::new();
    block_on(async {
        let (listener, client) = listener_with_client().await;
        let client = client.with_timeout(TIMEOUT);
        let calls = async {
            assert!(client.leases().await.is_err());
            assert!(client.watch(WatchCreateRequest::default()).await.is_err());
            while client.lease_keep_alive(LeaseId(1)).next().await.is_ok() {}
        };
        tokio::select! {
            () = reject_calls_and_record_headers(listener, "rejected", &mut requests) => panic!("the client disconnected"),
            () = calls => {}
        }
    });
    let sent: Vec<_> = requests
        .iter()
        .map(|headers| headers.contains_key("grpc-timeout"))
        .collect();
    assert_eq!(sent[..3], [true, false, false]);
}
