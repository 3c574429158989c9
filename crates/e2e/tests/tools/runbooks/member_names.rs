//! Commands that take a member's ID also take its name.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;

use crate::runbooks::tools::{assert_fails_with, etcdctl, run, succeed};

#[test]
fn member_commands_and_move_leader_accept_names() {
    // The long election timeout keeps a busy machine from changing the leader.
    let flags = ["--strict-reconfig-check=false", "--election-timeout=5000"];
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &flags) else {
        return;
    };
    // "db1" is also a number in hex.
    for (index, flag) in ["--name=db1", "--name=twin", "--name=twin"]
        .into_iter()
        .enumerate()
    {
        cluster.terminate(index);
        cluster.add_flags(index, &[flag]);
        cluster.launch(index);
        cluster.wait_ready(index);
    }
    let id = cluster.member_id_hex(0);
    let all = cluster.endpoints().join(",");
    cluster.move_leader_to(1);
    let moved = cluster.poll_until("a leadership transfer", || {
        Some(run(&mut etcdctl(&all, "move-leader db1"))).filter(|output| output.code == Some(0))
    });
    assert!(moved.stdout.ends_with(&format!(" to {id}\n")), "{moved:?}");

    cluster.move_leader_to(1);
    let on_leader = |words: &str| etcdctl(&cluster.endpoint(1), words);
    for (words, error) in [
        ("member remove twin", "several members are named \"twin\""),
        ("member remove other", &format!("\"db1\" ({id})")),
        ("member remove db2", "member not found"),
        ("member promote db1", "can only promote a learner member"),
    ] {
        assert_fails_with(&mut on_leader(words), error);
    }
    let update = format!("member update db1 --peer-urls={}", cluster.peer_url(0));
    assert!(succeed(&mut on_leader(&update)).contains(&format!("{id} updated")));
    assert!(succeed(&mut on_leader("member remove db1")).contains(&format!("{id} removed")));

    // An unset shell variable must not select a member that has no name yet.
    let add = format!(
        "member add new --learner --peer-urls={}",
        cluster.peer_url(0)
    );
    succeed(&mut on_leader(&add));
    assert_fails_with(on_leader("member remove").arg(""), "neither an ID");
    let unstarted = format!("one at \"{}\" that has not started", cluster.peer_url(0));
    assert_fails_with(&mut on_leader("member remove new"), &unstarted);
}
