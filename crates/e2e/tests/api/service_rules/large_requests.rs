//! Tests of writes that visit more keys than the server handles in one step.

use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{self as pb, TxnRequest, TxnResponse};

use crate::service_rules::{connect, get, grant_lease, next_response, put, start_call};

on_each_server!(large_reads_see_their_step_of_a_txn,);

const KEYS: usize = 6000;
const TXN: &str = "etcdserverpb.KV/Txn";

fn key(number: usize) -> String {
    format!("k{number:04}")
}

fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let requests = requests.into_iter().map(Some);
    TxnRequest {
        success: requests.map(|request| pb::RequestOp { request }).collect(),
        ..TxnRequest::default()
    }
}

fn put_op(key: String) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.into(),
        ..Default::default()
    })
}

fn list_op() -> Request {
    Request::RequestRange(pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    })
}

async fn connect_and_fill(server: &SingleMemberServer) -> RawGrpcConnection {
    let connection = connect(server).await;
    for first in (0..KEYS).step_by(100) {
        let puts = txn((first..first + 100).map(key).map(put_op));
        let _: TxnResponse = connection.call(TXN, &puts).await.expect("puts");
    }
    connection
}

fn large_reads_see_their_step_of_a_txn(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key(0).into(),
        range_end: key(5000).into(),
        prev_kv: true,
    });
    let request = txn([list_op(), delete, list_op(), put_op(key(KEYS)), list_op()]);
    let response = block_on(async { connect_and_fill(&server).await.call(TXN, &request).await });
    let response: TxnResponse = response.expect("txn");
    let expected = [
        (61, 0..KEYS),
        (62, 0..5000),
        (62, 5000..KEYS),
        (62, 0..0),
        (62, 5000..KEYS + 1),
    ];
    assert_eq!(response.responses.len(), expected.len());
    for (found, (revision, keys)) in response.responses.into_iter().zip(expected) {
        let (header, count, pairs) = match found.response {
            Some(Response::ResponseRange(it)) => (it.header, it.count, it.kvs),
            Some(Response::ResponseDeleteRange(it)) => (it.header, it.deleted, it.prev_kvs),
            Some(Response::ResponsePut(it)) => (it.header, 0, Vec::new()),
            other => panic!("{other:?}"),
        };
        assert_eq!(
            (header.expect("header").revision, count),
            (revision, keys.len() as i64)
        );
        assert!(pairs.into_iter().map(|pair| pair.key).eq(keys.map(key)));
    }
}

#[test]
fn txn_with_oversized_reply_is_still_applied() {
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    block_on(async {
        let connection = connect(&server).await;
        for number in 0..17 {
            put(&connection, key(number), vec![0; 1 << 20]).await;
        }
        let request = txn(vec![list_op(); 127]
            .into_iter()
            .chain([put_op("last".into())]));
        let error = connection
            .call(TXN, &request)
            .await
            .map(|_: TxnResponse| ());
        assert!(
            matches!(error, Err(RawGrpcError::Status { code: 8, .. })),
            "{error:?}"
        );
        assert!(get(&connection, "last").await.is_some());
    });
}

#[test]
fn keep_alive_is_answered_during_a_long_apply() {
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    renew_during_a_long_apply(&server);
}

/// A second worker could answer while the first is stuck in the apply.
#[test]
fn keep_alive_is_answered_during_a_long_apply_with_one_worker() {
    let mut server =
        SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    server.set_variable("GOMAXPROCS", "1");
    server.launch();
    server.wait_ready();
    assert!(server.log_lines().concat().contains(r#""max-cpu-set":1,"#));
    renew_during_a_long_apply(&server);
}

fn renew_during_a_long_apply(server: &SingleMemberServer) {
    let exists = pb::Compare {
        key: "k".into(),
        range_end: "l".into(),
        result: pb::compare::CompareResult::Greater.into(),
        ..Default::default()
    };
    // 400 million comparisons outlast the test.
    let mut scans = TxnRequest {
        compare: vec![exists; 41],
        ..txn([])
    };
    for _ in 0..2 {
        scans = txn(vec![Request::RequestTxn(scans); 41]);
    }
    let scans = txn([Request::RequestTxn(scans), put_op("done".into())]);
    block_on(async {
        let connection = connect_and_fill(server).await;
        grant_lease(&connection, 1).await;
        let status = async || -> pb::StatusResponse {
            let call = connection.call("etcdserverpb.Maintenance/Status", &pb::StatusRequest {});
            call.await.expect("status")
        };
        let revision = |status: &pb::StatusResponse| status.header.expect("header").revision;
        let start = revision(&status().await);
        let _running = start_call(&connection, TXN, &scans).await;
        // Repeats until a keep-alive falls between the commit and the end of the apply.
        loop {
            let before = status().await;
            let renew = pb::LeaseKeepAliveRequest { id: 1 };
            let mut stream =
                start_call(&connection, "etcdserverpb.Lease/LeaseKeepAlive", &renew).await;
            let renewed: pb::LeaseKeepAliveResponse =
                next_response(&mut stream).await.expect("renew");
            assert!(renewed.ttl > 0);
            let after = status().await;
            assert_eq!(revision(&after), start, "the transaction finished first");
            if after.raft_applied_index < before.raft_index {
                break;
            }
        }
    });
}
