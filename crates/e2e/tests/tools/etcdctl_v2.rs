//! Compares our etcdctl in v2 mode with official etcdctl 3.4.23.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official351, Official3423};
use kvorum_e2e::peers::{kvorum_etcdctl_binary, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_e2e::{folder, name_server};

const SCRIPT: &str = "set /a 1; get a; get /none; get; set /a; mk /a 2; mk /d/é?% <&>; update /a 3; update /b 1
    set --swap-with-value 9 /a 4; set --swap-with-value 3 /a 4; mk --in-order /q job; mkdir /e; mkdir /e; setdir /f
    get /d; ls --sort -r -p; ls /a; -o json ls --sort -r; -o extended set /a 5; -o json set /a 6
    updatedir --ttl 900 /e; watch -r --after-index 3 /d; exec-watch /a; rm /d; rmdir /d; rm -r /d; rmdir /f
    rm --with-index 1 /a; rm /a; cluster-health; member list; member remove 12; member add x
    auth enable; user add root:r; user add ann:a; role add app; role add app; role grant --path /a* --rw app
    role revoke --path /a* --write app; role get app; role list; user grant --roles app ann; user get ann
    user list; auth enable; -u ann:a set /a 1; -u root:r set /a 1; -u ann:a get /a; -u root:r auth disable
    user revoke --roles app ann; user remove ann; role remove app; user get ann
    set /n -1; set -- /n -x; set /n -- -y; set /n 1 -ttl=-5; -no-sync --o extended get /n; ls / -sort -recursive; ls /n --bad
    --debug set /é+:/ a&b --ttl 900; --debug ls -q --sort; --debug mkdir /g; --debug rm --dir /g; --debug rm /n
    --debug watch --after-index 3 /a; --debug cluster-health; --debug member list; --debug role list; -o json get /none
    nope; help nope; member nope; se /a 1; user list x; auth enable x; member list x; member update 1; member add a b
    member update 12 unix://none:1; --ca-file none ls; --cert-file x ls
    role add r; role revoke r -path /x -read; role grant r --path a//b/ --read; role grant none --path /x --read";

fn v2_command(tool: &Path, endpoint: &str, words: &str) -> Command {
    let mut command = Command::new(tool);
    command.env_clear().env("ETCDCTL_API", "2");
    command
        .args(["-C", endpoint, "--timeout=60s", "--total-timeout=60s"])
        .args(words.split_whitespace());
    command
}

fn run_v2(tool: &Path, endpoint: &str, words: &str) -> ProcessOutput {
    run_to_completion(&mut v2_command(tool, endpoint, words), "", LIMIT)
}

#[track_caller]
fn expect_v2_success(endpoint: &str, words: &str) -> String {
    let outcome = run_v2(&kvorum_etcdctl_binary(), endpoint, words);
    assert_eq!(outcome.code, Some(0), "{words}: {outcome:?}");
    outcome.stdout
}

fn run_without_api_variable(endpoint: &str, words: &str) -> ProcessOutput {
    let mut command = Command::new(kvorum_etcdctl_binary());
    command.env_clear().envs([
        ("ETCDCTL_ENDPOINTS", endpoint),
        ("ETCDCTL_DIAL_TIMEOUT", "60s"),
        ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
    ]);
    run_to_completion(command.args(words.split(' ')), "", LIMIT)
}

fn closed_endpoint() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

fn assert_same_transcript(record: impl Fn(&Path) -> Vec<String>) {
    let Some(official) = third_party_file("etcd-3.4.23", "etcdctl") else {
        return;
    };
    let (official, ours) = (record(&official), record(&kvorum_etcdctl_binary()));
    let differences: Vec<_> = official.iter().zip(&ours).filter(|(a, b)| a != b).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn v2_mode_matches_official_output_and_exit_codes() {
    assert_same_transcript(|tool| {
        let server = SingleMemberServer::start(Official3423, &["--enable-v2"]).unwrap();
        // Setting the cluster version consumes a v2 index.
        assert!(server.wait_for_log_line("enabled capabilities", LIMIT));
        let url = server.endpoint();
        let run = |words| format!("{words}: {:?}", run_v2(tool, &url, words)).replace(&url, "URL");
        SCRIPT.split([';', '\n']).map(run).collect()
    });
}

#[test]
fn v2_connection_errors_match_official() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (closed, silent) = (
        closed_endpoint(),
        format!("http://{}", listener.local_addr().unwrap()),
    );
    let cases = [
        (format!("{closed},{closed}"), "ls"),
        (
            closed,
            "--no-sync set a b; --no-sync mk a b; --no-sync user list; cluster-health; member add; user add",
        ),
        (
            silent,
            "--timeout=50ms ls; --total-timeout=500ms member list",
        ),
    ];
    assert_same_transcript(|tool| {
        let commands = cases
            .iter()
            .flat_map(|(url, script)| script.split(';').map(move |words| (url, words)));
        commands
            .map(|(url, words)| format!("{words}: {:?}", run_v2(tool, url, words)))
            .collect()
    });
}

/// Our help descriptions differ from etcd's, so only the command and flag names are compared.
#[test]
fn v2_help_lists_the_official_commands_and_flags() {
    let script = ";help;h ls;help backup;help cluster-health;help mk;help mkdir;help rm;help rmdir;help get;set -h;help setdir
        help update;help updatedir;watch --help;help exec-watch;member;user;role;auth;user help grant;role revoke -h
        --bad;member --bad;ls -rp;ls -r=x;ls ---x;set --ttl;set --ttl x";
    let url = closed_endpoint();
    assert_same_transcript(|tool| {
        let summarize = |words| {
            let ProcessOutput {
                code,
                stdout,
                stderr,
            } = run_v2(tool, &url, words);
            let terms = stdout
                .lines()
                .filter_map(|line| line.trim().split_once("  "))
                .flat_map(|(term, _)| term.split(", "));
            let mut names: Vec<_> = terms.filter_map(|term| term.split(' ').next()).collect();
            names.sort_unstable();
            format!(
                "{words}: {code:?} {stderr} {:?} {names:?}",
                stdout.lines().next()
            )
        };
        script.split([';', '\n']).map(summarize).collect()
    });
    assert_eq!(
        expect_v2_success(&url, "-v"),
        "etcdctl version: 3.7.1\nAPI version: 2\n"
    );
}

#[test]
fn only_v2_commands_and_flags_select_v2_mode() {
    let url = closed_endpoint();
    for words in [
        "ls",
        "set a -1",
        "--no-sync get a",
        "get a -quorum",
        "user remove a",
    ] {
        let error = run_without_api_variable(&url, words).stderr;
        assert!(error.contains("cluster is unavailable"), "{words}: {error}");
    }
    for words in [
        "get a --prefx",
        "get a --prefix --sort",
        "get -endpoints=x a",
        "--version",
    ] {
        let error = run_without_api_variable(&url, words).stderr;
        assert!(error.starts_with("Error: unknown"), "{words}: {error}");
    }
}

#[test]
fn cluster_health_works_without_the_v2_api() {
    let server = SingleMemberServer::start(Kvorum, &[]).unwrap();
    let url = server.endpoint();
    assert!(
        expect_v2_success(&url, "cluster-health")
            .ends_with(&format!("from {url}\ncluster is healthy\n"))
    );
    let added = run_without_api_variable(
        &url,
        &format!("member add b --learner --peer-urls={}", closed_endpoint()),
    );
    assert_eq!(added.code, Some(0), "{added:?}");
    let outcome = run_v2(&kvorum_etcdctl_binary(), &url, "cluster-health");
    assert!(
        outcome.code == Some(5) && outcome.stdout.ends_with("cluster is degraded\n"),
        "{outcome:?}"
    );
}

#[test]
fn v2_member_commands_add_update_and_remove_members() {
    let flags = ["--enable-v2", "--strict-reconfig-check=false"];
    let Some(cluster) = kvorum_e2e::cluster::TestCluster::start(&[Kvorum, Kvorum], &flags) else {
        return;
    };
    let url = format!("http://127.0.0.1:{}", cluster.client_port(0));
    let member = |words: &str| expect_v2_success(&url, &format!("--no-sync member {words}"));
    let added = member(&format!("add c {}", closed_endpoint()));
    let id = added
        .strip_prefix("Added member named c with ID ")
        .expect(&added);
    let id = id.split(' ').next().unwrap();
    let peer_url = closed_endpoint();
    member(&format!("update {id} {peer_url},"));
    assert!(member("list").contains(&format!("{id}[unstarted]: peerURLs={peer_url}\n")));
    assert_eq!(
        member(&format!("remove {id}")),
        format!("Removed member {id} from cluster\n")
    );
    assert!(!member("list").contains(id));
}

#[test]
fn exec_watch_takes_the_key_before_or_after_the_command() {
    let server = SingleMemberServer::start(Kvorum, &["--enable-v2"]).unwrap();
    expect_v2_success(&server.endpoint(), "set /a changed");
    for form in ["/a -- /usr/bin/env", "-- /usr/bin/env /a"] {
        let words = format!("exec-watch --after-index 1 {form}");
        let watch = BackgroundProcess::spawn(&mut v2_command(
            &kvorum_etcdctl_binary(),
            &server.endpoint(),
            &words,
        ));
        assert!(
            watch
                .wait_for_output_line("ETCD_WATCH_VALUE=changed", 0, LIMIT)
                .is_some(),
            "{form}"
        );
    }
}

#[test]
fn v2_debug_output_masks_passwords() {
    let output = run_v2(
        &kvorum_etcdctl_binary(),
        &closed_endpoint(),
        "--debug --no-sync -u root:secret user add ann:secret",
    )
    .stderr;
    assert!(
        output.contains("***") && !output.contains("secret"),
        "{output}"
    );
}

#[test]
fn v2_discovery_requires_a_certificate_for_the_domain() {
    let folder = create_temp_dir();
    TestCa::new(&folder, "ca").issue_certificate("server", "server", &["127.0.0.1", "good.test"]);
    let files = folder.display();
    let (cert, key) = (
        format!("--cert-file={files}/server.pem"),
        format!("--key-file={files}/server.key"),
    );
    let secure = SingleMemberServer::start_with_tls(Kvorum, &["--enable-v2", &cert, &key]).unwrap();
    let plain = SingleMemberServer::start(Kvorum, &["--enable-v2"]).unwrap();
    let records = [
        ("-ssl._tcp.good", &secure),
        ("-ssl._tcp.other", &secure),
        ("._tcp.plain", &plain),
    ];
    let records =
        records.map(|(name, server)| (format!("_etcd-client{name}.test"), vec![server.port()]));
    let test = "v2_discovery_requires_a_certificate_for_the_domain";
    let Some(resolver) =
        name_server::start_with_srv_records(test, "127.0.53.22", &folder, records.to_vec())
    else {
        return;
    };
    for (flags, code) in [
        ("good.test", 0),
        ("other.test", 4),
        ("plain.test", 2),
        ("plain.test --insecure-discovery", 0),
        ("none.test", 1),
    ] {
        for tool in third_party_file("etcd-3.4.23", "etcdctl")
            .into_iter()
            .chain([kvorum_etcdctl_binary()])
        {
            let inner = v2_command(
                &tool,
                &closed_endpoint(),
                &format!("--ca-file={files}/ca.pem -D {flags} ls"),
            );
            let mut command = Command::new(&resolver[0]);
            command
                .envs([("ETCDCTL_API", "2"), ("NO_PROXY", "*")])
                .args(&resolver[1..])
                .arg(&tool)
                .args(inner.get_args());
            let outcome = run_to_completion(&mut command, "", LIMIT);
            assert_eq!(outcome.code, Some(code), "{tool:?} {flags}: {outcome:?}");
        }
    }
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn backup_of_an_official_directory_starts_a_new_cluster() {
    for (release, snapshot_count, with_v3) in [
        (Official3423, "1000", false),
        (Official3423, "3", true),
        (Official351, "3", false),
        (Official351, "1000", true),
    ] {
        // etcd gives the new member the default peer URL, and crashes if an old member has it too.
        let peer_url = closed_endpoint();
        let (advertised, cluster) = (
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster=default={peer_url}"),
        );
        let Some(mut source) = SingleMemberServer::start(
            release,
            &[
                "--enable-v2",
                "--snapshot-count",
                snapshot_count,
                &advertised,
                &cluster,
            ],
        ) else {
            return;
        };
        let url = source.endpoint();
        let members = expect_v2_success(&url, "member list");
        assert_eq!(run_without_api_variable(&url, "put v3 kept").code, Some(0));
        // The commit index reaches the disk with the next write.
        for words in ["set /a 1", "set /a 2", "set /later 3"] {
            expect_v2_success(&url, words);
        }
        if with_v3 {
            source.terminate();
        }
        let mut copy =
            SingleMemberServer::new_unstarted(release, &["--enable-v2", "--force-new-cluster"])
                .unwrap();
        let backup = format!(
            "backup --with-v3={with_v3} --data-dir {} --backup-dir {}",
            source.data_directory().display(),
            copy.data_directory().display()
        );
        expect_v2_success(&url, &backup);
        assert!(
            run_v2(&kvorum_etcdctl_binary(), &url, &backup)
                .stderr
                .contains("to be empty")
        );
        let start_and_check = |server: &mut SingleMemberServer| {
            server.restart();
            let url = server.endpoint();
            assert_eq!(expect_v2_success(&url, "get -q /a"), "2\n");
            assert_eq!(
                run_without_api_variable(&url, "get v3")
                    .stdout
                    .contains("kept"),
                with_v3
            );
            assert!(!expect_v2_success(&url, "member list").contains(&members[..16]));
            server.terminate();
        };
        start_and_check(&mut copy);
        let mut successor = SingleMemberServer::new_unstarted(Kvorum, &["--enable-v2"]).unwrap();
        folder::copy_recursively(&copy.data_directory(), &successor.data_directory());
        start_and_check(&mut successor);
    }
}

#[test]
fn backup_of_our_directory_recommends_a_snapshot() {
    let server = SingleMemberServer::start(Kvorum, &[]).unwrap();
    let words = format!(
        "backup --data-dir {0} --backup-dir {0}/copy",
        server.data_directory().display()
    );
    let outcome = run_v2(&kvorum_etcdctl_binary(), &server.endpoint(), &words);
    assert!(
        outcome.code == Some(1) && outcome.stderr.contains("snapshot save"),
        "{outcome:?}"
    );
}
