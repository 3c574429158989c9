//! Tests for the flags of `etcd grpc-proxy start` and `etcd gateway start`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, block_on};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};
use kvorum_e2e::{http, on_each_server};

use crate::proxies::harness::{
    PROXY_KINDS, assert_etcdctl_prints, assert_next_watch_event_has_value, etcdctl_output,
    kvorum_binary, open_watch, proxy_command, start_member, start_proxy, wait_for_log,
};

/// Maps each flag to its line of help.
fn flags_in_help(binary: &Path, kind: &str) -> BTreeMap<String, String> {
    let help = run_to_completion(
        Command::new(binary).args([kind, "start", "--help"]),
        "",
        LIMIT,
    )
    .stdout;
    let lines = help
        .lines()
        .filter_map(|line| line.trim().strip_prefix("--"));
    lines
        .filter_map(|line| {
            Some((
                line.split([' ', '=', '[', '\t']).next()?.to_owned(),
                line.to_owned(),
            ))
        })
        .collect()
}

#[test]
fn proxy_flags_and_defaults_match_official_help() {
    let Some(binary) = ServerUnderTest::Official371.etcd_binary() else {
        return;
    };
    for kind in PROXY_KINDS {
        let (ours, mut official) = (
            flags_in_help(&kvorum_binary(), kind),
            flags_in_help(&binary, kind),
        );
        assert!(official.contains_key("endpoints"));
        assert_eq!(Vec::from_iter(ours.keys()), Vec::from_iter(official.keys()));
        // Our default for `--advertise-client-url` differs from etcd's: it follows `--listen-addr`.
        official.remove("advertise-client-url");
        for (flag, line) in official {
            if let Some((_, default)) = line
                .strip_suffix(')')
                .and_then(|line| line.rsplit_once("(default "))
            {
                assert!(ours[&flag].contains(default), "{}: {default}", ours[&flag]);
            }
        }
    }
}

#[track_caller]
fn assert_start_fails(command: &mut Command, expected: &str) {
    let outcome = run_to_completion(command, "", LIMIT);
    assert!(
        outcome.code == Some(1) && outcome.stderr.contains(expected),
        "{outcome:?}"
    );
}

#[test]
fn proxies_refuse_themselves_as_endpoint() {
    for kind in PROXY_KINDS {
        for host in ["127.0.0.1", "http://localhost"] {
            let port = free_port();
            assert_start_fails(
                &mut proxy_command(kind, port, &format!("{host}:{port}")),
                "own listen address",
            );
        }
    }
}

#[test]
fn grpc_proxy_rejects_inconsistent_flags() {
    let server = start_member();
    for (flags, expected) in [
        ("--resolver-prefix=p", "invalid resolver-ttl 0"),
        ("--resolver-ttl=5", "invalid resolver-prefix"),
        ("--tls-min-version=TLS1.1", "unexpected TLS version"),
        (
            "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
            "greater than max",
        ),
        ("--listen-cipher-suites=nonsense", "nonsense"),
        ("--client-crl-file=list", "TLS needs both"),
        ("--metrics-addr=https://127.0.0.1:0", "needs --cert-file"),
    ] {
        assert_start_fails(
            proxy_command("grpc-proxy", free_port(), &server.endpoint()).args(flags.split(' ')),
            expected,
        );
    }
}

on_each_server!(namespace_confines_keys_and_proxies_list_each_other);

