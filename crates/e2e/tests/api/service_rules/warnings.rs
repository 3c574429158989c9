//! Tests that the server logs warnings about slow requests.

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use serde_json::Value;

use crate::service_rules::{connect, put};

on_each_server!(
    slow_call_logs_one_warning,
    slow_apply_logs_a_warning,
    zero_threshold_means_default_for_calls_but_not_applies,
);

const SLOW_CALL: &str = "request stats";
const SLOW_APPLY: &str = "apply request took too long";

/// Returns the lines that contain `message`. Stops the server first, to flush the log.
fn put_on_new_server_and_find_log_lines(
    subject: ServerUnderTest,
    flags: &[&str],
    message: &str,
) -> Option<Vec<Value>> {
    let mut server = SingleMemberServer::start(subject, flags)?;
    // Skip warnings from startup, whose entries also exceed a tiny slow-request threshold.
    let from = server.log_lines().len();
    block_on(async { put(&connect(&server).await, "key", "a secret").await });
    server.terminate();
    let log = server.log_lines();
    assert!(!log.iter().any(|line| line.contains("a secret")));
    let lines = log[from..].iter().filter(|line| line.contains(message));
    let lines = lines.map(|line| serde_json::from_str(line).expect("a line of JSON"));
    Some(lines.collect())
}

fn slow_call_logs_one_warning(subject: ServerUnderTest) {
    let flags = ["--warning-unary-request-duration=1us"];
    let Some(lines) = put_on_new_server_and_find_log_lines(subject, &flags, SLOW_CALL) else {
        return;
    };
    let [line] = &lines[..] else {
        panic!("{lines:?}");
    };
    assert_eq!(line["level"], "warn");
    assert_eq!(line["msg"], SLOW_CALL);
    assert_eq!(line["response type"], "/etcdserverpb.KV/Put");
    let spent = line["time spent"].as_str().expect("a duration");
    assert!(spent.ends_with('s'), "{spent}");
    let remote = line["remote"].as_str().expect("an address");
    assert!(remote.starts_with("127.0.0.1:"), "{remote}");
}

fn slow_apply_logs_a_warning(subject: ServerUnderTest) {
    let flags = ["--warning-apply-duration=1ns"];
    let Some(lines) = put_on_new_server_and_find_log_lines(subject, &flags, SLOW_APPLY) else {
        return;
    };
    // Some startup entries are applied after the server is ready.
    let line = lines.last().expect("a line");
    assert_eq!(line["level"], "warn");
    assert_eq!(line["msg"], SLOW_APPLY);
    assert_eq!(line["expected-duration"], "1ns");
    let took = line["took"].as_str().expect("a duration");
    assert!(took.ends_with('s'), "{took}");
}

fn zero_threshold_means_default_for_calls_but_not_applies(subject: ServerUnderTest) {
    let calls = ["--warning-unary-request-duration=0", "--log-level=info"];
    let Some(slow_calls) = put_on_new_server_and_find_log_lines(subject, &calls, SLOW_CALL) else {
        return;
    };
    // On a busy machine a put can really exceed the default slow-request threshold of 300 ms.
    for line in slow_calls {
        let spent = line["time spent"].as_str().expect("a duration");
        let short = spent.ends_with("µs") || spent.ends_with("ns");
        assert!(!short, "{spent}");
    }
    let applies =
        put_on_new_server_and_find_log_lines(subject, &["--warning-apply-duration=0"], SLOW_APPLY);
    let applies = applies.expect("the binary is installed");
    assert_eq!(applies.last().expect("a line")["expected-duration"], "0s");
}
