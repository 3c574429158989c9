//! Long-running commands of our etcdctl continue after the server is killed and restarted.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;

on_each_server!(
    watch_resumes_without_gaps_or_duplicates,
    lock_survives_restart_and_passes_to_waiter,
    election_leader_and_observer_survive_restart,
    lease_keep_alive_survives_restart,
    mirror_survives_restart_of_either_side,
    make_mirror_matches_official_etcdctl,
    make_mirror_with_rev_copies_from_that_revision_and_keeps_prefix,
    mirror_from_compacted_revision_fails
);

const TIMEOUT: Duration = Duration::from_secs(120);

fn etcdctl_command(server: &SingleMemberServer, arguments: &[&str]) -> Command {
    let mut command = Command::new(peers::kvorum_etcdctl_binary());
    command.env("ETCDCTL_ENDPOINTS", server.endpoint());
    command.args(arguments);
    command
}

/// Runs etcdctl and returns its stdout. Panics if it fails.
fn run_etcdctl(server: &SingleMemberServer, arguments: &[&str]) -> String {
    let outcome = run_to_completion(&mut etcdctl_command(server, arguments), "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{arguments:?}: {}", outcome.stderr);
    outcome.stdout
}

fn spawn_etcdctl(server: &SingleMemberServer, arguments: &[&str]) -> BackgroundProcess {
    BackgroundProcess::spawn(&mut etcdctl_command(server, arguments))
}

fn wait_for_line(process: &BackgroundProcess, text: &str, from: usize) -> usize {
    let found = process.wait_for_output_line(text, from, TIMEOUT);
    found.unwrap_or_else(|| panic!("no line with {text:?}: {:?}", process.output_lines()))
}

fn watch_resumes_without_gaps_or_duplicates(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let created = &["put", "k/0", "first"];
    run_etcdctl(&server, created);
    let watch = spawn_etcdctl(&server, &["watch", "k/", "--prefix", "--rev=2"]);
    let runs = ["watch", "k/", "--prefix", "--rev=2", "--", "echo", "event"];
    let commands = spawn_etcdctl(&server, &runs);
    wait_for_line(&watch, "first", 0);
    wait_for_line(&commands, "event", 0);
    for round in 1..4 {
        run_etcdctl(&server, &["put", &format!("k/{round}"), "value"]);
        server.restart();
        run_etcdctl(&server, &["del", &format!("k/{round}")]);
    }
    let last = &["put", "k/last", "end"];
    run_etcdctl(&server, last);
    wait_for_line(&watch, "end", 0);
    let mut expected = vec!["PUT", "k/0", "first"];
    for key in ["k/1", "k/2", "k/3"] {
        expected.extend(["PUT", key, "value", "DELETE", key, ""]);
    }
    expected.extend(["PUT", "k/last", "end"]);
    assert_eq!(watch.output_lines(), expected);
    let output = wait_for_line(&commands, "end", 0);
    // The commands run sequentially after the response is printed.
    let ran = || {
        commands
            .output_lines()
            .iter()
            .filter(|line| *line == "event")
            .count()
    };
    let mut from = output;
    while ran() < 8 {
        from = wait_for_line(&commands, "event", from) + 1;
    }
    assert_eq!(ran(), 8, "{:?}", commands.output_lines());
}

fn lock_survives_restart_and_passes_to_waiter(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let mut holder = spawn_etcdctl(&server, &["lock", "door", "--ttl=60"]);
    wait_for_line(&holder, "door/", 0);
    let queued = |server: &SingleMemberServer| {
        run_etcdctl(server, &["get", "door/", "--prefix", "--keys-only"])
    };
    let mut waiter = spawn_etcdctl(&server, &["lock", "door", "--ttl=60", "echo", "mine"]);
    while queued(&server).matches("door/").count() < 2 {
        assert!(waiter.is_running(), "{:?}", waiter.output_lines());
    }
    server.restart();
    assert_eq!(queued(&server).matches("door/").count(), 2);
    assert!(holder.is_running() && waiter.is_running());
    holder.terminate();
    let (status, _) = holder.wait_exit(TIMEOUT).expect("the process exits");
    assert_eq!(status.code(), Some(0), "{:?}", holder.output_lines());
    wait_for_line(&waiter, "mine", 0);
    let (status, _) = waiter.wait_exit(TIMEOUT).expect("the process exits");
    assert_eq!(status.code(), Some(0), "{:?}", waiter.output_lines());
    assert_eq!(queued(&server), "");
}

