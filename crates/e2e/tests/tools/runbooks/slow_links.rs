//! A transfer that makes progress does not time out. The relays set a lower bound on each transfer's duration.

use std::fs;
use std::thread;
use std::time::Duration;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::kvorum_etcdctl_binary;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::terminal::TerminalProcess;

use crate::runbooks::dead_endpoints::Relay;
use crate::runbooks::tools::{command, etcdctl, run, start_kvorum, succeed};

const VALUE_BYTES: usize = 1 << 20;
/// The value needs over 7 s, which is longer than the default timeout and than the one that the tests set.
const DELAY: Duration = Duration::from_millis(30);

fn start_with_large_value() -> (SingleMemberServer, Relay) {
    let server = start_kvorum(&[]);
    let mut put = etcdctl(&server.endpoint(), "put /k");
    assert_eq!(
        run_to_completion(&mut put, &"v".repeat(VALUE_BYTES), LIMIT).code,
        Some(0)
    );
    let relay = Relay::new(server.port(), DELAY);
    relay.set_impaired(true);
    (server, relay)
}

#[test]
fn slow_response_outlasts_the_timeout() {
    let (server, relay) = start_with_large_value();
    succeed(&mut etcdctl(&server.endpoint(), "put /k-later small"));
    let run_slowly = |words: &str| {
        let words = format!("--endpoints={} --dial-timeout=1m {words}", relay.address);
        let output = run(&mut command(&kvorum_etcdctl_binary(), &words));
        assert!(output.code == Some(0), "{words}: {}", output.stderr);
        assert!(output.stdout.len() > VALUE_BYTES, "{words}");
    };
    thread::scope(|scope| {
        for words in [
            "get /k",
            "get / --prefix --stream",
            "export / --command-timeout=5s",
        ] {
            scope.spawn(move || run_slowly(words));
        }
    });
}

/// The ping that is sent after 10 s waits behind the request, too.
#[test]
fn slow_request_outlasts_the_timeout_and_a_ping() {
    let server = start_kvorum(&[]);
    let relay = Relay::with_slow_requests(server.port(), 2 * DELAY);
    let value = "v".repeat(VALUE_BYTES);
    let line = format!("{{\"key\":\"/imported\",\"value\":\"{value}\"}}\n");
    let run_slowly = |words: &str, input: &str| {
        let words = format!("--endpoints={relay} --dial-timeout=1m --keepalive-timeout=1s {words}");
        let mut tool = command(&kvorum_etcdctl_binary(), &words);
        let output = run_to_completion(&mut tool, input, 2 * LIMIT);
        assert_eq!(output.code, Some(0), "{words}: {output:?}");
    };
    thread::scope(|scope| {
        scope.spawn(|| run_slowly("put /put", &value));
        scope.spawn(|| run_slowly("import --command-timeout=5s", &line));
    });
    for key in ["/put", "/imported"] {
        let get = format!("get {key} --print-value-only");
        assert!(succeed(&mut etcdctl(&server.endpoint(), &get)).trim_end() == value);
    }
}

#[test]
fn long_download_shows_a_bar_that_stays_out_of_the_results() {
    let (server, relay) = start_with_large_value();
    let file = server.data_directory().with_file_name("backup.db");
    let save = etcdctl(&relay.address, &format!("snapshot save {}", file.display()));
    let (status, output) = TerminalProcess::spawn(save, None).finish();
    assert!(
        status.success() && output.contains("Downloading ["),
        "{output:?}"
    );
    let result = format!("Snapshot saved at {}", file.display());
    assert!(output.lines().any(|it| it == result), "{output:?}");
    fs::remove_file(file).expect("the snapshot is there");
}
