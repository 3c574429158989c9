//! Runs the scripts in `testdata`, which list commands and their expected output.
//!
//! Output lines have the form `MEMBER: OUTPUT`. `settle`, `wait` and `write` run the cluster until it is idle
//! and omit appends and messages. Other commands show every output.

use std::fmt::Write as _;

use super::super::{Consensus, Input};
use super::cluster::Cluster;
use super::command::Command;
use super::member::TestMember;
use super::show;

#[test]
fn logs_begin_and_members_elect_a_leader() {
    check(include_str!("../testdata/start.txt"));
}

#[test]
fn proposals_are_held_committed_or_refused() {
    check(include_str!("../testdata/proposals.txt"));
}

#[test]
fn reads_wait_for_their_index() {
    check(include_str!("../testdata/reads.txt"));
}

#[test]
fn the_log_in_memory_is_trimmed() {
    check(include_str!("../testdata/memory.txt"));
}

#[test]
fn membership_changes_go_through_the_log() {
    check(include_str!("../testdata/membership.txt"));
}

#[test]
fn messages_leave_as_soon_as_they_may() {
    check(include_str!("../testdata/messages.txt"));
}

#[test]
fn snapshots_are_sent_and_taken_in() {
    check(include_str!("../testdata/snapshots.txt"));
}

#[test]
fn founders_may_start_late() {
    check(include_str!("../testdata/first_start.txt"));
}

#[test]
fn a_wrong_disk_is_recognized() {
    check(include_str!("../testdata/wrong_disk.txt"));
}

/// Lines starting with `> ` are commands, `#` comments, and the rest expected output. For a new script, write
/// the commands and copy the output from the failure.
fn check(script: &str) {
    let mut cluster = Cluster::new(1);
    let mut actual = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            writeln!(actual, "{line}").unwrap();
            run(&mut cluster, &Command::new(command), &mut actual);
        } else if line.starts_with('#') || line.is_empty() {
            writeln!(actual, "{line}").unwrap();
        }
    }
    assert!(
        actual == script,
        "script output differs; actual output:\n{actual}"
    );
}

fn run(cluster: &mut Cluster, command: &Command<'_>, text: &mut String) {
    match command.verb {
        "settle" => cluster.settle(),
        "wait" => (0..command.number(0)).for_each(|_| cluster.tick()),
        // Proposes one at a time, running until idle after each.
        "write" => {
            let index = command.number(0) as usize - 1;
            for proposal in command.proposals() {
                cluster.members[index].input(Input::Propose(vec![proposal]));
                cluster.settle();
            }
        }
        // The founding members in the order in which they are listed.
        "bootstrap" => {
            let ids = command.numbers();
            *cluster = Cluster::bootstrap(&ids, |id| command.config(id));
        }
        // Creates N members with durable logs. `cluster` also elects member 1.
        "cluster" | "leaderless" => {
            let ids: Vec<_> = (1..=command.number(0)).collect();
            *cluster = Cluster::bootstrap(&ids, |id| command.config(id));
            cluster.settle();
            if command.verb == "cluster" {
                cluster.members[0].input(Input::Campaign);
                cluster.settle();
                assert!(cluster.members[0].consensus.is_leading());
            }
            cluster.members.iter_mut().for_each(|it| it.outputs.clear());
        }
        // Delivers the messages for one member. The others are lost.
        "deliver" => {
            let to = command.number(0);
            for message in cluster.take_sent() {
                if message.to() == to {
                    cluster.deliver(message);
                }
            }
        }
        // A member that joins a cluster, with the next id.
        "join" => {
            let config = command.config(cluster.members.len() as u64 + 1);
            let consensus = Consensus::join(config.clone()).unwrap();
            cluster.members.push(TestMember::new(config, consensus));
        }
        _ => run_member(cluster, command, text),
    }
    for (id, member) in (1..).zip(&mut cluster.members) {
        let mut outputs = std::mem::take(&mut member.outputs);
        if ["settle", "wait", "write"].contains(&command.verb) {
            show::shorten(&mut outputs);
        }
        text.push_str(&show::outputs(id, outputs));
    }
}

/// Runs a command whose first argument is a member ID.
fn run_member(cluster: &mut Cluster, command: &Command<'_>, text: &mut String) {
    let id = command.number(0);
    let member = &mut cluster.members[id as usize - 1];
    let mut print_line = |line: String| writeln!(text, "{line}").unwrap();
    match command.verb {
        "tick" => (0..command.count(1)).for_each(|_| member.input(Input::Tick)),
        "sync" => member.sync(),
        "pause" => member.pause(command.part()),
        "resume" => member.resume(command.part()),
        "restart" => member.restart(),
        "roll-back" => member.roll_back(command.number(1)),
        "restore" => *member = TestMember::restored(command.config(id)),
        "await-peers" => print_line(show::waits(id, member.consensus.await_peers())),
        "await-histories" => print_line(show::waits(id, member.consensus.await_histories())),
        "status" => print_line(show::status(id, &member.consensus)),
        "log" => print_line(show::log(id, &member.consensus)),
        "conf" => print_line(show::conf(id, &member.consensus)),
        other => match command.input() {
            Some(input) => member.input(input),
            None => panic!("no such command: {other}"),
        },
    }
}
