//! No command hangs without a server, and each names the cause.

use std::path::Path;
use std::thread;
use std::time::Duration;

use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, block_on};
use kvorum_e2e::peers::kvorum_etcdctl_binary;
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::{create_temp_dir, free_port};

use crate::runbooks::dead_endpoints::{Relay, silent, silent_after_handshake};
use crate::runbooks::help_texts::leaf_commands;
use crate::runbooks::tools::{
    assert_exits_with_error, assert_fails_with, command, etcdctl, etcdctl_v2, start_kvorum,
    succeed, wait_for_line,
};

/// Every command that contacts a server. `DEAD` stands for the endpoint.
const ONLINE_COMMANDS: &str = "alarm disarm; alarm list; auth disable; auth enable; auth status; check datascale
    check perf; compaction 1; defrag; defrag --cluster; del k; du; history k; top; dashboard; doctor
    downgrade cancel; downgrade enable 3.6
    downgrade validate 3.6; elect e v; elect -l e; endpoint hashkv; endpoint health; endpoint status
    endpoint status --cluster; get k; get k --stream; lease grant 9; lease keep-alive 1; lease keep-alive --once 1
    lease list; lease revoke 1; lease timetolive 1; lock l; lock l true; make-mirror DEAD
    member add m --peer-urls=http://DEAD; member list; member promote 1; member remove 1
    member update 1 --peer-urls=http://DEAD; move-leader 1; put k v; role add r; role delete r; role get r
    role grant-permission r read k; role list; role revoke-permission r k; snapshot save file; txn; user add u:p
    user delete u; user get u; user grant-role u r; user list; user passwd u --interactive=false
    user revoke-role u r; watch k; watch -i; diff 1; undo --all --to 1; status; export k; import";
const OFFLINE_COMMANDS: [&str; 4] = ["completion", "help", "options", "version"];

pub(super) fn online_commands() -> Vec<&'static str> {
    ONLINE_COMMANDS.split([';', '\n']).map(str::trim).collect()
}

#[test]
fn dead_endpoint_tests_cover_every_command() {
    let mut missing = leaf_commands(&kvorum_etcdctl_binary(), &[], "3");
    assert!(missing.len() > 45, "{missing:?}");
    missing.retain(|name| {
        !online_commands()
            .iter()
            .any(|words| words.starts_with(name))
    });
    missing.sort();
    assert_eq!(missing, OFFLINE_COMMANDS);
}

fn check_command_fails(folder: &Path, endpoint: &str, words: &str, cause: &str) {
    let input = match words {
        _ if words.ends_with("txn") => "\n\n\n",
        _ if words.ends_with("import") => r#"{"key":"k","value":"v"}"#,
        _ if words.ends_with("-i") => "watch k\n",
        _ => "password\n",
    };
    let mut outputs = Vec::new();
    // A busy machine may need more time to find the cause.
    for limit in ["300ms", "3s", "20s"] {
        let words =
            format!("--endpoints=DEAD --dial-timeout={limit} --command-timeout={limit} {words}");
        let mut command = command(&kvorum_etcdctl_binary(), &words.replace("DEAD", endpoint));
        let output = run_to_completion(command.current_dir(folder), input, LIMIT);
        assert!(matches!(output.code, Some(1..)), "{words}: {output:?}");
        if output.stderr.contains(cause) && output.stderr.contains(endpoint) {
            return;
        }
        outputs.push(output);
    }
    panic!("{words} does not name the endpoint and {cause:?}: {outputs:#?}");
}

fn check_every_command_fails(endpoint: &str, cause: &str) {
    let folder = &create_temp_dir();
    thread::scope(|scope| {
        for commands in online_commands().chunks(7).map(<[_]>::to_vec) {
            scope.spawn(move || {
                for words in commands {
                    check_command_fails(folder, endpoint, words, cause);
                    check_command_fails(folder, endpoint, &format!("--user=u:p {words}"), cause);
                }
            });
        }
    });
    std::fs::remove_dir(folder).expect("no command leaves a file");
}

