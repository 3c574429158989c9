//! Transactions inside transactions.

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, TxnResponse};

use super::{connect, put};

on_each_server!(deeply_nested_txn_gets_a_response_for_each_level);

/// The deepest transaction that Kvorum accepts. No step may take time that is exponential in this number.
const LEVELS: usize = 32;

fn txn_with(request: Request) -> TxnRequest {
    let request = Some(request);
    TxnRequest {
        success: vec![RequestOp { request }],
        ..TxnRequest::default()
    }
}

fn deeply_nested_txn_gets_a_response_for_each_level(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    let innermost = txn_with(Request::RequestRange(RangeRequest {
        key: "key".into(),
        ..RangeRequest::default()
    }));
    let txn = (1..LEVELS).fold(innermost, |txn, _| txn_with(Request::RequestTxn(txn)));
    let mut response: TxnResponse = block_on(async {
        let connection = connect(&server).await;
        put(&connection, "key", "value").await;
        let response = connection.call("etcdserverpb.KV/Txn", &txn).await;
        response.expect("txn")
    });
    for level in 1..=LEVELS {
        match response.responses.remove(0).response {
            Some(Response::ResponseTxn(nested)) if level < LEVELS => response = nested,
            Some(Response::ResponseRange(range)) if level == LEVELS => {
                assert_eq!(range.kvs[0].value, "value");
            }
            other => panic!("unexpected response at level {level}: {other:?}"),
        }
    }
}
