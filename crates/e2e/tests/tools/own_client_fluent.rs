//! Tests `FluentClient` and the ten example tasks of `docs/client.md`.

#[path = "../../../client/docs/tasks.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod tasks;

use std::time::Duration;

use kvorum_client::{
    CompareResult, Error, FluentClient, GetBuilder, LeaseId, SortOrder, SortTarget, compare_version,
};
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;

on_each_server!(
    ten_tasks_of_the_client_guide_work,
    fluent_client_request_options_take_effect
);

fn run_with_new_server_and_client(
    subject: ServerUnderTest,
    check: impl AsyncFnOnce(&FluentClient) -> Result<(), Error>,
) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = tasks::connect(&[server.endpoint()]).expect("a valid endpoint");
    let limit = Duration::from_secs(120);
    let result = block_on(async { tokio::time::timeout(limit, check(&client)).await });
    assert_eq!(result, Ok(Ok(())));
}

async fn assert_reads(get: GetBuilder, expected: &str) {
    let kvs = get.await.expect("a range").kvs;
    let pairs = kvs
        .iter()
        .map(|kv| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii()));
    assert_eq!(pairs.collect::<Vec<_>>().join(" "), expected);
}

fn ten_tasks_of_the_client_guide_work(subject: ServerUnderTest) {
    run_with_new_server_and_client(subject, async |client| {
        assert_eq!(tasks::read_value(client).await?, None);
        tasks::write_key(client).await?;
        assert!(tasks::compare_and_swap(client).await?);
        assert!(!tasks::compare_and_swap(client).await?);
        assert_eq!(tasks::read_value(client).await?, Some("new".into()));

        for number in 0..12 {
            client.put(format!("dir/{number:02}"), "").await?;
        }
        let page = tasks::list_prefix(client).await?;
        assert_eq!((page.kvs.len(), page.count), (10, 12));
        let changes = tasks::watch_prefix(client, page.kvs[3].mod_revision).await?;
        assert_eq!(
            changes.expect("events").events[0].kv.as_ref(),
            Some(&page.kvs[3])
        );
        assert_eq!(tasks::delete_prefix(client).await?, 12);

        tasks::write_expiring_key(client).await?;
        let lease = client.get("temporary").await?.kvs[0].lease;
        client.lease_revoke(LeaseId(lease)).await?;

        let assert_held = async |name| {
            assert_eq!(client.get(name).prefix().await.expect("a range").count, 1);
        };
        tasks::hold_lock(client, assert_held("lock/")).await?;
        tasks::become_leader(client, assert_held("election/")).await?;
        assert_reads(client.get("").prefix(), "key=new").await;
        Ok(())
    });
}

fn fluent_client_request_options_take_effect(subject: ServerUnderTest) {
    run_with_new_server_and_client(subject, async |client| {
        client.put("a", "1").await?;
        client.put("b", "2").await?;
        client.put(b"\xff", vec![0]).await?;
        let mut watcher = client.watch("a").prev_kv().await?;
        let previous = client.put("a", "3").prev_kv().await?.prev_kv;
        assert_eq!(
            watcher.next().await?.expect("events").events[0].prev_kv,
            previous
        );
        let revision = previous.expect("the previous pair").mod_revision;

        let all = || client.get("").prefix();
        assert_reads(all().at_revision(revision), "a=1").await;
        assert_reads(all().keys_only().serializable(), r"a= b= \xff=").await;
        assert_reads(all().count_only(), "").await;
        assert_reads(
            all().sort(SortTarget::Mod, SortOrder::Descend),
            r"a=3 \xff=\x00 b=2",
        )
        .await;
        assert_reads(client.get("b").and_after(), r"b=2 \xff=\x00").await;
        assert_reads(client.get("a").until(b"\xff"), "a=3 b=2").await;

        let is_absent = compare_version("a", CompareResult::Equal, 0);
        let nested = client.txn().and_then(client.delete("b").and_after());
        let txn = client.txn().when(is_absent).or_else(nested);
        assert_eq!(txn.or_else(client.get("a")).await?.responses.len(), 2);
        assert_reads(all(), "a=3").await;
        assert_eq!(client.delete("a").prev_kv().await?.prev_kvs[0].value, "3");
        Ok(())
    });
}

/// Returns the lines in the body of each top-level function of a formatted Rust file.
fn function_bodies(source: &str) -> Vec<Vec<&str>> {
    let mut functions: Vec<&str> = source.split("\n}\n").collect();
    functions.pop();
    functions
        .into_iter()
        .map(|text| {
            let lines = text
                .lines()
                .skip_while(|line| line.starts_with("use ") || !line.ends_with(" {"));
            lines.skip(1).map(str::trim).collect()
        })
        .collect()
}

#[test]
fn client_guide_shows_the_tested_code() {
    let guide = include_str!("../../../../docs/client.md");
    let bodies = function_bodies(include_str!("../../../client/docs/tasks.rs"));
    let sections: Vec<&str> = guide.split("\n### ").skip(1).collect();
    assert_eq!(sections.len(), 10);
    for (task, section) in sections.into_iter().enumerate() {
        let title = section.lines().next().expect("a title");
        let code = format!("```rust\n{}\n```", bodies[task].join("\n"));
        assert!(section.contains(&code), "{title} should show\n{code}");
    }
}