fn election_leader_and_observer_survive_restart(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let mut leader = spawn_etcdctl(&server, &["elect", "crown", "one"]);
    wait_for_line(&leader, "one", 0);
    let mut next = spawn_etcdctl(&server, &["elect", "crown", "two"]);
    let observer = spawn_etcdctl(&server, &["elect", "-l", "crown"]);
    wait_for_line(&observer, "one", 0);
    let candidates =
        |server: &SingleMemberServer| run_etcdctl(server, &["get", "crown/", "--prefix"]);
    while !candidates(&server).contains("two") {
        assert!(next.is_running(), "{:?}", next.output_lines());
    }
    server.restart();
    assert!(candidates(&server).contains("one"));
    assert!(leader.is_running() && next.is_running());
    leader.terminate();
    let (status, _) = leader.wait_exit(TIMEOUT).expect("the process exits");
    assert_eq!(status.code(), Some(0), "{:?}", leader.output_lines());
    wait_for_line(&next, "two", 0);
    wait_for_line(&observer, "two", 0);
    let observed = observer.output_lines();
    let values: Vec<&str> = observed
        .iter()
        .map(String::as_str)
        .filter(|line| !line.contains('/'))
        .collect();
    assert_eq!(values, ["one", "two"]);
    next.terminate();
    assert!(next.wait_exit(TIMEOUT).is_some());
}

fn lease_keep_alive_survives_restart(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let granted = run_etcdctl(&server, &["lease", "grant", "6"]);
    let lease = granted
        .split(' ')
        .nth(1)
        .expect("the ID of the lease")
        .to_owned();
    run_etcdctl(
        &server,
        &["put", "leased", "1", &format!("--lease={lease}")],
    );
    let mut keeper = spawn_etcdctl(&server, &["lease", "keep-alive", &lease]);
    wait_for_line(&keeper, "keepalived", 0);
    server.restart();
    let before = keeper.output_lines().len();
    wait_for_line(&keeper, "keepalived", before);
    assert!(run_etcdctl(&server, &["get", "leased"]).contains('1'));
    run_etcdctl(&server, &["lease", "revoke", &lease]);
    wait_for_line(&keeper, "expired or revoked", 0);
    let (status, _) = keeper.wait_exit(TIMEOUT).expect("the process exits");
    assert_eq!(status.code(), Some(0));
}

