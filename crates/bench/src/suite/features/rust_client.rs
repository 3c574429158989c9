//! Rows of the Rust client. The same client calls both servers, so the times include its own work.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kvorum_client::{
    Diff, Election, FluentClient, KeyRange, Mirror, Mutex, RangeAt, Session, UndoOptions, UndoPlan,
};

use super::caller::Timed;
use super::floors;
use super::grpc_reads::scattered_key_number;
use super::grpc_writes::{TTL_SECONDS, batch_pairs, count_keys, verify_put, write_batch};
use super::history::{self, VERSIONS, are_keys};
use super::row::{Row, Trial, time};
use crate::api::LONG_CALL_TIMEOUT;
use crate::keys::PREFIX;

/// These need the store of `history`.
pub(super) const READS: &[Row] = &[
    Row::new("client-get", "Rust client: get one of {keys} keys", get),
    Row::new("client-list", "Rust client: list {keys} keys", list),
    Row::new(
        "client-mirror",
        "Rust client: read {keys} keys in the pages of a mirror",
        mirror,
    ),
    Row::new(
        "client-diff",
        "Rust client: diff of {keys} changed keys",
        diff,
    ),
    Row::new(
        "client-watch-history",
        "Rust client: watch {keys} past events",
        watch_history,
    ),
    Row::new(
        "client-snapshot",
        "Rust client: download a snapshot of {keys} keys with five versions",
        snapshot,
    ),
];

pub(super) const WRITES: &[Row] = &[
    Row::new("client-put", "Rust client: put {bytes} B", put).with_floor(floors::value_write::<1>),
    Row::new(
        "client-txn",
        "Rust client: transaction of {operations} puts",
        txn,
    )
    .with_small_floor(floors::small_writes::<1>),
    Row::new(
        "client-undo",
        "Rust client: undo the deletion of {batch} keys",
        undo,
    ),
    Row::new(
        "client-lock",
        "Rust client: open a session, take and release a lock",
        lock,
    )
    .only_small(),
    Row::new(
        "client-election",
        "Rust client: campaign, proclaim {bytes} B and resign",
        campaign,
    ),
];

/// Times `task` on a client that has already made a call.
fn time_client<T: std::fmt::Debug>(
    trial: &Trial<'_>,
    task: impl AsyncFnOnce(&FluentClient) -> Result<T>,
) -> Result<Timed<T>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let client = runtime.block_on(async {
        let client =
            FluentClient::new([&trial.caller.endpoint.authority])?.with_timeout(LONG_CALL_TIMEOUT);
        client.get("warm-up").await?;
        anyhow::Ok(client)
    })?;
    time(|| runtime.block_on(task(&client)))
}

fn get(trial: &mut Trial<'_>) -> Result<Duration> {
    let number = scattered_key_number(trial);
    let got = time_client(trial, async |client| {
        Ok(client.get(history::key(number)).await?)
    })?;
    got.verify(|it| are_keys(&it.kvs, number..number + 1, VERSIONS))
}

fn list(trial: &mut Trial<'_>) -> Result<Duration> {
    let listed = time_client(trial, async |client| {
        Ok(client.get(PREFIX).prefix().await?)
    })?;
    listed.verify(|it| are_keys(&it.kvs, 0..trial.input.keys, VERSIONS))
}

fn mirror(trial: &mut Trial<'_>) -> Result<Duration> {
    let read = time_client(trial, async |client| {
        let (mut mirror, mut kvs) = (Mirror::new(client, PREFIX), Vec::new());
        while let Some(page) = mirror.next_page().await? {
            kvs.extend(page);
        }
        Ok(kvs)
    })?;
    read.verify(|kvs| are_keys(kvs, 0..trial.input.keys, VERSIONS))
}

