//! A member at its memory limit.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{block_on, frame};
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::memory_guard::{MemoryGuard, anonymous_bytes};
use kvorum_e2e::peers::{ServerUnderTest::Kvorum, record_skip};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleAddResponse, PutRequest, RequestOp, TxnRequest, TxnResponse,
    WatchResponse,
};
use kvorum_proto::v3electionpb::{CampaignRequest, CampaignResponse};

use super::{
    ASIDE_FOR_MEMORY, CAMPAIGN, MIB, WATCH, connect, metric, own_etcdctl, put_all,
    wait_for_finding, watch_prefix,
};

fn start(flags: &[&str]) -> Option<(MemoryGuard, TestCluster)> {
    let mut cluster =
        TestCluster::new_unstarted(&[Kvorum], &[flags, &["--unsafe-no-fsync"]].concat())?;
    let guard = MemoryGuard::new(&mut cluster, 64 * MIB);
    cluster.launch_all();
    Some((guard, cluster))
}

/// Keys stay in memory, unlike values.
fn long_keys(batch: usize) -> impl Iterator<Item = String> {
    (0..10).map(move |number| format!("/{batch}/{number:x<1000}"))
}

#[test]
fn remedies_of_doctor_free_a_full_member() {
    let Some((_guard, cluster)) = start(&[]) else {
        return;
    };
    cluster.put("first", "write");
    let new_bytes = anonymous_bytes(cluster.pid(0));
    block_on(async {
        let client = connect(&cluster, 0).await;
        let mut batch = 0;
        while put_all(&client, long_keys(batch), 0, 0).await.is_ok() {
            batch += 1;
        }
    });
    let report = wait_for_finding(&cluster, "refuses writes that add data. [no-memory]");
    assert_eq!(report.code, Some(2));
    // Each key was written once, so a compaction would only destroy the history.
    assert!(!report.stdout.contains("etcdctl compaction"), "{report:?}");
    let status = own_etcdctl(&cluster, "status");
    assert!(
        status.code == Some(1) && status.stdout.contains("full-memory"),
        "{status:?}"
    );
    let code = |path| {
        kvorum_e2e::http::get(cluster.client_port(0), path)
            .expect("a response")
            .status
    };
    assert_eq!(
        ["/health", "/health?exclude=NOSPACE", "/livez"].map(code),
        [503, 200, 200]
    );
    cluster.etcdctl_ok(&["del", "--prefix", "/"]);
    // No put has moved the revision past the tombstones.
    let report = wait_for_finding(&cluster, "etcdctl compaction");
    let (_, command) = report.stdout.split_once("etcdctl ").expect("a command");
    let command = command.lines().next().unwrap();
    assert_eq!(own_etcdctl(&cluster, command).code, Some(0));
    cluster.etcdctl_ok(&[
        "put",
        "again",
        &"v".repeat(100_000),
        "--command-timeout=10s",
    ]);
    cluster.poll_until("the memory to be returned", || {
        (anonymous_bytes(cluster.pid(0)) <= new_bytes + 10 * MIB).then_some(())
    });
}

#[test]
fn member_with_less_memory_steps_aside_until_the_store_has_shrunk() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &["--unsafe-no-fsync"]) else {
        return;
    };
    let _guard = MemoryGuard::new(&mut cluster, 256 * MIB);
    cluster.add_flags(2, &["--kvorum-memory-limit=64MiB"]);
    cluster.launch_all();
    cluster.move_leader_to(2);
    block_on(async {
        let client = connect(&cluster, 0).await;
        // The third member has room for about half of these.
        for batch in 0..3000 {
            let put = put_all(&client, long_keys(batch), 0, 0).await;
            put.expect("two members have memory");
        }
    });
    assert!(metric(&cluster, 2, ASIDE_FOR_MEMORY) == 1.0);
    assert!(metric(&cluster, 2, "kvorum_memory_used_bytes") < (58 * MIB) as f64);

    // A restart forgets that it is full, and must not make it take all the rest.
    cluster.kill(2);
    cluster.launch(2);
    let deleted = cluster.etcdctl_ok_on(0, &["del", "--prefix", "/", "-w", "json"]);
    let deleted: serde_json::Value = serde_json::from_str(&deleted).unwrap();
    let revision = deleted["header"]["revision"].to_string();
    cluster.etcdctl_ok_on(0, &["compaction", &revision]);
    cluster.poll_until("the member's return", || {
        let put = cluster.etcdctl_on(2, &["put", "k", "v", "--command-timeout=2s"]);
        (put.code == Some(0)).then_some(())
    });
    cluster.wait_for_equal_hashes();
}

