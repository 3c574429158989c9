//! Checks the library's diff and undo against a model that keeps a copy of the store for every revision.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use kvorum_client::{
    Diff, FluentClient, KeyRange, LeaseId, RangeAt, UndoAction, UndoError, UndoOptions, UndoPlan,
};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, Official3536};
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::mvccpb::KeyValue;

on_each_server!(
    diff_and_undo_match_the_model,
    paged_diff_ignores_concurrent_writes,
    large_undo_survives_a_compaction
);

const KEYS: [&[u8]; 8] = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"a\xff", b"b", b"\xff"];
const PREFIXES: [&str; 4] = ["", "", "a", "a/"];
const NO_FSYNC: &str = "--unsafe-no-fsync";

/// A value and its lease, or `None` for a missing key.
type Content = Option<(Bytes, i64)>;
type Writes = Vec<(&'static [u8], Content)>;

struct Model {
    client: FluentClient,
    rng: TestRng,
    lease: i64,
    /// The content and mod revision of each existing key, indexed by revision.
    history: Vec<BTreeMap<&'static [u8], (Content, usize)>>,
    /// The actions and outcomes that have occurred.
    covered: BTreeSet<String>,
}

impl Model {
    fn now(&self) -> usize {
        self.history.len() - 1
    }

    fn at(&self, revision: usize, key: &[u8]) -> (Content, usize) {
        self.history[revision].get(key).cloned().unwrap_or_default()
    }

    fn record(&mut self, writes: &[(&'static [u8], Content)]) {
        let mut state = self.history[self.now()].clone();
        state.extend(
            writes
                .iter()
                .map(|(key, content)| (*key, (content.clone(), self.now() + 1))),
        );
        state.retain(|_, (content, _)| content.is_some());
        if state != self.history[self.now()] {
            self.history.push(state);
        }
    }

    fn revision_up_to(&mut self, last: usize) -> usize {
        last - self.rng.random_below(last.min(8) as u64) as usize
    }

    async fn open(&self, prefix: &'static str, revision: usize) -> Result<RangeAt> {
        Ok(RangeAt::open(&self.client, KeyRange::prefix(prefix), revision as i64).await?)
    }

    async fn write_randomly(&mut self) -> Result<()> {
        let mut txn = self.client.txn();
        let mut writes = Writes::new();
        for key in BTreeSet::from([(); 3].map(|()| self.rng.pick(&KEYS))) {
            let (value, lease) = (
                self.rng.pick(&["", "x", "y"]),
                self.rng.pick(&[0, 0, 0, self.lease]),
            );
            let is_put = !self.rng.once_in(3);
            txn = match is_put {
                true => txn.and_then(self.client.put(key, value).lease(LeaseId(lease))),
                false => txn.and_then(self.client.delete(key)),
            };
            writes.push((key, is_put.then(|| (value.into(), lease))));
        }
        txn.await?;
        self.record(&writes);
        Ok(())
    }

    async fn check_diff(&mut self) -> Result<()> {
        let prefix = self.rng.pick(&PREFIXES);
        let (old, new) = (
            self.revision_up_to(self.now()),
            self.revision_up_to(self.now()),
        );
        let mut diff = Diff::new(self.open(prefix, old).await?, self.open(prefix, new).await?);
        let mut actual = Vec::new();
        while let Some(changes) = diff.next().await? {
            actual.extend(
                changes
                    .into_iter()
                    .map(|it| (it.key, content(it.old), content(it.new))),
            );
        }
        let mut expected =
            Vec::from(KEYS.map(|key| (Bytes::from(key), self.at(old, key).0, self.at(new, key).0)));
        expected.retain(|(key, old, new)| key.starts_with(prefix.as_bytes()) && old != new);
        assert_eq!(actual, expected, "diff of {prefix:?} from {old} to {new}");
        Ok(())
    }

    fn expected_writes(
        &self,
        prefix: &str,
        [old, new, base]: [usize; 3],
        drop_leases: bool,
    ) -> Writes {
        let is_leased = |content: &Content| content.as_ref().is_some_and(|(_, lease)| *lease != 0);
        let mut writes = Writes::new();
        for key in KEYS
            .into_iter()
            .filter(|key| key.starts_with(prefix.as_bytes()))
        {
            let (before, after) = (self.at(old, key).0, self.at(new, key).0);
            let leases_allow =
                !is_leased(&before) && !is_leased(&after) || drop_leases && after.is_none();
            if before != after && leases_allow && self.at(new, key) == self.at(base, key) {
                writes.push((key, before.map(|(value, _)| (value, 0))));
            }
        }
        writes
    }

    async fn check_undo(&mut self) -> Result<()> {
        let (prefix, base) = (self.rng.pick(&PREFIXES), self.now());
        let new = if self.rng.once_in(3) {
            self.revision_up_to(base)
        } else {
            base
        };
        let old = self.revision_up_to(new);
        let mut options = UndoOptions::default();
        options.drop_leases = self.rng.once_in(4);
        options.txn_ops_max = self.rng.pick(&[1, 2, 128]);
        let ranges = (
            self.open(prefix, old).await?,
            self.open(prefix, new).await?,
            self.open(prefix, base).await?,
        );
        let report = |_: &[u8], action: UndoAction| self.covered.extend([format!("{action:?}")]);
        let mut plan = UndoPlan::prepare(ranges.0, ranges.1, ranges.2, options, report).await?;
        if self.rng.once_in(2) {
            self.write_randomly().await?;
        }

        let writes = self.expected_writes(prefix, [old, new, base], options.drop_leases);
        let mut written = 0;
        for batch in writes.chunks(options.txn_ops_max) {
            if batch
                .iter()
                .any(|(key, _)| self.at(base, key) != self.at(self.now(), key))
            {
                self.covered
                    .insert(format!("conflict, partial: {}", written > 0));
                break;
            }
            self.record(batch);
            written += batch.len();
        }
        let is_complete = match plan.apply_in_batches().await {
            Err(UndoError::Conflict(_)) => false,
            result => result.map(|_| true)?,
        };
        let case = format!("undo of {prefix:?} from {old} to {new} at {base}");
        assert_eq!(
            (plan.keys_written(), is_complete),
            (written, written == writes.len()),
            "{case}"
        );
        let stored = self.client.get("").prefix().await?.kvs;
        let stored = stored.iter().map(|pair| {
            (
                &pair.key[..],
                (content(Some(pair.clone())), pair.mod_revision as usize),
            )
        });
        assert_eq!(
            BTreeMap::from_iter(stored),
            self.history[self.now()],
            "{case}"
        );
        Ok(())
    }
}

fn content(pair: Option<KeyValue>) -> Content {
    pair.map(|pair| (pair.value, pair.lease))
}

fn with_client(endpoints: Vec<String>, check: impl AsyncFnOnce(FluentClient) -> Result<()>) {
    block_on(async { check(FluentClient::new(endpoints)?).await }).expect("the calls succeed");
}

fn with_server(subject: ServerUnderTest, check: impl AsyncFnOnce(FluentClient) -> Result<()>) {
    if let Some(server) = SingleMemberServer::start(subject, &[NO_FSYNC]) {
        with_client(vec![server.endpoint()], check);
    }
}

async fn check_random_history(client: FluentClient, seed: u64) -> Result<()> {
    let mut model = Model {
        lease: client.lease_grant(3600).await?.id,
        client,
        rng: TestRng::new(seed),
        history: vec![BTreeMap::new(); 2],
        covered: BTreeSet::new(),
    };
    for _ in 0..150 {
        model.write_randomly().await?;
        model.check_diff().await?;
        model.check_undo().await?;
    }
    assert_eq!(model.covered.len(), 7, "{:?}", model.covered);
    Ok(())
}

fn diff_and_undo_match_the_model(subject: ServerUnderTest) {
    with_server(subject, async |client| {
        check_random_history(client, subject as u64).await
    });
}

#[test]
fn diff_and_undo_work_on_etcd_3_5() {
    diff_and_undo_match_the_model(Official3536);
}

#[test]
fn diff_and_undo_work_on_a_mixed_cluster() {
    // An election on a busy machine would leave the outcome of a write unknown.
    let flags = [NO_FSYNC, "--election-timeout=5000"];
    if let Some(cluster) = TestCluster::start(&[Kvorum, Official371, Kvorum], &flags) {
        with_client(cluster.endpoints(), async |client| {
            check_random_history(client, 100).await
        });
    }
}

async fn open_current(client: &FluentClient) -> Result<RangeAt> {
    Ok(RangeAt::open(client, KeyRange::prefix(""), 0).await?)
}

fn paged_diff_ignores_concurrent_writes(subject: ServerUnderTest) {
    with_server(subject, async |client| {
        let empty = open_current(&client).await?;
        // More than one page of keys.
        let keys: Vec<_> = (0..5200).map(|number| format!("{number:04}")).collect();
        for chunk in keys.chunks(128) {
            chunk
                .iter()
                .fold(client.txn(), |txn, key| txn.and_then(client.put(key, "")))
                .await?;
        }
        client.put([0xff_u8; 17], "reserved for v2").await?;
        let mut diff = Diff::new(empty, open_current(&client).await?).keys_only();
        let mut added = Vec::new();
        while let Some(changes) = diff.next().await? {
            added.extend(changes.into_iter().map(|change| change.key));
            client.delete("5").prefix().await?;
        }
        assert!(added == keys, "{} keys were listed", added.len());
        Ok(())
    });
}

fn large_undo_survives_a_compaction(subject: ServerUnderTest) {
    with_server(subject, async |client| {
        // Two values fit into a request, and all of them do not fit into the plan's memory.
        let values: Vec<_> = (1..=8_u8).map(|byte| vec![byte; 600 << 10]).collect();
        for value in &values {
            client.put(&value[..1], value).await?;
        }
        let old = open_current(&client).await?;
        client.delete("").prefix().await?;
        let new = open_current(&client).await?;
        let mut plan = UndoPlan::prepare(
            old,
            new.clone(),
            new.clone(),
            UndoOptions::default(),
            |_, _| {},
        )
        .await?;
        client.compact(new.revision(), true).await?;
        assert!(matches!(plan.apply().await, Err(UndoError::NeedsBatches)));
        assert_eq!(plan.apply_in_batches().await?, new.revision() + 4);
        let restored = client.get("").prefix().await?.kvs;
        assert!(restored.into_iter().map(|pair| pair.value).eq(values));
        Ok(())
    });
}
