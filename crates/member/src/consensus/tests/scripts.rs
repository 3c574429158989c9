//! Runs the scripts in `testdata`, which list commands and their expected output.
//!
//! Output lines have the form `MEMBER: OUTPUT`. `settle`, `wait` and `write` run the cluster until it is idle
//! and omit appends and messages. Other commands show every output.

use std::fmt::Write as _;

use kvorum_proto::ids::LogIndex;

use super::super::{Consensus, ConsensusInput};
use super::cluster::RaftTestCluster;
use super::command::ScriptCommand;
use super::member::TestMember;
use super::render;

#[test]
fn members_bootstrap_and_elect_a_leader() {
    assert_script_output(include_str!("../testdata/start.txt"));
}

#[test]
fn proposals_await_leader_and_are_rejected_on_backlog() {
    assert_script_output(include_str!("../testdata/proposals.txt"));
}

#[test]
fn linearizable_reads_wait_for_their_read_index() {
    assert_script_output(include_str!("../testdata/reads.txt"));
}

#[test]
fn in_memory_raft_log_is_trimmed() {
    assert_script_output(include_str!("../testdata/memory.txt"));
}

#[test]
fn membership_changes_go_through_the_log() {
    assert_script_output(include_str!("../testdata/membership.txt"));
}

#[test]
fn leader_hands_over_before_removal_and_removed_member_halts() {
    assert_script_output(include_str!("../testdata/removal.txt"));
}

#[test]
fn membership_change_takes_effect_only_once_its_commit_is_saved() {
    assert_script_output(include_str!("../testdata/saved_changes.txt"));
}

#[test]
fn learner_notices_a_silent_leader() {
    assert_script_output(include_str!("../testdata/silent_leader.txt"));
}

#[test]
fn raft_messages_wait_for_wal_sync_only_when_required() {
    assert_script_output(include_str!("../testdata/messages.txt"));
}

#[test]
fn snapshots_are_sent_and_installed() {
    assert_script_output(include_str!("../testdata/snapshots.txt"));
}

#[test]
fn member_with_hung_disk_steps_aside() {
    assert_script_output(include_str!("../testdata/hung_disk.txt"));
}

#[test]
fn leader_keeps_entries_that_followers_lack() {
    assert_script_output(include_str!("../testdata/retention.txt"));
}

#[test]
fn lost_and_refused_proposals_are_reported() {
    assert_script_output(include_str!("../testdata/lost_proposals.txt"));
}

#[test]
fn initial_members_may_start_late() {
    assert_script_output(include_str!("../testdata/first_start.txt"));
}

#[test]
fn lost_or_outdated_data_directory_is_detected() {
    assert_script_output(include_str!("../testdata/wrong_disk.txt"));
}

/// Lines starting with `> ` are commands, `#` comments, and the rest expected output. For a new script, write
/// the commands and copy the output from the failure.
fn assert_script_output(script: &str) {
    let mut cluster = RaftTestCluster::new(1);
    let mut actual = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            writeln!(actual, "{line}").unwrap();
            run_command(&mut cluster, &ScriptCommand::new(command), &mut actual);
        } else if line.starts_with('#') || line.is_empty() {
            writeln!(actual, "{line}").unwrap();
        }
    }
    assert!(
        actual == script,
        "script output differs; actual output:\n{actual}"
    );
}

fn run_command(cluster: &mut RaftTestCluster, command: &ScriptCommand<'_>, text: &mut String) {
    match command.verb {
        "settle" => cluster.run_until_idle(),
        "wait" => (0..command.numeric_argument(0)).for_each(|_| cluster.tick()),
        // The `write` command submits its proposals one at a time, running the cluster until idle after each.
        "write" => {
            let index = command.numeric_argument(0) as usize - 1;
            for proposal in command.parse_proposals() {
                cluster.members[index].input(ConsensusInput::Propose(vec![proposal]));
                cluster.run_until_idle();
            }
        }
        // Bootstraps a cluster of the listed members, in that order.
        "bootstrap" => {
            let ids = command.numeric_arguments();
            *cluster = RaftTestCluster::bootstrap(&ids, |id| command.config(id));
        }
        // Creates N members with durable logs. `cluster` also elects member 1.
        "cluster" | "leaderless" => {
            let ids: Vec<_> = (1..=command.numeric_argument(0)).collect();
            *cluster = RaftTestCluster::bootstrap(&ids, |id| command.config(id));
            cluster.run_until_idle();
            if command.verb == "cluster" {
                cluster.members[0].input(ConsensusInput::Campaign);
                cluster.run_until_idle();
                assert!(cluster.members[0].consensus.is_leader());
            }
            cluster.members.iter_mut().for_each(|it| it.outputs.clear());
        }
        // Delivers the messages for one member. The others are lost.
        "deliver" => {
            let to = command.numeric_argument(0);
            for message in cluster.take_sent_messages() {
                if message.to() == to {
                    cluster.deliver(message);
                }
            }
        }
        // Adds a joining member with the next ID.
        "join" => {
            let config = command.config(cluster.members.len() as u64 + 1);
            let consensus = Consensus::join(config.clone()).unwrap();
            cluster.members.push(TestMember::new(config, consensus));
        }
        _ => run_member_command(cluster, command, text),
    }
    for (id, member) in (1..).zip(&mut cluster.members) {
        let mut outputs = std::mem::take(&mut member.outputs);
        if ["settle", "wait", "write"].contains(&command.verb) {
            render::drop_verbose_outputs(&mut outputs);
        }
        text.push_str(&render::format_outputs(id, outputs));
    }
}

/// Runs a command whose first argument is a member ID.
fn run_member_command(
    cluster: &mut RaftTestCluster,
    command: &ScriptCommand<'_>,
    text: &mut String,
) {
    let id = command.numeric_argument(0);
    let member = &mut cluster.members[id as usize - 1];
    let mut print_line = |line: String| writeln!(text, "{line}").unwrap();
    match command.verb {
        "tick" => {
            (0..command.numeric_argument_or_one(1))
                .for_each(|_| member.input(ConsensusInput::Tick));
        }
        "sync" => member.sync(),
        "pause" => member.pause(command.parse_component()),
        "resume" => member.resume(command.parse_component()),
        "restart" => member.restart(),
        "roll-back" => member.restart_with_truncated_log(command.numeric_argument(1)),
        "restore" => *member = TestMember::restored_from_snapshot(command.config(id)),
        "await-peers" => print_line(render::format_waits_for_peers(
            id,
            member.consensus.require_peer_records(),
        )),
        "await-histories" => print_line(render::format_waits_for_peers(
            id,
            member.consensus.require_history_check(),
        )),
        "status" => print_line(render::format_status(id, &member.consensus)),
        "disk" => print_line(format!("{id}: {:?}", member.consensus.condition().disk)),
        "log" => print_line(render::format_log_bounds(id, &member.consensus)),
        "wal-starts" => {
            let first = LogIndex(command.numeric_argument(1));
            member.consensus.set_wal_start(first);
            let needed = member.consensus.wal_needed_after().map(|it| it.0);
            print_line(format!("{id}: WAL needed after {needed:?}"));
        }
        "conf" => print_line(render::format_conf_state(id, &member.consensus)),
        other => match command.to_input() {
            Some(input) => member.input(input),
            None => panic!("no such command: {other}"),
        },
    }
}
