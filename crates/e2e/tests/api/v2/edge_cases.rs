//! Tests for edge cases of the v2 API: response headers, the NOSPACE alarm and loss of quorum.

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::free_port;

use crate::v2::client::{start_kvorum_v2, start_v2_server};

#[test]
fn v2_headers_machines_and_future_watches_match_etcd() {
    for (server, client) in [ServerUnderTest::Official3423, ServerUnderTest::Kvorum]
        .into_iter()
        .filter_map(start_v2_server)
    {
        assert_eq!(
            client.send("GET /v2/machines").next_line(),
            server.endpoint()
        );
        let mut watch = client.send("GET /v2/keys/a?wait=true&waitIndex=5");
        assert_eq!(watch.headers["x-etcd-index"], "3");
        for request in [
            "GET /v2/keys/a",
            "PUT /v2/keys/a value=1",
            "PUT /v2/keys/a value=2",
        ] {
            let response = client.send(request);
            for header in ["x-raft-index", "x-raft-term"] {
                assert_eq!(
                    response.headers.contains_key(header),
                    response.status < 300,
                    "{request}"
                );
            }
        }
        assert_eq!(watch.next_json()["node"]["value"], "2");
    }
}

#[test]
fn nospace_alarm_refuses_v2_writes_and_deletes() {
    let (_server, client) = start_kvorum_v2();
    client.expect_status(201, "PUT /v2/keys/a");
    let set_alarm = |action| {
        client.expect_status(200, &format!(r#"POST /v3/maintenance/alarm {{"action":"{action}","memberID":1,"alarm":"NOSPACE"}}"#))
    };
    set_alarm("ACTIVATE");
    for request in ["PUT /v2/keys/a", "DELETE /v2/keys/a"] {
        assert_eq!(
            client.expect_status(500, request)["cause"],
            "etcdserver: mvcc: database space exceeded"
        );
    }
    client.expect_status(200, "GET /v2/keys/a");
    set_alarm("DEACTIVATE");
    client.expect_status(200, "DELETE /v2/keys/a");
}

#[test]
fn only_local_v2_reads_work_without_a_quorum() {
    let (server, client) = start_kvorum_v2();
    client.expect_status(201, "PUT /v2/keys/a");
    let peer_urls = || format!(r#"{{"peerURLs":["http://127.0.0.1:{}"]}}"#, free_port());
    let leader = client.expect_status(200, "GET /v2/members/leader");
    client.expect_status(
        204,
        &format!(
            "PUT /v2/members/{} {}",
            leader["id"].as_str().unwrap(),
            peer_urls()
        ),
    );
    assert_ne!(
        client.expect_status(200, "GET /v2/members/leader")["peerURLs"],
        leader["peerURLs"]
    );
    client.expect_status(201, &format!("POST /v2/members {}", peer_urls()));
    server.poll_until("the loss of the leader", || {
        (client.send("GET /v2/members/leader").status == 503).then_some(())
    });
    client.expect_status(403, "GET /v2/stats/leader");
    client.expect_status(200, "GET /v2/keys/a");
    std::thread::scope(|scope| {
        for request in [
            "PUT /v2/keys/a",
            "DELETE /v2/keys/missing",
            "GET /v2/keys/a?quorum=true",
        ] {
            scope.spawn(move || assert_eq!(client.expect_status(500, request)["errorCode"], 300));
        }
    });
}
