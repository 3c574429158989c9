//! Delays the disk, the network, apply and a read in turn. `etcdctl doctor --slow` must blame the right stage.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, TxnResponse};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::runbooks::tools::{etcdctl, succeed};

/// Writes the keys `many/N`, each in a revision of its own.
pub(super) fn put_many_keys(cluster: &TestCluster, count: usize) {
    const WRITERS: usize = 200;
    block_on(async {
        let connection = RawGrpcConnection::open(cluster.client_port(0))
            .await
            .expect("a connection");
        let writers = (0..WRITERS).map(|first| {
            let connection = connection.clone();
            async move {
                for number in (first..count).step_by(WRITERS) {
                    connection
                        .put_value_of_size(&format!("many/{number}"), 1)
                        .await
                        .expect("a put");
                }
            }
        });
        JoinSet::from_iter(writers).join_all().await;
    });
}

/// Waits for a request about `key` that spent 90 % of its time in `stage`. `request` is repeated, because a busy machine
/// can add a delay of its own to any stage.
fn wait_for_stage<T>(
    cluster: &TestCluster,
    key: &str,
    stage: &str,
    request: impl Fn() -> T,
) -> Value {
    cluster.poll_until(&format!("{key} in the stage {stage}"), || {
        request();
        let json = succeed(&mut etcdctl(&cluster.endpoint(0), "doctor --slow -w json"));
        let json: Value = serde_json::from_str(&json).expect("JSON");
        let newest = json["requests"]
            .as_array()?
            .iter()
            .find(|it| it["key"] == STANDARD.encode(key))?;
        eprintln!("{newest}");
        let (total, stages) = (
            newest["total_seconds"].as_f64()?,
            newest["stage_seconds"].as_object()?,
        );
        let sum: f64 = stages.values().filter_map(Value::as_f64).sum();
        assert!((sum - total).abs() < 1e-4, "the stages add up to the total");
        (stages[stage].as_f64()? >= 0.9 * total).then(|| newest.clone())
    })
}

#[test]
fn slow_disk_shows_in_the_wal_stage() {
    let Some(cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    if HungDisk::of_process(cluster.pid(0)).is_none() {
        return;
    }
    wait_for_stage(&cluster, "key", "wal", || {
        let _hung = HungDisk::of_process(cluster.pid(0));
        cluster.etcdctl_on(0, &["put", "key", "value", "--command-timeout=1s"])
    });
    assert!(cluster.wait_for_log_line(0, r#","wal":""#, LIMIT));
}

#[test]
fn slow_network_shows_in_quorum_or_queue() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &["--election-timeout=4000"])
    else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    let leader = || cluster.wait_for_leader();
    network.set_all_link_faults(LinkFaults {
        delay: Duration::from_millis(300),
        ..LinkFaults::default()
    });
    let put = wait_for_stage(&cluster, "written", "quorum", || {
        cluster.etcdctl_on(leader(), &["put", "written", "v"])
    });
    assert!(
        put["remote"]
            .as_str()
            .is_some_and(|it| it.starts_with("127.0.0.1:"))
    );
    wait_for_stage(&cluster, "read", "quorum", || {
        cluster.etcdctl_on(leader(), &["get", "read"])
    });

    // The dashboard has the other members' requests from their peer ports, which must not show keys.
    let other = usize::from(put["member"] == "n0");
    let call =
        b"POST /dashboard/api/slow HTTP/1.0\r\nHost: localhost\r\nX-Kvorum-Dashboard: 1\r\n\r\n";
    network.heal();
    let owner = (0..3)
        .find(|it| put["member"] == cluster.member_name(*it))
        .unwrap();
    let id = cluster.member_id_hex(owner);
    let shared = cluster.poll_until("the peer's report", || {
        let page =
            http::parse_response(&http::send_raw_http(cluster.client_port(other), call).ok()?)
                .ok()?;
        serde_json::from_str::<Value>(&page.body).ok()?["members"][&id]
            .get(0)
            .cloned()
    });
    assert!(
        shared["key"].is_null() && shared["remote"].is_null(),
        "{shared}"
    );

    let lost = wait_for_stage(&cluster, "lost", "queue", || {
        network.heal();
        let follower = (leader() + 1) % 3;
        network.block_outbound(follower);
        cluster.etcdctl_on(follower, &["put", "lost", "v", "--command-timeout=1s"])
    });
    assert!(lost["code"] != "OK" && lost["stage_seconds"]["reply"].is_null());
}

#[test]
fn expensive_requests_show_in_apply_or_reply() {
    let flags = ["--unsafe-no-fsync", "--warning-unary-request-duration=5ms"];
    let Some(cluster) = TestCluster::start(&[Kvorum], &flags) else {
        return;
    };
    put_many_keys(&cluster, 10_000);
    let put = PutRequest {
        key: "key".into(),
        ..PutRequest::default()
    };
    let write = RequestOp {
        request: Some(Request::RequestPut(put)),
    };
    for (key, success, stage) in [("a", vec![write], "apply"), ("b", Vec::new(), "reply")] {
        let compare_all_values = Compare {
            key: key.into(),
            range_end: "z".into(),
            target: CompareTarget::Value as i32,
            result: CompareResult::NotEqual as i32,
            target_union: Some(TargetUnion::Value("other".into())),
        };
        let txn = TxnRequest {
            compare: vec![compare_all_values; 128],
            success,
            failure: Vec::new(),
        };
        wait_for_stage(&cluster, key, stage, || {
            block_on(async {
                let connection = RawGrpcConnection::open(cluster.client_port(0)).await?;
                connection
                    .call::<TxnResponse>("etcdserverpb.KV/Txn", &txn)
                    .await
            })
        });
    }
}