/// Guards against a member that stays aside for good, because the index that its start has loaded is never returned.
#[test]
fn memory_that_the_start_has_filled_is_returned() {
    // The limit brings checkpoints, without which the core thread would build the index from the log.
    let flags = ["--unsafe-no-fsync", "--kvorum-memory-limit=160MiB"];
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &flags) else {
        return;
    };
    let new_bytes = anonymous_bytes(cluster.pid(0));
    block_on(async {
        let client = connect(&cluster, 0).await;
        for batch in 0..30 {
            let keys = (0..100).map(|number| format!("/{batch}/{number:x<10000}"));
            put_all(&client, keys, 0, 0).await.expect("the keys fit");
        }
    });
    cluster.restart(0);
    assert!(anonymous_bytes(cluster.pid(0)) > new_bytes + 30 * MIB);
    cluster.etcdctl_ok(&["del", "--prefix", "/"]);
    cluster.put("k", "v");
    let revision = cluster.endpoint_status(0).expect("a status").revision;
    cluster.etcdctl_ok(&["compaction", "--physical", &revision.to_string()]);
    cluster.poll_until("the memory to be returned", || {
        (anonymous_bytes(cluster.pid(0)) < new_bytes + 20 * MIB).then_some(())
    });
}

#[test]
fn transaction_that_copies_many_large_values_is_refused() {
    let Some((_guard, cluster)) = start(&[]) else {
        return;
    };
    block_on(async {
        let client = connect(&cluster, 0).await;
        let mut success = Vec::new();
        for key in (0..100).map(|it| format!("/{it}")) {
            client.put_value_of_size(&key, 1_000_000).await.unwrap();
            let put = PutRequest {
                key: key.into(),
                ignore_value: true,
                ..PutRequest::default()
            };
            success.push(RequestOp {
                request: Some(Request::RequestPut(put)),
            });
        }
        let mut txn = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        let refusal = client
            .call::<TxnResponse>("etcdserverpb.KV/Txn", &txn)
            .await
            .unwrap_err();
        assert!(
            refusal.to_string().ends_with("request is too large"),
            "{refusal}"
        );
        txn.success.truncate(2);
        client
            .call::<TxnResponse>("etcdserverpb.KV/Txn", &txn)
            .await
            .unwrap();
    });
}

#[test]
fn member_restarts_with_all_the_roles_that_it_has_accepted() {
    let Some((_guard, mut cluster)) = start(&[]) else {
        return;
    };
    block_on(async {
        let client = connect(&cluster, 0).await;
        for number in 0.. {
            let add = AuthRoleAddRequest {
                name: format!("{number:x<12000}"),
            };
            if let Err(refusal) = client
                .call::<AuthRoleAddResponse>("etcdserverpb.Auth/RoleAdd", &add)
                .await
            {
                assert!(
                    refusal.to_string().ends_with("too many requests"),
                    "{refusal}"
                );
                break;
            }
        }
    });
    cluster.restart(0);
    let file = cluster.folder().join("saved.db").display().to_string();
    cluster.etcdctl_ok(&["snapshot", "save", &file]);
}

#[test]
fn watchers_are_refused_only_when_most_memory_is_used() {
    let Some((_guard, cluster)) = start(&[]) else {
        return;
    };
    block_on(async {
        let client = connect(&cluster, 0).await;
        let mut stream = client.start_call(WATCH, &[]).await.unwrap();
        let mut round = 0;
        let refusal = 'creating: loop {
            (0..500).for_each(|it| {
                stream
                    .send(&watch_prefix(&format!("/{round}/{it:x<200}"), 0, false))
                    .unwrap();
            });
            round += 1;
            for _ in 0..500 {
                let response: WatchResponse = stream.next().await.unwrap().unwrap();
                if response.canceled {
                    break 'creating response.cancel_reason;
                }
            }
        };
        assert!(refusal.contains("memory"), "{refusal}");
        let used = anonymous_bytes(cluster.pid(0));
        assert!(used > 32 * MIB, "{used}");
        client.put_value_of_size("other", 100_000).await.unwrap();
    });
    // The watch thread updates its metrics after it has answered.
    cluster.poll_until("the refusal to be counted", || {
        (metric(&cluster, 0, "kvorum_watchers_refused_total") > 0.0).then_some(())
    });
}

#[test]
fn limit_follows_a_resized_cgroup() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum], &["--unsafe-no-fsync"]) else {
        return;
    };
    let guard = MemoryGuard::new(&mut cluster, 256 * MIB);
    if !guard.resize_cgroup(0, 256 * MIB) {
        return record_skip("memory_cgroup", "cannot create a cgroup");
    }
    cluster.launch_all();
    let resize = |bytes: u64| {
        guard.resize_cgroup(0, bytes);
        cluster.poll_until("the new limit", || {
            (metric(&cluster, 0, "kvorum_memory_limit_bytes") == bytes as f64).then_some(())
        });
    };
    block_on(async {
        let client = connect(&cluster, 0).await;
        // The kernel may reject a limit below the present use, so the member is filled afterwards.
        resize(64 * MIB);
        let mut keys = (0..).map(|it| format!("/{it}/{}", "x".repeat(100_000)));
        let refusal = loop {
            if let Err(refusal) = put_all(&client, keys.by_ref().take(1), 0, 0).await {
                break refusal.to_string();
            }
        };
        assert!(refusal.ends_with("too many requests"), "{refusal}");
        resize(256 * MIB);
        client.put_value_of_size("again", 100_000).await.unwrap();
    });
}