#[test]
fn every_command_fails_and_names_a_closed_port() {
    check_every_command_fails(&format!("127.0.0.1:{}", free_port()), "refused");
}

#[test]
fn every_command_fails_and_names_a_silent_listener() {
    check_every_command_fails(&silent(), "no response");
}

#[test]
fn every_command_fails_and_names_a_server_that_answers_no_call() {
    check_every_command_fails(&silent_after_handshake(), "is not responding");
}

#[test]
fn v2_commands_fail_and_name_a_dead_endpoint() {
    let closed = format!("127.0.0.1:{}", free_port());
    for (endpoint, limit, cause) in [
        (closed, "60s", "refused"),
        (silent(), "100ms", "header timeout"),
    ] {
        for words in [
            "ls",
            "set k v",
            "watch k",
            "exec-watch k -- true",
            "member list",
            "user list",
            "cluster-health",
        ] {
            let words = format!("--timeout={limit} {words}");
            assert_fails_with(&mut etcdctl_v2(&endpoint, &words), cause);
        }
    }
}

#[test]
fn snapshot_save_gives_up_on_a_silent_member_by_default_and_by_variable() {
    let folder = create_temp_dir();
    let words = format!(
        "--endpoints={} snapshot save {}/file",
        silent(),
        folder.display()
    );
    let mut save = command(&kvorum_etcdctl_binary(), &words);
    assert_fails_with(&mut save, "no response");
    save.env("ETCDCTL_COMMAND_TIMEOUT", "300ms")
        .env("ETCDCTL_DIAL_TIMEOUT", "10m");
    assert_fails_with(&mut save, "context deadline exceeded");
    std::fs::remove_dir(folder).expect("no file is left");
}

/// The download outlasts the default command timeout, and the pong that is queued behind it is overdue.
#[test]
fn slow_snapshot_download_has_no_deadline() {
    let server = start_kvorum(&[]);
    block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await.unwrap();
        connection.put_value_of_size("k", 1 << 20).await.unwrap();
    });
    // 256 pieces take over 15 s. The first ping is sent after 10 s.
    let relay = Relay::new(server.port(), Duration::from_millis(60));
    relay.set_impaired(true);
    let file = server.data_directory().with_file_name("backup.db");
    let words = format!(
        "--endpoints={} --keepalive-timeout=3s snapshot save {}",
        relay.address,
        file.display()
    );
    succeed(&mut command(&kvorum_etcdctl_binary(), &words));
}

#[test]
fn running_commands_name_the_cause_when_the_server_is_gone() {
    let mut server = start_kvorum(&[]);
    let granted = succeed(&mut etcdctl(&server.endpoint(), "lease grant 4"));
    let lease = granted.split(' ').nth(1).unwrap();
    let spawn = |words: &str| {
        let words = format!("--endpoints={} {words}", server.endpoint());
        BackgroundProcess::spawn(&mut command(&kvorum_etcdctl_binary(), &words))
    };
    let start = |words: &str, line: &str| {
        let process = spawn(words);
        wait_for_line(&process, line);
        process
    };
    let keeper = start(&format!("lease keep-alive {lease}"), "keepalived");
    let holder = start("lock l --ttl=600", "l/");
    let leader = start("elect e me", "e/");
    let mut watch = start("watch l/ --prefix --rev=1", "PUT");
    let waiter = spawn("lock l --ttl=4");
    assert!(watch.wait_for_output_line("PUT", 1, LIMIT).is_some());
    server.kill();
    holder.terminate();
    leader.terminate();
    for mut process in [keeper, holder, leader, waiter] {
        assert_exits_with_error(&mut process, "refused");
    }
    // A watch resumes when the server is back.
    wait_for_line(&watch, "refused");
    assert!(watch.is_running());
}