fn mirror_survives_restart_of_either_side(subject: ServerUnderTest) {
    let (Some(mut from), Some(mut to)) = (
        SingleMemberServer::start(subject, &[]),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    for number in 0..30 {
        run_etcdctl(&from, &["put", &format!("in/{number}"), "old"]);
    }
    run_etcdctl(&from, &["put", "outside", "no"]);
    let arguments = [
        "make-mirror",
        "--prefix=in/",
        "--dest-prefix=out/",
        &to.endpoint(),
    ];
    let mut mirror = spawn_etcdctl(&from, &arguments);
    let mirrored = |to: &SingleMemberServer, key: &str, value: &str| {
        let watch = spawn_etcdctl(to, &["watch", &format!("out/{key}"), "--rev=1"]);
        wait_for_line(&watch, value, 0);
    };
    mirrored(&to, "29", "old");
    for round in 0..2 {
        from.restart();
        run_etcdctl(&from, &["put", &format!("in/source-{round}"), "new"]);
        mirrored(&to, &format!("source-{round}"), "new");
        to.restart();
        run_etcdctl(&from, &["del", &format!("in/{round}")]);
        run_etcdctl(&from, &["put", &format!("in/target-{round}"), "newer"]);
        mirrored(&to, &format!("target-{round}"), "newer");
    }
    assert!(mirror.is_running(), "{:?}", mirror.output_lines());
    // The mirror applies revisions in order, so it has already copied the earlier deletes.
    let source = run_etcdctl(&from, &["get", "in/", "--prefix"]);
    let copy = run_etcdctl(&to, &["get", "", "--prefix"]);
    assert_eq!(copy.replace("out/", "in/"), source);
    assert!(!copy.contains("outside") && !copy.contains("out/0\n"));
    mirror.kill();
}

fn make_mirror_matches_official_etcdctl(subject: ServerUnderTest) {
    let servers = [(); 3].map(|()| SingleMemberServer::start(subject, &[]));
    let ([Some(from), Some(one), Some(other)], Some(official)) =
        (servers, third_party_file("etcd-3.7.1", "etcdctl"))
    else {
        return;
    };
    for number in 0..20 {
        run_etcdctl(&from, &["put", &format!("in/{number}"), "old"]);
    }
    run_etcdctl(&from, &["put", "outside", "no"]);
    let all_flags = [
        &["--prefix=in/", "--dest-prefix=out/"][..],
        &["--prefix=in/", "--no-dest-prefix"],
        &["--max-txn-ops=2"],
    ];
    for (round, flags) in all_flags.into_iter().enumerate() {
        // Unique values distinguish this iteration from earlier ones.
        let (begin, end) = (format!("begin-{round}"), format!("end-{round}"));
        run_etcdctl(&from, &["put", "in/last", &begin]);
        let copies =
            [(&official, &one), (&peers::kvorum_etcdctl_binary(), &other)].map(|(tool, to)| {
                run_etcdctl(to, &["del", "", "--prefix"]);
                let mut mirroring = Command::new(tool);
                mirroring.env("ETCDCTL_ENDPOINTS", from.endpoint());
                mirroring.arg("make-mirror").args(flags).arg(to.endpoint());
                let mirror = BackgroundProcess::spawn(&mut mirroring);
                // Change several keys after the initial sync.
                let watch = spawn_etcdctl(to, &["watch", "", "--prefix", "--rev=2"]);
                wait_for_line(&watch, &begin, 0);
                let change =
                    format!("\nput in/0 new\nput in/more 1\nput in/last {end}\ndel in/1\n\n\n");
                let outcome =
                    run_to_completion(&mut etcdctl_command(&from, &["txn"]), &change, TIMEOUT);
                assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
                wait_for_line(&watch, &end, 0);
                drop(mirror);
                let copied = run_etcdctl(to, &["get", "", "--prefix"]);
                let undo =
                    format!("\nput in/0 old\nput in/1 old\ndel in/more\nput in/last {begin}\n\n\n");
                let outcome =
                    run_to_completion(&mut etcdctl_command(&from, &["txn"]), &undo, TIMEOUT);
                assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
                copied
            });
        assert_eq!(copies[1], copies[0], "{flags:?}");
        assert!(
            copies[0].contains(&format!("last\n{end}\n")),
            "{flags:?}: {}",
            copies[0]
        );
    }
}

fn make_mirror_with_rev_copies_from_that_revision_and_keeps_prefix(subject: ServerUnderTest) {
    let (Some(from), Some(to)) = (
        SingleMemberServer::start(subject, &[]),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    for number in 2..6 {
        let put = &["put", &format!("in/{number}"), "value"];
        run_etcdctl(&from, put);
    }
    let into = to.endpoint();
    let arguments = [
        "make-mirror",
        "--prefix=in/",
        "--rev=4",
        "--max-txn-ops=1",
        &into,
    ];
    let mirror = spawn_etcdctl(&from, &arguments);
    let watch = spawn_etcdctl(&to, &["watch", "in/5", "--rev=1"]);
    wait_for_line(&watch, "value", 0);
    let copy = run_etcdctl(&to, &["get", "", "--prefix", "--keys-only"]);
    assert_eq!(copy, "in/4\n\nin/5\n\n", "{:?}", mirror.output_lines());
}

fn mirror_from_compacted_revision_fails(subject: ServerUnderTest) {
    let (Some(from), Some(to)) = (
        SingleMemberServer::start(subject, &[]),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    for _ in 0..4 {
        run_etcdctl(&from, &["put", "k", "value"]);
    }
    run_etcdctl(&from, &["compaction", "4"]);
    let mirror = &["make-mirror", "--rev=2", &to.endpoint()];
    let outcome = run_to_completion(&mut etcdctl_command(&from, mirror), "", TIMEOUT);
    assert_eq!(outcome.code, Some(1));
    let expected = "Error: etcdserver: mvcc: required revision has been compacted\n";
    assert_eq!(outcome.stderr, expected);
}