fn diff(trial: &mut Trial<'_>) -> Result<Duration> {
    let changed = time_client(trial, async |client| {
        let new = RangeAt::open(client, KeyRange::prefix(PREFIX), 0).await?;
        let old = new.at(history::revision_of(trial.input, 1)).await?;
        let (mut diff, mut kvs) = (Diff::new(old, new), Vec::new());
        while let Some(changes) = diff.next().await? {
            kvs.extend(changes.into_iter().filter_map(|change| change.old));
        }
        Ok(kvs)
    })?;
    changed.verify(|kvs| are_keys(kvs, 0..trial.input.keys, 1))
}

fn watch_history(trial: &mut Trial<'_>) -> Result<Duration> {
    let events = time_client(trial, async |client| {
        let watch = client
            .watch(PREFIX)
            .prefix()
            .from_revision(history::start_of_last_version(trial.input));
        let (mut watcher, mut kvs) = (watch.await?, Vec::new());
        while (kvs.len() as u64) < trial.input.keys {
            let response = watcher.next().await?.context("the watch has ended")?;
            kvs.extend(response.events.into_iter().filter_map(|event| event.kv));
        }
        Ok(kvs)
    })?;
    events.verify(|kvs| are_keys(kvs, 0..trial.input.keys, VERSIONS))
}

fn snapshot(trial: &mut Trial<'_>) -> Result<Duration> {
    let parts = time_client(trial, async |client| {
        let (mut snapshot, mut parts) = (client.snapshot().await?, Vec::new());
        while let Some(part) = snapshot.next().await? {
            parts.push(part);
        }
        Ok(parts)
    })?;
    parts.verify(|parts| history::is_snapshot(&parts.concat(), trial.input))
}

fn put(trial: &mut Trial<'_>) -> Result<Duration> {
    let value = trial.input.value();
    let took = time_client(trial, async |client| {
        Ok(client.put(&trial.prefix, value).await?)
    })?
    .took;
    verify_put(trial, took)
}

fn txn(trial: &mut Trial<'_>) -> Result<Duration> {
    let pairs = Vec::from_iter(batch_pairs(&trial.prefix, trial.input.operations()));
    let done = time_client(trial, async |client| {
        let txn = pairs.iter().fold(client.txn(), |txn, (key, value)| {
            txn.and_then(client.put(key, value))
        });
        Ok(txn.await?)
    })?;
    done.verify(|it| it.responses.len() == pairs.len())
}

fn undo(trial: &mut Trial<'_>) -> Result<Duration> {
    let revision = write_batch(trial, 0)?;
    time_client(trial, async |client| {
        Ok(client.delete(&trial.prefix).prefix().await?)
    })?;
    let undone = time_client(trial, async |client| {
        let new = RangeAt::open(client, KeyRange::prefix(trial.prefix.clone()), 0).await?;
        let (old, base) = (new.at(revision).await?, new.at(new.revision()).await?);
        let mut plan = UndoPlan::prepare(old, new, base, UndoOptions::default(), |_, _| {}).await?;
        Ok(plan.apply_in_batches().await?)
    })?;
    let count = count_keys(&mut trial.direct, &trial.prefix)?;
    undone.verify(|_| count == trial.input.batch)
}

fn lock(trial: &mut Trial<'_>) -> Result<Duration> {
    let locked = time_client(trial, async |client| {
        let session = Session::open(client, TTL_SECONDS).await?;
        let mutex = Mutex::lock(&session, &trial.prefix).await?;
        let is_held = mutex.is_held().await?;
        mutex.unlock().await?;
        session.close().await?;
        Ok(is_held)
    })?;
    locked.verify(|is_held| *is_held)
}

fn campaign(trial: &mut Trial<'_>) -> Result<Duration> {
    let value = trial.input.value();
    let elected = time_client(trial, async |client| {
        let session = Session::open(client, TTL_SECONDS).await?;
        let election = Election::campaign(&session, &trial.prefix, "candidate").await?;
        election.proclaim(value.clone()).await?;
        let proclaimed = client.get(election.key()).value().await?;
        election.resign().await?;
        session.close().await?;
        Ok(proclaimed)
    })?;
    elected.verify(|proclaimed| proclaimed.as_deref() == Some(&value[..]))
}
