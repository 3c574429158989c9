//! Tests for the order of messages on a watch stream of the gRPC proxy.

use std::collections::BTreeMap;

use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcStream, block_on};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};

use crate::proxies::harness::{assert_etcdctl_prints, next_watch_response, start_proxy};

/// Each value fills a fragment, and together they overflow the proxy's queue for one stream.
const KEYS: usize = 12;
const VALUE_BYTES: usize = 600_000;

fn send(stream: &mut RawGrpcStream, request: RequestUnion) {
    let request_union = Some(request);
    stream.send(&WatchRequest { request_union }).expect("sent");
}

fn create(watch_id: i64, fragment: bool) -> RequestUnion {
    RequestUnion::CreateRequest(WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        watch_id,
        fragment,
        prev_kv: fragment,
        ..Default::default()
    })
}

/// Go's client silently loses events if anything comes between two fragments.
#[test]
fn fragments_follow_each_other_directly_and_a_reused_watch_id_stays_in_order() {
    let flags = ["--max-request-bytes=610000", "--unsafe-no-fsync"];
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &flags).expect("built");
    let (_proxy, proxy_port) = start_proxy("grpc-proxy", &server.endpoint(), "--namespace=n/");
    for port in [server.port(), proxy_port] {
        block_on(check_order_of_messages(port));
    }
}

async fn check_order_of_messages(port: u16) {
    let connection = RawGrpcConnection::open_with_window(port, 64 << 10).await;
    let connection = connection.expect("connected");
    for key in (0..KEYS).map(|number| format!("k{number}")) {
        let put = connection.put_value_of_size(&key, VALUE_BYTES).await;
        put.expect("stored");
    }
    let stream = connection.start_call("etcdserverpb.Watch/Watch", &[]).await;
    let stream = &mut stream.expect("a stream");
    for (id, fragment) in [(1, true), (2, true), (3, false), (4, true)] {
        send(stream, create(id, fragment));
        assert!(next_watch_response(stream).await.created);
    }
    assert_etcdctl_prints(port, "del --prefix k", "12");
    let mut events = BTreeMap::<i64, usize>::new();
    let (mut unfinished, mut has_interfered, mut reuse) = (None, false, Vec::new());
    while reuse.len() < 2 || (1..=3).any(|id| events.get(&id) != Some(&KEYS)) {
        let response = next_watch_response(stream).await;
        let (id, count) = (response.watch_id, response.events.len());
        let continues = unfinished.is_none_or(|unfinished| unfinished == id && count > 0);
        assert!(continues, "{id} interrupts {unfinished:?} on port {port}");
        unfinished = response.fragment.then_some(id);
        *events.entry(id).or_default() += count;
        if response.created || response.canceled {
            reuse.push((id, response.created, response.canceled));
        }
        if response.fragment && !std::mem::replace(&mut has_interfered, true) {
            let cancel = WatchCancelRequest { watch_id: 4 };
            send(stream, RequestUnion::CancelRequest(cancel));
            send(stream, create(4, true));
            send(
                stream,
                RequestUnion::ProgressRequest(WatchProgressRequest {}),
            );
        }
    }
    assert_eq!(reuse, [(4, false, true), (4, true, false)]);
    assert!(matches!(events[&4], 0 | KEYS), "{events:?}");
}
