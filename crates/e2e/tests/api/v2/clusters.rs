//! Tests for the v2 API in multi-member clusters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371, Official3423};
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};
use serde_json::Value;

use crate::v2::client::{TIMEOUT, V2Client, start_kvorum_v2};

struct RecordedCall {
    method: &'static str,
    key: &'static str,
    condition: &'static str,
    value: &'static str,
    status: u16,
    index: u64,
    response: Value,
}

/// `newest` is the highest index that any client has seen.
fn send_random_call_and_check_freshness(
    client: V2Client,
    rng: &mut TestRng,
    newest: &AtomicU64,
) -> Option<RecordedCall> {
    let (method, condition) = rng.pick(&[
        ("PUT", ""),
        ("PUT", "prevExist=false"),
        ("PUT", "prevValue=1"),
        ("DELETE", ""),
        ("DELETE", "prevValue=1"),
        ("GET", "quorum=true"),
    ]);
    let (key, value) = (rng.pick(&["/a", "/b"]), rng.pick(&["1", "2"]));
    let before = newest.load(Ordering::SeqCst);
    let mut response = client.send(&format!("{method} /v2/keys{key}?{condition}&value={value}"));
    let (status, index) = (
        response.status,
        response.headers["x-etcd-index"].parse().expect("an index"),
    );
    // After an election, the outcome is unknown.
    (status != 500).then(|| {
        let call = RecordedCall {
            method,
            key,
            condition,
            value,
            status,
            index,
            response: response.next_json(),
        };
        assert!(
            call.index_before_call() >= before,
            "a call saw a stale state"
        );
        newest.fetch_max(index, Ordering::SeqCst);
        call
    })
}

impl RecordedCall {
    fn is_successful_write(&self) -> bool {
        self.method != "GET" && self.status < 300
    }

    fn index_before_call(&self) -> u64 {
        self.index - u64::from(self.is_successful_write())
    }

    /// `node` is the state that the call must have observed.
    fn check_against_model(&self, node: &Value) {
        let expected = match (self.method, self.condition) {
            ("PUT", "" | "prevExist=false") if node.is_null() => 201,
            _ if node.is_null() => 404,
            (_, "prevExist=false") => 412,
            (_, "prevValue=1") if node["value"] != "1" => 412,
            _ => 200,
        };
        assert_eq!(self.status, expected, "{} on {node}", self.response);
        if expected == 200 {
            assert_eq!(
                self.response[if self.is_successful_write() {
                    "prevNode"
                } else {
                    "node"
                }],
                *node
            );
        }
        if self.method == "PUT" && self.is_successful_write() {
            assert_eq!(self.response["node"]["value"], self.value);
        }
    }
}

#[test]
fn concurrent_v2_writes_on_two_members_are_linearizable() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum, Kvorum, Official371], &[]) else {
        return;
    };
    let clients = [0, 1].map(|member| {
        cluster.add_flags(member, &["--enable-v2"]);
        V2Client::new(cluster.client_port(member))
    });
    cluster.launch_all();
    cluster.move_leader_to(0);
    let mut watches =
        clients.map(|client| client.send("GET /v2/keys?wait=true&recursive=true&stream=true"));
    let newest = &AtomicU64::new(0);
    let calls: Vec<RecordedCall> = std::thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|seed| {
            let (client, mut rng) = (clients[seed % 2], TestRng::new(seed as u64));
            scope.spawn(move || {
                (0..150)
                    .filter_map(|_| send_random_call_and_check_freshness(client, &mut rng, newest))
                    .collect::<Vec<_>>()
            })
        });
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    assert!(
        calls.len() > 500,
        "only {} calls were answered",
        calls.len()
    );
    let mut nodes = BTreeMap::<String, Value>::new();
    for index in 3..newest.load(Ordering::SeqCst) {
        let event = watches[0].next_json();
        assert_eq!(event, watches[1].next_json());
        assert_eq!(event["node"]["modifiedIndex"], index + 1);
        let calls = calls
            .iter()
            .filter(|call| call.index_before_call() == index);
        assert!(
            calls
                .clone()
                .filter(|call| call.is_successful_write())
                .count()
                <= 1
        );
        for call in calls {
            call.check_against_model(nodes.get(call.key).unwrap_or(&Value::Null));
            assert!(!call.is_successful_write() || call.response == event);
        }
        let node = &event["node"];
        nodes.insert(
            node["key"].as_str().unwrap().to_owned(),
            if node["value"].is_null() {
                Value::Null
            } else {
                node.clone()
            },
        );
    }

    let follower = cluster.member_id_hex(1);
    cluster.poll_until("the follower's latency", || {
        cluster.move_leader_to(0);
        let stats = clients[0].send("GET /v2/stats/leader").next_json();
        stats["followers"][&follower]["latency"]["average"]
            .as_f64()
            .filter(|millis| *millis > 0.0)
    });
    assert!(
        clients[1].expect_status(200, "GET /v2/stats/self")["recvAppendRequestCnt"].as_u64()
            > Some(0)
    );

    // Keys must also expire under an official leader, which does not expire them itself.
    cluster.move_leader_to(2);
    cluster.poll_until("a write", || {
        (clients[0].send("PUT /v2/keys/t ttl=0").status < 300).then_some(())
    });
    while watches[1].next_event_summary() != "expire /t" {}
    cluster.wait_for_equal_hashes();
}

#[test]
fn cluster_bootstraps_through_v2_discovery() {
    warnings::allow(causes::EXIT);
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    let (service, registry) = start_kvorum_v2();
    let Some(mut cluster) =
        TestCluster::new_unstarted(&[Kvorum, Kvorum, Official3423, Kvorum], &["--enable-v2"])
    else {
        return;
    };
    let url = format!("{}/v2/keys/_etcd/registry/token", service.endpoint());
    for member in 0..4 {
        cluster.replace_flags(member, &["--discovery", &url]);
    }
    // The service accepts absolute URLs, so it can act as the proxy for a closed port.
    let closed = format!(
        "http://127.0.0.1:{}/v2/keys/_etcd/registry/token",
        free_port()
    );
    cluster.replace_flags(
        3,
        &[
            "--discovery",
            &closed,
            "--discovery-proxy",
            &service.endpoint(),
        ],
    );
    cluster.launch(3);
    assert!(cluster.wait_for_log_line(3, "discovery: size key not found", TIMEOUT));
    cluster.kill(3);
    registry.expect_status(
        201,
        "PUT /v2/keys/_etcd/registry/token/_config/size value=3",
    );
    // The old release only registers, to show that Kvorum computes the same member ID.
    cluster.launch(2);
    registry
        .send("GET /v2/keys/_etcd/registry/token?wait=true&recursive=true&waitIndex=5")
        .next_event_summary();
    cluster.kill(2);
    cluster.wipe_data(2);
    cluster.replace_binary(2, Kvorum).unwrap();
    (0..3).for_each(|member| cluster.launch(member));
    (0..3).for_each(|member| cluster.wait_ready(member));
    let id = cluster.member_id_hex(2);
    registry.expect_status(200, &format!("GET /v2/keys/_etcd/registry/token/{id}"));
    cluster.launch(3);
    assert!(cluster.wait_for_log_line(3, "discovery: cluster is full", TIMEOUT));

    let client = V2Client::new(cluster.client_port(0));
    assert_eq!(
        client.expect_status(200, "GET /v2/members")["members"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    cluster.poll_until("the removal", || {
        (client.send(&format!("DELETE /v2/members/{id}")).status == 410).then_some(())
    });
}
