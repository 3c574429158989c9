//! A transaction that is nested too deeply gets the same error on every way in.

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::peers::ServerUnderTest;

use crate::routes::setup::{self, send};

const TOO_MANY: &str = "etcdserver: too many operations in txn request";

/// Encodes by hand, because the recursion of a derived encoder could overflow the test's stack.
fn nested_txn(levels: usize) -> Vec<u8> {
    let wrap = |key: u8, message: Vec<u8>| {
        let mut field = vec![key];
        prost::encoding::encode_varint(message.len() as u64, &mut field);
        [field, message].concat()
    };
    // `success`, and `request_txn` within it.
    (1..levels).fold(Vec::new(), |txn, _| wrap(0x12, wrap(0x22, txn)))
}

#[test]
fn txn_of_more_than_32_levels_has_too_many_operations() {
    let Some(cluster) = setup::start_member(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let port = cluster.client_port(0);
    let proxies = [
        &[][..],
        &["--namespace=n"],
        &["--experimental-serializable-ordering"],
    ]
    .map(|flags| setup::start_grpc_proxy(&cluster, flags));
    for levels in [32, 33, 51, 60, 5000] {
        let expected = (levels > 32).then(|| format!("code 3: {TOO_MANY}"));
        for port in proxies.iter().map(|(_, port)| *port).chain([port]) {
            let result = block_on(async {
                let connection = RawGrpcConnection::open(port).await?;
                connection
                    .call_bytes("etcdserverpb.KV/Txn", &nested_txn(levels))
                    .await
            });
            assert_eq!(result.err().map(|it| it.to_string()), expected, "{levels}");
        }
        let open = r#"{"success":[{"request_txn":"#.repeat(levels - 1);
        let page = send(
            port,
            "POST /v3/kv/txn",
            "",
            &format!("{open}{{}}{}", "}]}".repeat(levels - 1)),
        );
        let json = setup::parse_json(&page);
        let error = json["message"]
            .as_str()
            .map(|text| format!("code {}: {text}", json["code"]));
        assert_eq!(error, expected, "{levels}");
    }
}