/// `subject` selects the proxy's implementation. The member behind it is always Kvorum.
fn namespace_confines_keys_and_proxies_list_each_other(subject: ServerUnderTest) {
    let Some(binary) = subject.etcd_binary() else {
        return;
    };
    let (server, port) = (start_member(), free_port());
    let flags = "--namespace=app/ --resolver-prefix=_proxies --resolver-ttl=2";
    let mut command = Command::new(binary);
    command.args(proxy_command("grpc-proxy", port, &server.endpoint()).get_args());
    let mut proxy = BackgroundProcess::spawn(
        command
            .args(flags.split(' '))
            .arg(format!("--advertise-client-url=127.0.0.1:{port}")),
    );
    wait_for_log(&proxy, "started gRPC proxy");
    let granted = etcdctl_output(port, "lease grant 600", "");
    let lease = granted.split(' ').nth(1).expect("a lease ID");
    assert_etcdctl_prints(
        server.port(),
        &format!("put outside x --lease={lease}"),
        "OK",
    );
    assert_etcdctl_prints(port, &format!("put k 1 --lease={lease}"), "OK");
    assert_etcdctl_prints(server.port(), "get app/k", "app/k\n1\n");
    assert_etcdctl_prints(port, &format!("lease timetolive {lease} --keys"), "([k])");
    block_on(async {
        let connection = RawGrpcConnection::open(port).await.expect("connected");
        assert_next_watch_event_has_value(&mut open_watch(&connection, "", 1).await.0, "1").await;
    });
    for (words, input, expected) in [
        ("put k 2 --prev-kv", "", "OK\nk\n1\n"),
        ("get a --from-key", "", "k\n2\n"),
        ("get a z --consistency=s", "", "k\n2\n"),
        (
            "txn",
            "value(\"k\") = \"2\"\n\nput k 3\nget k\n\n\n",
            "SUCCESS\n\nOK\n\nk\n3\n",
        ),
        ("del a --from-key --prev-kv", "", "1\nk\n3\n"),
    ] {
        assert_eq!(etcdctl_output(port, words, input), expected);
    }
    assert_etcdctl_prints(port, "del  z", "key is not provided");
    let (_other, other_port) = start_proxy("grpc-proxy", &server.endpoint(), flags);
    let lists =
        |asked, listed| etcdctl_output(asked, "member list", "").contains(&format!(":{listed},"));
    server.poll_until("both proxies", || {
        (lists(port, other_port) && lists(other_port, port)).then_some(())
    });
    proxy.kill();
    server.poll_until("the expiry", || (!lists(other_port, port)).then_some(()));
}

/// Two unrelated members stand in for one that is current and one that lags.
#[test]
fn grpc_proxy_with_serializable_ordering_skips_lagging_member() {
    let (mut current, lagging) = (start_member(), start_member());
    assert_etcdctl_prints(current.port(), "put k fresh", "OK");
    let endpoints = format!("{},{}", current.endpoint(), lagging.endpoint());
    let (_proxy, port) = start_proxy(
        "grpc-proxy",
        &endpoints,
        "--experimental-serializable-ordering",
    );
    let get = "get k --consistency=s";
    for _ in 0..4 {
        assert_etcdctl_prints(port, get, "fresh");
    }
    current.kill();
    assert_etcdctl_prints(port, get, "no cluster members have a revision higher");
}

#[test]
fn grpc_proxy_serves_metrics_and_profiles_and_logs_calls() {
    warnings::allow(causes::ODD_SETTINGS);
    let (server, metrics_port) = (start_member(), free_port());
    let flags = format!(
        "--metrics-addr=http://127.0.0.1:{metrics_port} --enable-pprof --experimental-enable-grpc-logging --experimental-leasing-prefix=l --debug"
    );
    let missing_socket = server.data_directory().join("socket");
    let endpoints = format!("{},unix://{}", server.endpoint(), missing_socket.display());
    let (proxy, port) = start_proxy("grpc-proxy", &endpoints, &flags);
    let status = |port, path| http::get(port, path).expect("a page").status;
    for path in ["/metrics", "/proxy/metrics", "/health"] {
        server.poll_until(path, || (status(metrics_port, path) == 200).then_some(()));
    }
    assert_eq!(
        [port, metrics_port].map(|port| status(port, "/debug/pprof/")),
        [200, 404]
    );
    assert_etcdctl_prints(port, "put k secret", "OK");
    for text in [
        "has no effect",
        "the proxy cannot connect to a member's endpoint",
        "KV/Put",
        "response sent",
    ] {
        wait_for_log(&proxy, text);
    }
    assert!(!proxy.output_lines().concat().contains("secret"));
}

#[test]
fn grpc_proxy_announces_stream_limit_and_pings_idle_clients() {
    let server = start_member();
    let (_proxy, port) = start_proxy(
        "grpc-proxy",
        &server.endpoint(),
        "--max-concurrent-streams=77 --grpc-keepalive-interval=1s --grpc-keepalive-timeout=1s",
    );
    let preface_and_settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let frames = http::send_raw_http(port, preface_and_settings).expect("frames");
    let (stream_limit, ping) = ([0, 3, 0, 0, 0, 77], [0, 0, 8, 6, 0, 0]);
    for expected in [stream_limit, ping] {
        assert!(
            frames.windows(6).any(|bytes| bytes == expected),
            "{frames:?}"
        );
    }
}
