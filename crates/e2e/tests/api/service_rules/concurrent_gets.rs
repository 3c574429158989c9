//! Reads of single keys that arrive together on one connection.

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use tokio::task::JoinSet;

use super::{connect, put};

on_each_server!(concurrent_gets_return_the_same_as_sequential_reads);

const RANGE: &str = "etcdserverpb.KV/Range";

fn concurrent_gets_return_the_same_as_sequential_reads(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let (mut revision, mut requests) = (0, Vec::new());
        for number in 0..100 {
            let key = format!("key-{number}");
            // Every fifth key is missing, and some values are too large to be served with the others.
            if let Some(bytes) = [Some(0), Some(number), None, Some(300), Some(40_000)][number % 5]
            {
                revision = put(&connection, key.clone(), vec![number as u8; bytes]).await;
            }
            requests.push(RangeRequest {
                key: key.into(),
                limit: (number % 3) as i64,
                keys_only: number % 7 == 0,
                count_only: number % 11 == 0,
                min_mod_revision: if number % 13 == 0 { 50 } else { 0 },
                ..RangeRequest::default()
            });
        }
        let mut gets = JoinSet::new();
        for request in requests {
            let connection = connection.clone();
            gets.spawn(async move {
                let response: RangeResponse = connection.call(RANGE, &request).await.expect("get");
                (request, response)
            });
        }
        for (request, response) in gets.join_all().await {
            // An explicit revision takes the general path.
            let request = RangeRequest {
                revision,
                ..request
            };
            let expected: RangeResponse = connection.call(RANGE, &request).await.expect("range");
            assert_eq!(response, expected, "{request:?}");
        }
    });
}

#[test]
fn metrics_count_each_get_in_a_batch() {
    const GETS: u32 = 50;
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    block_on(async {
        let connection = connect(&server).await;
        let mut gets = JoinSet::new();
        for _ in 0..GETS {
            let connection = connection.clone();
            let request = RangeRequest {
                key: "key".into(),
                ..RangeRequest::default()
            };
            gets.spawn(async move {
                let _: RangeResponse = connection.call(RANGE, &request).await.expect("get");
            });
        }
        gets.join_all().await;
    });
    let page = get(server.port(), "/metrics").expect("an HTTP response");
    let samples = parse_metric_samples(&page.body);
    for name in [
        "etcd_mvcc_range_total",
        r#"etcd_server_range_duration_seconds_count{success="true"}"#,
        r#"etcd_server_request_duration_seconds_count{success="true",type="Range"}"#,
    ] {
        assert_eq!(samples.get(name), Some(&f64::from(GETS)), "{name}");
    }
}
