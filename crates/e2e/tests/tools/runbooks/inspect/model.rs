//! Checks `du` and `history` against a model on random histories, with the Insight service and without.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_client::FluentClient;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, Official3536};
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::SingleMemberServer;
use serde_json::{Value, json};

use super::{FAST, decode, items, json_of, mixed_cluster, run_all};
use crate::runbooks::tools::start_kvorum;

struct Model {
    endpoints: Vec<String>,
    has_insight: bool,
    rng: TestRng,
    live: BTreeMap<String, String>,
    /// The changed keys of each revision; `None` is a delete.
    revisions: Vec<BTreeMap<String, Option<String>>>,
    compacted: usize,
}

impl Model {
    fn random_key(&mut self) -> String {
        format!(
            "/{}/{}",
            self.rng.pick(&["a", "b", "c", "d"]),
            self.rng.random_below(9)
        )
    }

    async fn write_randomly(&mut self) {
        let client = FluentClient::new(&self.endpoints).expect("valid endpoints");
        for _ in 0..30 {
            let (mut txn, mut changes) = (client.txn(), BTreeMap::new());
            for key in BTreeSet::from([(); 4].map(|()| self.random_key()))
                .into_iter()
                .rev()
            {
                if self.rng.once_in(3) && self.live.remove(&key).is_some() {
                    txn = txn.and_then(client.delete(&key));
                } else {
                    self.live
                        .insert(key.clone(), "v".repeat(self.rng.random_below(50) as usize));
                    txn = txn.and_then(client.put(&key, &self.live[&key]));
                }
                changes.insert(key.clone(), self.live.get(&key).cloned());
            }
            txn.await.expect("the write succeeds");
            self.revisions.push(changes);
        }
    }

    fn check_du(&self) {
        let usage = json_of(&self.endpoints.join(","), "du --scan");
        assert_eq!(usage["total"]["keys"], self.live.len());
        assert_eq!(items(&usage["rows"]).len(), 4, "{usage}");
        for row in items(&usage["rows"]) {
            let inside = self
                .live
                .iter()
                .filter(|(key, _)| key.starts_with(&decode(&row["prefix"])));
            assert_eq!(row["keys"], inside.clone().count());
            if !self.has_insight {
                assert_eq!(
                    row["live_bytes"],
                    inside
                        .map(|(key, value)| key.len() + value.len())
                        .sum::<usize>()
                );
            }
        }
        if self.has_insight {
            const EMPTY_STORE_BYTES: u64 = 20 << 10;
            // The read makes this member catch up.
            run_all(&self.endpoints[0], "get k");
            let in_use =
                &json_of(&self.endpoints[0], "endpoint status")[0]["Status"]["dbSizeInUse"];
            let [live, history] = ["live_bytes", "history_bytes"]
                .map(|it| usage["total"][it].as_u64().expect("a size"));
            // Watchers still need the tombstones at the compacted revision.
            const TOMBSTONE_BYTES: u64 = 86;
            let lingering = self.revisions[self.compacted]
                .values()
                .filter(|it| it.is_none());
            let lingering = lingering.count() as u64 * TOMBSTONE_BYTES;
            assert_eq!(*in_use, EMPTY_STORE_BYTES + live + history + lingering);
        }
    }

    fn check_history(&mut self, is_prefix: bool) {
        let selected = &self.random_key()[..if is_prefix { 3 } else { 4 }];
        let (last, limit) = (
            self.revisions.len() - 1 - self.rng.pick(&[0, 0, 5]),
            self.rng.pick(&[3, 999]),
        );
        let mut expected = Vec::new();
        for revision in (0..=last).rev() {
            let is_kept = |key: &String, value: &Option<String>| {
                let is_replaced = || {
                    self.revisions[revision + 1..=self.compacted]
                        .iter()
                        .any(|it| it.contains_key(key))
                };
                revision >= self.compacted
                    || value.is_some() && !is_replaced() && (self.has_insight || !is_prefix)
            };
            let changes = self.revisions[revision].iter();
            let changes = Vec::from_iter(
                changes.filter(|(key, value)| key.starts_with(selected) && is_kept(key, value)),
            );
            if let Some((key, value)) = changes.first() {
                let puts = changes.iter().filter(|(_, value)| value.is_some()).count();
                let value = value.as_deref().filter(|_| !is_prefix).unwrap_or_default();
                expected.push(json!([revision, puts, changes.len() - puts, key, value]));
            }
        }
        let words = format!("history {selected} --prefix={is_prefix} --rev {last} --limit {limit}");
        let found = json_of(&self.endpoints.join(","), &words);
        assert_eq!(
            found["next_revision"],
            json!(expected.get(limit))[0],
            "{words}"
        );
        expected.truncate(limit);
        let row = |it: &Value| {
            json!([
                it["revision"],
                it["puts"],
                it["deletes"],
                decode(&it["kv"]["key"]),
                decode(&it["kv"]["value"])
            ])
        };
        assert_eq!(
            Vec::from_iter(items(&found["changes"]).map(row)),
            expected,
            "{words}"
        );
    }
}

fn check_random_history(endpoints: Vec<String>, has_insight: bool) {
    let (rng, revisions) = (
        TestRng::new(endpoints.len() as u64),
        vec![BTreeMap::new(); 2],
    );
    let mut model = Model {
        endpoints,
        has_insight,
        rng,
        live: BTreeMap::new(),
        revisions,
        compacted: 0,
    };
    for _ in 0..4 {
        block_on(model.write_randomly());
        model.check_du();
        model.check_history(false);
        model.check_history(true);
        model.compacted = model.revisions.len() - 9;
        run_all(
            &model.endpoints[0],
            &format!("compaction {}", model.compacted),
        );
    }
}

fn check_server(subject: ServerUnderTest) {
    if let Some(server) = SingleMemberServer::start(subject, &FAST) {
        check_random_history(vec![server.endpoint()], subject == Kvorum);
    }
}

#[test]
fn du_and_history_match_the_model() {
    check_server(Kvorum);
}

#[test]
fn du_and_history_fall_back_on_etcd() {
    check_server(Official371);
    check_server(Official3536);
}

#[test]
fn du_and_history_prefer_kvorum_in_mixed_clusters() {
    if let Some(mut cluster) = mixed_cluster() {
        cluster.launch_all();
        check_random_history(cluster.endpoints(), true);
    }
}

#[test]
fn history_of_large_values_continues_over_pages() {
    let server = start_kvorum(&FAST);
    block_on(async {
        let client = FluentClient::new([server.endpoint()]).expect("a valid endpoint");
        for _ in 0..6 {
            client
                .put("k", vec![b'v'; 600 << 10])
                .await
                .expect("the write succeeds");
        }
    });
    let found = json_of(&server.endpoint(), "history --prefix k --limit 5");
    assert_eq!(
        Vec::from_iter(items(&found["changes"]).map(|it| it["revision"].clone())),
        [7, 6, 5, 4, 3]
    );
}
