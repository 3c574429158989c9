//! Tests of the HTTP endpoints that `--enable-pprof` adds.

use std::thread;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http::get;

use crate::wire::{run_for_stdout, start_kvorum, tool_command};

#[test]
fn go_tool_pprof_reads_the_cpu_profile() {
    let server = start_kvorum(&["--enable-pprof"]);
    // A busy machine may give the server no CPU time during one profile.
    server.poll_until("profile with our functions", || {
        let Some(mut pprof) = tool_command("pprof") else {
            return Some(());
        };
        pprof.env(
            "PPROF_TMPDIR",
            server.data_directory().with_file_name("profiles"),
        );
        pprof.args(["-top", "-nodefraction=0", "-timeout=200"]);
        pprof.arg(format!(
            "{}/debug/pprof/profile?seconds=1",
            server.endpoint()
        ));
        let profiling = thread::spawn(move || run_for_stdout(&mut pprof));
        block_on(async {
            let connection = RawGrpcConnection::open(server.port()).await.unwrap();
            while !profiling.is_finished() {
                connection.put_value_of_size("key", 100).await.unwrap();
            }
        });
        let top = profiling.join().unwrap();
        assert!(
            top.contains("Type: cpu") && !top.contains("perf_signal_handler"),
            "{top}"
        );
        top.contains("kvorum_transport::").then_some(())
    });
}

#[test]
fn unsupported_debug_pages_explain_their_errors() {
    let server = start_kvorum(&["--log-level=debug"]);
    for (path, status, text) in [
        ("pprof/", 200, "/debug/pprof/profile"),
        ("pprof/cmdline", 200, "\0--log-level=debug"),
        ("pprof/heap", 404, "not a Go program"),
        ("pprof/goroutine?debug=2", 404, "not a Go program"),
        ("requests", 404, "not a Go program"),
        ("pprof/profile?seconds=601", 400, "from 1 to 600"),
        ("pprof/profile?seconds=5s", 400, "whole number"),
    ] {
        let page = get(server.port(), &format!("/debug/{path}")).unwrap();
        assert!(
            page.status == status && page.body.contains(text),
            "{path}: {page:?}"
        );
    }
}
