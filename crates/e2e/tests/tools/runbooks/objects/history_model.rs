//! Checks the searches of `history` against a list of all writes.

use anyhow::Result;
use kvorum_client::FluentClient;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::SingleMemberServer;

use super::Store;

const REVISIONS: i64 = 150;
const COMPACTED: i64 = 20;

/// A revision, a key, and whether it was deleted.
type Write = (i64, String, bool);

/// A key is put again at once after its delete, or never, so none exists only between two compared states.
async fn write_randomly(client: &FluentClient, seed: u64) -> Result<Vec<Write>> {
    let (mut rng, mut writes) = (TestRng::new(seed), Vec::new());
    let key_of = |number: usize| {
        format!(
            "/registry/pods/{}/p{number}",
            ["shop", "shop-two"][number % 2]
        )
    };
    let mut live = Vec::from_iter((0..12).map(key_of));
    for revision in 2..=REVISIONS {
        let position = match revision {
            2..14 => revision as usize - 2,
            _ => rng.random_below(live.len() as u64) as usize,
        };
        let is_delete = revision > COMPACTED && live.len() > 4 && rng.once_in(12);
        let key = live[position].clone();
        if is_delete {
            client.delete(live.remove(position)).await?;
        } else {
            client.put(key.clone(), revision.to_string()).await?;
        }
        writes.push((revision, key, is_delete));
    }
    // With such values, a watch of more than the last revisions would be a burden for etcd.
    for _ in 0..32 {
        client.put("/large", vec![0; 300_000]).await?;
    }
    Ok(writes)
}

/// Follows the pages to the end.
fn list(store: &Store, words: &str) -> Vec<(i64, bool)> {
    let (mut found, mut start) = (Vec::new(), String::new());
    loop {
        let page = store.json(&format!("history {words} --limit 25 {start}"));
        let changes = page["changes"].as_array().expect("a list").iter();
        found.extend(changes.map(|it| {
            (
                it["revision"].as_i64().expect("a number"),
                it["deletes"] == 1,
            )
        }));
        match page["next_revision"].as_i64() {
            Some(next @ 1..) => start = format!("--rev {next}"),
            _ => return found,
        }
    }
}

fn history_lists_every_kept_write(subject: ServerUnderTest) {
    let Some(store) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]).map(Store) else {
        return;
    };
    let writes =
        block_on(async { write_randomly(&FluentClient::new([store.0.endpoint()])?, 7).await });
    let writes = writes.expect("the writes succeed");
    store.run(&format!("compaction --physical {COMPACTED}"));
    let searched_from = store.json("history -n shop")["searched_from"].as_i64();
    assert_eq!(
        searched_from > Some(REVISIONS),
        subject != ServerUnderTest::Kvorum
    );

    let snapshot = format!("--from {}", store.save("saved.db"));
    for source in ["", &snapshot] {
        for (words, prefix, only_deletes) in [
            ("-n shop", "/registry/pods/shop/", false),
            ("--kind pods --deletes", "/registry/pods/", true),
            ("--prefix /registry/pods/shop", "/registry/pods/shop", false),
            ("/registry/pods/shop/p4", "/registry/pods/shop/p4", false),
        ] {
            let mut found = list(&store, &format!("{words} {source}"));
            found.retain(|(revision, _)| *revision > COMPACTED);
            let expected = writes.iter().rev().filter(|(revision, key, is_delete)| {
                *revision > COMPACTED && key.starts_with(prefix) && (*is_delete || !only_deletes)
            });
            let expected =
                Vec::from_iter(expected.map(|(revision, _, is_delete)| (*revision, *is_delete)));
            assert!(!expected.is_empty());
            assert_eq!(found, expected, "{words} {source}");
        }
    }
}

kvorum_e2e::on_each_server!(history_lists_every_kept_write);

/// These releases say that a watcher has caught up even if it has not, so `history` must not take their word.
#[test]
fn history_on_early_etcd_vouches_only_for_a_watch_of_all_keys() {
    for subject in [ServerUnderTest::Official3423, ServerUnderTest::Official351] {
        let Some(store) = SingleMemberServer::start(subject, &["--bcrypt-cost=4"]).map(Store)
        else {
            continue;
        };
        store.run("put /a/brief 1");
        store.run("del /a/brief");
        let padding = async {
            let client = FluentClient::new([store.0.endpoint()])?;
            for _ in 0..40 {
                client.put("/b", "").await?;
            }
            anyhow::Ok(())
        };
        block_on(padding).expect("the writes succeed");
        assert_eq!(list(&store, "--prefix /a/"), [(3, true), (2, false)]);

        for words in [
            "put /a/kept 1",
            "user add root:p",
            "user add u:p",
            "role add r",
            "user grant-role u r",
            "role grant-permission r read /a/ --prefix",
            "auth enable",
        ] {
            store.run(words);
        }
        let page = store.json("history --prefix /a/ --user u:p");
        assert!(
            page["searched_from"] == 45 && page["changes"][0]["revision"] == 44,
            "{page}"
        );

        // No event is left that could end a watch.
        store.run("del /b --user root:p");
        store.run("compaction --physical 45 --user root:p");
        store.run("history --prefix /a/ --user root:p");
    }
}
