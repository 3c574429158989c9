//! Tests gzip compression of gRPC calls and of `/metrics`.

use flate2::read::GzDecoder;
use kvorum_e2e::http::{parse_metric_samples, send_raw_http};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;

use crate::wire::{run_for_stdout, tool_command};

on_each_server!(
    gzip_calls_work_up_to_the_message_limit,
    metrics_page_supports_gzip_and_reports_process_network_bytes
);

fn gzip_calls_work_up_to_the_message_limit(subject: ServerUnderTest) {
    let (Some(mut client), Some(server)) = (
        tool_command("gzip"),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    assert_eq!(
        run_for_stdout(client.arg(format!("127.0.0.1:{}", server.port()))),
        "put: <nil>\n\
         oversized: rpc error: code = ResourceExhausted desc = grpc: received message after decompression larger than max 2097152\n\
         range: true <nil>\n"
    );
}

fn metrics_page_supports_gzip_and_reports_process_network_bytes(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let scrape = || {
        let request = b"GET /metrics HTTP/1.0\r\nAccept-Encoding: gzip\r\n\r\n";
        let response = send_raw_http(server.port(), request).expect("a response");
        let end = response.windows(4).position(|part| part == b"\r\n\r\n");
        let (head, body) = response.split_at(end.expect("a header") + 4);
        let head = String::from_utf8_lossy(head).to_lowercase();
        assert!(head.contains("content-encoding: gzip\r\n"), "{head}");
        parse_metric_samples(&std::io::read_to_string(GzDecoder::new(body)).expect("valid gzip"))
    };
    let (before, after) = (scrape(), scrape());
    assert_eq!(after["etcd_server_has_leader"], 1.0);
    // Sandboxed kernels may lack the network counters in `/proc`.
    let counters = std::fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
    if counters.contains("InOctets") {
        for direction in ["receive", "transmit"] {
            let name = format!("process_network_{direction}_bytes_total");
            assert!(after[&name] > before[&name], "{name}");
        }
    }
}