#[test]
fn slow_uploads_and_waiting_campaigns_block_no_other_write() {
    let Some((_guard, cluster)) = start(&[]) else {
        return;
    };
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 1400000\r\n\r\n{";
    let mut http = TcpStream::connect(cluster.client_address(0)).unwrap();
    http.write_all(head.as_bytes()).unwrap();
    block_on(async {
        let mut uploads = Vec::new();
        for _ in 0..5 {
            let slow = connect(&cluster, 0).await;
            let mut call = slow.start_call("etcdserverpb.KV/Put", &[]).await.unwrap();
            call.send_raw(frame(&vec![0; 1_400_000]).slice(..30_000), false)
                .unwrap();
            // The server handles the frames of a connection in order.
            slow.put_value_of_size("small", 1).await.unwrap();
            uploads.push(call);
        }
        let (client, candidate) = (connect(&cluster, 0).await, connect(&cluster, 0).await);
        let campaign = CampaignRequest {
            name: "election".into(),
            value: vec![0; 1_000_000].into(),
            lease: 0,
        };
        let clock = StallTolerantStopwatch::start();
        candidate
            .call::<CampaignResponse>(CAMPAIGN, &campaign)
            .await
            .unwrap();
        let _waiting = candidate.open_stream(CAMPAIGN, &campaign).await.unwrap();
        while metric(&cluster, 0, "etcd_debugging_mvcc_keys_total") < 3.0 {
            candidate.put_value_of_size("small", 1).await.unwrap();
        }
        for bytes in [20_000, 1_400_000] {
            client.put_value_of_size("large", bytes).await.unwrap();
        }
        // Stalled calls lose their memory only after 10 s.
        assert!(clock.elapsed() < Duration::from_secs(8));
    });
}

#[test]
fn burst_of_large_puts_is_not_refused_while_memory_is_free() {
    let Some(cluster) = TestCluster::start(
        &[Kvorum],
        &["--unsafe-no-fsync", "--kvorum-memory-limit=128MiB"],
    ) else {
        return;
    };
    block_on(async {
        let client = connect(&cluster, 0).await;
        let puts = (0..400).map(|_| client.put_value_of_size("key", 70_000));
        for put in join_all(puts).await {
            put.unwrap();
        }
    });
}

#[test]
fn history_gives_way_to_memory() {
    let Some((_guard, cluster)) = start(&["--kvorum-compact-when-full=100ms"]) else {
        return;
    };
    block_on(async {
        let client = connect(&cluster, 0).await;
        for round in 0..20 {
            for batch in 0..400 {
                put_all(&client, long_keys(400 * round + batch), 0, 0)
                    .await
                    .unwrap();
            }
            cluster.etcdctl_ok(&["del", "--prefix", "/"]);
        }
    });
    wait_for_finding(&cluster, "because its memory was nearly full");
}

#[test]
fn data_on_a_tmpfs_counts() {
    warnings::allow(causes::OPEN_DIRECTORY);
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum], &[]) else {
        return;
    };
    let directory = tempfile::tempdir_in("/dev/shm").expect("Linux has this tmpfs");
    cluster.add_flags(0, &["--data-dir", &directory.path().display().to_string()]);
    let _guard = MemoryGuard::new(&mut cluster, 128 * MIB);
    cluster.launch_all();
    block_on(async {
        let (client, mut stored) = (connect(&cluster, 0).await, 0);
        let refusal = loop {
            match client
                .put_value_of_size(&format!("/{stored}"), 100_000)
                .await
            {
                Ok(_) => stored += 1,
                Err(refusal) => break refusal.to_string(),
            }
            assert!(stored < 1000, "the files do not count");
        };
        assert!(
            refusal.ends_with("too many requests") && stored > 100,
            "{stored}: {refusal}"
        );
        let deleted = cluster.etcdctl_ok(&["del", "--prefix", "/", "-w", "json"]);
        let deleted: serde_json::Value = serde_json::from_str(&deleted).unwrap();
        cluster.etcdctl_ok(&["compaction", &deleted["header"]["revision"].to_string()]);
        client.put_value_of_size("again", 100_000).await.unwrap();
    });
    cluster.kill(0);
}
