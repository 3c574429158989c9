//! Tests for typical uses of the v2 API, such as service registries, locks and queues.

use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;

use crate::v2::client::{TIMEOUT, V2Client, start_kvorum_v2};

#[test]
fn v2_recursive_watch_reports_sets_and_ttl_expiries() {
    let (mut server, client) = start_kvorum_v2();
    let mut watch = client.send("GET /v2/keys/services?wait=true&recursive=true&stream=true");
    let registered = client.expect_status(201, "PUT /v2/keys/services/web/1 value=host&ttl=600");
    assert_eq!(registered["node"]["ttl"], 600);
    let refreshed = client.expect_status(200, "PUT /v2/keys/services/web/1 refresh=true&ttl=1");
    assert_eq!(refreshed["node"]["value"], "host");
    assert_eq!(
        [watch.next_event_summary(), watch.next_event_summary()],
        ["set /services/web/1", "expire /services/web/1"]
    );
    let stats = client.expect_status(200, "GET /v2/stats/store");
    assert_eq!(
        ["setsSuccess", "expireCount", "watchers"].map(|name| stats[name].as_u64().unwrap()),
        [2, 1, 1]
    );
    let metrics = http::parse_metric_samples(&http::get(server.port(), "/metrics").unwrap().body);
    assert_eq!(
        metrics["etcd_debugging_store_writes_total{action=\"set\"}"],
        2.0
    );
    drop(watch);
    server.poll_until("the end of the watch", || {
        (client.expect_status(200, "GET /v2/stats/store")["watchers"] == 0).then_some(())
    });

    client.expect_status(200, "PUT /v2/keys/services dir=true&prevExist=true&ttl=2");
    server.restart();
    assert_eq!(
        client
            .send("GET /v2/keys/services/web?wait=true&waitIndex=7")
            .next_event_summary(),
        "expire /services"
    );
    client.expect_status(404, "GET /v2/keys/services/web");
}

#[test]
fn v2_compare_and_delete_releases_lock_key_and_notifies_watcher() {
    let (_server, client) = start_kvorum_v2();
    client.expect_status(201, "PUT /v2/keys/lock?prevExist=false value=a");
    client.expect_status(412, "PUT /v2/keys/lock?prevExist=false value=b");
    let mut watch = client.send("GET /v2/keys/lock?wait=true");
    client.expect_status(412, "DELETE /v2/keys/lock?prevValue=b");
    client.expect_status(200, "DELETE /v2/keys/lock?prevValue=a");
    assert_eq!(
        [watch.next_event_summary(), watch.next_line()],
        ["compareAndDelete /lock", ""]
    );
    client.expect_status(201, "PUT /v2/keys/lock?prevExist=false value=b");
}

#[test]
fn v2_queue_recipe_notifies_watcher_and_lists_posted_keys_in_order() {
    let (_server, client) = start_kvorum_v2();
    let mut condition = client.send("GET /v2/keys/queue/condition?wait=true");
    for job in 0..12 {
        client.expect_status(201, &format!("POST /v2/keys/queue value={job}"));
    }
    client.expect_status(201, "PUT /v2/keys/queue/condition value=go");
    assert_eq!(condition.next_event_summary(), "set /queue/condition");
    for job in 0..12 {
        let first =
            &client.expect_status(200, "GET /v2/keys/queue?sorted=true")["node"]["nodes"][0];
        assert_eq!(first["value"], job.to_string());
        client.expect_status(
            200,
            &format!("DELETE /v2/keys{}", first["key"].as_str().unwrap()),
        );
    }
}

#[test]
fn v2_streams_get_each_visible_event_once() {
    let (_server, client) = start_kvorum_v2();
    for request in [
        "PUT /v2/keys/hd/a",
        "DELETE /v2/keys/hd?recursive=true",
        "PUT /v2/keys/hdx/_hidden",
        "PUT /v2/keys/hdx/a",
    ] {
        assert!(client.send(request).status < 300);
    }
    let mut stream =
        client.send("GET /v2/keys/hdx?wait=true&recursive=true&stream=true&waitIndex=1");
    let mut existing = client.send("GET /v2/keys/hdx/a?wait=true");
    let mut missing = client.send("GET /v2/keys/hdx/b?wait=true");
    client.expect_status(200, "DELETE /v2/keys/hdx?recursive=true");
    client.expect_status(201, "PUT /v2/keys/hdx/b");
    assert_eq!(
        [(); 3].map(|()| stream.next_event_summary()),
        ["set /hdx/a", "delete /hdx", "set /hdx/b"]
    );
    assert_eq!(
        [existing.next_event_summary(), missing.next_event_summary()],
        ["delete /hdx", "set /hdx/b"]
    );
}

#[test]
fn v2_limits_depth_keeps_semicolons_and_redirects_unclean_paths() {
    let (_server, client) = start_kvorum_v2();
    client.expect_status(201, &format!("PUT /v2/keys{}", "/a".repeat(1200)));
    let listing = client.send("GET /v2/keys?recursive=true").next_line();
    assert_eq!(listing.matches("\"key\"").count(), 1200);
    client.expect_status(400, &format!("PUT /v2/keys{}", "/b".repeat(3000)));
    assert_eq!(
        client.expect_status(201, "PUT /v2/keys/c value=a;b")["node"]["value"],
        "a;b"
    );
    assert_eq!(
        client.send("GET /v2/keys//a/../c?x").headers["location"],
        "/v2/keys/c?x"
    );
}

#[test]
fn v2_writes_trigger_automatic_compaction_before_quota_is_reached() {
    let server = SingleMemberServer::start(
        ServerUnderTest::Kvorum,
        &["--enable-v2", "--quota-backend-bytes=1000000"],
    )
    .unwrap();
    for _ in 0..28 {
        let request = format!("PUT /v2/keys/a value={}", "v".repeat(10_000));
        assert!(V2Client::new(server.port()).send(&request).status < 300);
    }
    assert!(server.wait_for_log_line("automatically compacted the v3 key history", TIMEOUT));
}

/// The v3 keys use more than half of the quota, but the v2 history is too small to matter.
#[test]
fn v2_writes_leave_the_v3_history_alone_until_their_own_fills_the_store() {
    let flags = ["--enable-v2", "--quota-backend-bytes=1000000"];
    let Some(cluster) = kvorum_e2e::cluster::TestCluster::start(&[ServerUnderTest::Kvorum], &flags)
    else {
        return;
    };
    let put_v2 = |bytes| {
        let request = format!("PUT /v2/keys/a value={}", "v".repeat(bytes));
        assert!(V2Client::new(cluster.client_port(0)).send(&request).status < 300);
    };
    (0..6).for_each(|_| cluster.put("key", &"x".repeat(100_000)));
    (0..2).for_each(|_| put_v2(1));
    // The member compacts within a second if it does at all.
    let compacted = "automatically compacted the v3 key history";
    assert!(!cluster.wait_for_log_line(0, compacted, std::time::Duration::from_secs(2)));
    (0..12).for_each(|_| put_v2(10_000));
    assert!(cluster.wait_for_log_line(0, compacted, TIMEOUT));
}
