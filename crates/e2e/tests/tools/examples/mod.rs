//! Tests that the programs in `/examples` survive a failover and lost leases.

mod readme;
mod runner;

use kvorum_e2e::grpc::block_on;
use rustix::process::Signal;

use crate::examples::runner::{ExampleRunner, LONG_TTL, Language, SHORT_TTL};

#[test]
fn rust_config_discovery_and_heartbeat_survive_faults() {
    check_config_discovery_and_heartbeat(Some(Language::Rust));
}

#[test]
fn go_config_discovery_and_heartbeat_survive_faults() {
    check_config_discovery_and_heartbeat(Language::go());
}

#[test]
fn python_config_discovery_and_heartbeat_survive_faults() {
    check_config_discovery_and_heartbeat(Language::python());
}

fn check_config_discovery_and_heartbeat(language: Option<Language>) {
    let Some(mut runner) = language.and_then(ExampleRunner::start) else {
        return;
    };
    runner.cluster.put("config/color", "blue");
    let [
        mut config,
        mut balancer,
        mut backend_a,
        backend_b,
        mut monitor,
        node,
    ] = [
        "config",
        "discovery balance",
        "discovery serve a",
        "discovery serve b",
        "heartbeat monitor",
        "heartbeat beat n",
    ]
    .map(|command| runner.spawn(command, SHORT_TTL));
    config.expect("config: [color=blue]");
    runner.cluster.put("config/size", "7");
    config.expect("config: [color=blue size=7]");
    balancer.expect("backends: [a b]");
    balancer.expect("reply from a");
    balancer.expect("reply from b");
    monitor.expect("n is up");

    // A reader that was connected to the killed member finds the missed events compacted.
    config.process.signal(Signal::STOP);
    runner.kill_leader();
    let client = runner.client();
    block_on(async {
        client.delete("config/color").await.expect("a delete");
        let put = client.put("other", "").await.expect("a put");
        // A retried compaction fails if the first attempt was executed.
        let _ = client
            .compact(put.header.expect("a header").revision, false)
            .await;
    });
    config.process.signal(Signal::CONT);
    config.expect("config: [size=7]");

    backend_a.process.kill();
    // The failover alone may cause a new registration. In the second round, only the expired lease can.
    let round = [(Signal::STOP, "[]", "down"), (Signal::CONT, "[b]", "up")];
    for (signal, backends, liveness) in round.repeat(2) {
        backend_b.process.signal(signal);
        node.process.signal(signal);
        let state = format!("backends {backends} and node {liveness}");
        runner.cluster.poll_until(&state, || {
            let listed = balancer.output_after_prefix("backends: ").pop()?;
            let reported = monitor.output_after_prefix("n is ").pop()?;
            (listed == backends && reported == liveness).then_some(())
        });
    }
    balancer.expect("backends: [b]");
    balancer.expect("reply from b");
}

#[test]
fn only_the_oldest_candidate_with_a_lease_leads() {
    let Some(mut runner) = ExampleRunner::start(Language::Rust) else {
        return;
    };
    let [mut a, mut b, mut c] = [("a", 1), ("b", 2), ("c", 3)].map(|(name, count)| {
        let candidate = runner.spawn(&format!("election {name}"), LONG_TTL);
        runner.wait_for_key_count("election/", count);
        candidate
    });
    a.expect("a leads");
    runner.kill_leader();
    runner.revoke_lease_of_nth_oldest_key("election/", 1);
    assert!(c.output_after_prefix("c leads").is_empty());
    runner.revoke_lease_of_nth_oldest_key("election/", 0);
    c.expect("c leads");
    a.expect("lost the leadership");
    b.expect("retrying");
    runner.wait_for_key_count("election/", 3);
    assert!(b.output_after_prefix("b leads").is_empty());
}

#[test]
fn rust_lock_is_fair_fences_and_excludes_etcdctl() {
    check_lock(Some(Language::Rust));
}

#[test]
fn go_lock_is_fair_fences_and_excludes_etcdctl() {
    check_lock(Language::go());
}

#[test]
fn python_lock_is_fair_fences_and_excludes_etcdctl() {
    check_lock(Language::python());
}

/// Three programs queue up between two runs of `etcdctl lock`, which prints its key once it holds the lock.
fn check_lock(language: Option<Language>) {
    const LOCKED: &str = "locked with token ";
    let Some(mut runner) = language.and_then(ExampleRunner::start) else {
        return;
    };
    let etcdctl_lock = format!("lock --ttl={LONG_TTL} lock");
    let mut earlier_tool = runner.spawn_etcdctl(&etcdctl_lock);
    earlier_tool.expect("lock/");
    let [mut first, mut second, mut third] = [2, 3, 4].map(|count| {
        let contender = runner.spawn("lock", LONG_TTL);
        runner.wait_for_key_count("lock/", count);
        contender
    });
    let mut later_tool = runner.spawn_etcdctl(&etcdctl_lock);
    runner.wait_for_key_count("lock/", 5);
    assert!(first.output_after_prefix(LOCKED).is_empty());

    earlier_tool.process.terminate();
    let first_token = first.expect_number_after(LOCKED);
    runner.kill_leader();
    first.process.write_stdin("one\n");
    first.expect("wrote one");
    assert!(second.output_after_prefix(LOCKED).is_empty());

    runner.revoke_lease_of_nth_oldest_key("lock/", 0);
    let second_token = second.expect_number_after(LOCKED);
    assert!(second_token > first_token);
    second.process.write_stdin("two\n");
    second.expect("wrote two");
    first.process.write_stdin("late\n");
    first.expect_exit(1);
    first.expect("is stale");
    let value = block_on(runner.client().get("resource/value").value());
    assert_eq!(value, Ok(Some("two".into())));

    assert!(third.output_after_prefix(LOCKED).is_empty());
    second.process.close_input();
    second.expect_exit(0);
    assert!(third.expect_number_after(LOCKED) > second_token);

    third.process.write_stdin("three\n");
    third.expect("wrote three");
    assert!(later_tool.output_after_prefix("lock/").is_empty());
    third.process.close_input();
    later_tool.expect("lock/");
}

#[test]
fn queue_delivers_each_item_once_and_in_order() {
    let Some(mut runner) = ExampleRunner::start(Language::Rust) else {
        return;
    };
    let items: Vec<String> = (10..70).map(|number| number.to_string()).collect();
    let mut producer = runner.spawn(&format!("queue push {}", items.join(" ")), LONG_TTL);
    let mut first = runner.spawn("queue consume", LONG_TTL);
    first.expect("popped 10");
    let second = runner.spawn("queue consume", LONG_TTL);
    runner.kill_leader();
    producer.expect_exit(0);
    runner.wait_for_key_count("queue/items/", 0);
    let shares = runner.cluster.poll_until("all items to be popped", || {
        let shares = [
            first.output_after_prefix("popped "),
            second.output_after_prefix("popped "),
        ];
        (shares.concat().len() >= items.len()).then_some(shares)
    });
    assert!(shares.iter().all(|share| share.is_sorted()), "{shares:?}");
    let mut popped = shares.concat();
    popped.sort();
    assert_eq!(popped, items);
}

#[test]
fn gated_queue_starts_when_enough_items_are_queued() {
    let Some(mut runner) = ExampleRunner::start(Language::Rust) else {
        return;
    };
    let mut consumer = runner.spawn("gated_queue 3", LONG_TTL);
    runner.spawn("queue push z x", LONG_TTL).expect_exit(0);
    consumer.expect("waiting: 2 of 3");
    runner.kill_leader();
    assert!(consumer.output_after_prefix("popped ").is_empty());
    runner.spawn("queue push y", LONG_TTL).expect_exit(0);
    consumer.expect_exit(0);
    assert_eq!(consumer.output_after_prefix("popped "), ["z", "x", "y"]);
}

#[test]
fn task_is_resumed_by_another_worker_after_a_lost_claim() {
    let Some(mut runner) = ExampleRunner::start(Language::Rust) else {
        return;
    };
    let mut short = runner.spawn("tasks submit short 2", LONG_TTL);
    short.expect("short: 0 of 2");
    let mut first = runner.spawn("tasks work", LONG_TTL);
    short.expect("short: 2 of 2");
    short.expect_exit(0);
    runner.wait_for_key_count("tasks/open/", 0);

    let mut long = runner.spawn("tasks submit long 1000000", LONG_TTL);
    first.expect("running long after step 0");
    let mut second = runner.spawn("tasks work", LONG_TTL);
    runner.kill_leader();
    while long.expect_number_after("long: ") < 3 {}
    assert!(second.output_after_prefix("running").is_empty());

    first.process.signal(Signal::STOP);
    runner.revoke_lease_of_nth_oldest_key("tasks/claims/", 0);
    let resumed_after = second.expect_number_after("running long after step ");
    assert!(resumed_after >= 3);
    first.process.signal(Signal::CONT);
    first.expect("lost the claim on task long");
    while long.expect_number_after("long: ") <= resumed_after {}
}
