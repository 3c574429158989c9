//! Finds older changes on etcd by comparing the keys at several revisions, which holds up no write.
//!
//! A key tells the revision of its last put, and the state before that tells the put before. A key that a later state
//! lacks was deleted in between, and bisection finds the revision. So every change is found of each key that exists in
//! one of the compared states. A key that came and went between two of them stays unseen.

use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvorum_client::{Client, Error, RangeAt};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::mvccpb::KeyValue;

use super::question::{NewestRows, Question};
use crate::run::objects::Listing;

const STATES_MAX: usize = 16;
/// With more keys in all states together, fewer states are compared.
const LISTED_KEYS_MAX: usize = 200_000;
/// Up to this many keys are read one by one. For more, the whole scope is listed.
const SINGLE_READS_MAX: usize = 64;

/// The revisions and the version of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    created: i64,
    modified: i64,
    number: i64,
}

type State = BTreeMap<Bytes, Version>;

/// What is left to find out. No task leads to a change that is newer than the revision that it is queued with.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// The key was put at that revision.
    Put(Bytes, Version),
    /// Find the last put of each key up to that revision.
    LastPuts(Vec<Bytes>),
    /// Each key, with its create revision, existed at `after`, and was deleted by that revision.
    Deletes { keys: Vec<(Bytes, i64)>, after: i64 },
}

struct Search<'a> {
    question: &'a Question,
    /// Any state of the cluster, from which the others are opened.
    base: RangeAt,
    rows: &'a mut NewestRows,
}

/// Adds the changes after the start of `revisions`, up to and including their end. With `kept_before`, it also adds the
/// puts up to that revision that are still current at the start.
pub(super) async fn search(
    client: &Client,
    question: &Question,
    revisions: Range<i64>,
    kept_before: Option<i64>,
    rows: &mut NewestRows,
) -> Result<(), Error> {
    if revisions.is_empty() && kept_before.is_none() {
        return Ok(());
    }
    let base = RangeAt::open(client, question.scope.range(), revisions.end).await?;
    let mut search = Search {
        question,
        base,
        rows,
    };
    let (mut end, mut newer) = (revisions.end, search.list(revisions.end).await?);
    let states = (LISTED_KEYS_MAX / newer.len().max(1)).clamp(1, STATES_MAX);
    let stride = (revisions.end - revisions.start) / states as i64 + 1;
    while end > revisions.start {
        let start = (end - stride).max(revisions.start);
        let Some(older) = search.compare(&newer, start..end).await? else {
            return Ok(());
        };
        (end, newer) = (start, older);
    }
    for (key, version) in newer {
        if Some(version.modified) <= kept_before {
            search.add(key, version);
        }
    }
    Ok(())
}

impl Search<'_> {
    /// Adds the changes of one window, newest first. Returns the state at its start, or `None` if the rows are full.
    async fn compare(&mut self, newer: &State, window: Range<i64>) -> Result<Option<State>, Error> {
        let older = self.list(window.start).await?;
        let mut tasks = BinaryHeap::new();
        self.queue_puts(&mut tasks, newer.iter(), window.start);
        let is_gone = |(key, old): &(&Bytes, &Version)| !is_alive(newer, key, old.created);
        let keys = Vec::from_iter(
            older
                .iter()
                .filter(is_gone)
                .map(|(key, it)| (key.clone(), it.created)),
        );
        queue_deletes(&mut tasks, keys, window.clone());
        while let Some((revision, task)) = tasks.pop() {
            if self.rows.is_full() {
                return Ok(None);
            }
            match task {
                Task::Put(key, version) => {
                    if version.number > 1 {
                        tasks.push((revision - 1, Task::LastPuts(vec![key.clone()])));
                    }
                    self.add(key, version);
                }
                Task::LastPuts(keys) => {
                    let state = self.read(&keys, revision).await?;
                    self.queue_puts(&mut tasks, state.iter(), window.start);
                }
                Task::Deletes { keys, after } if revision - after == 1 => {
                    let keys = Vec::from_iter(keys.into_iter().map(|(key, _)| key));
                    for key in &keys {
                        let deleted = Version {
                            created: 0,
                            modified: revision,
                            number: 0,
                        };
                        self.add(key.clone(), deleted);
                    }
                    if !self.question.only_deletes {
                        tasks.push((after, Task::LastPuts(keys)));
                    }
                }
                Task::Deletes { keys, after } => {
                    let middle = after.midpoint(revision);
                    let names = Vec::from_iter(keys.iter().map(|(key, _)| key.clone()));
                    let state = self.read(&names, middle).await?;
                    let (later, earlier) = keys
                        .into_iter()
                        .partition(|(key, created)| is_alive(&state, key, *created));
                    queue_deletes(&mut tasks, later, middle..revision);
                    queue_deletes(&mut tasks, earlier, after..middle);
                }
            }
        }
        Ok((!self.rows.is_full()).then_some(older))
    }

    fn queue_puts<'s>(
        &self,
        tasks: &mut BinaryHeap<(i64, Task)>,
        keys: impl Iterator<Item = (&'s Bytes, &'s Version)>,
        after: i64,
    ) {
        let puts = keys.filter(|(_, it)| it.modified > after && !self.question.only_deletes);
        tasks.extend(puts.map(|(key, it)| (it.modified, Task::Put(key.clone(), *it))));
    }

    fn add(&mut self, key: Bytes, version: Version) {
        if self.question.accepts(&key, version.number == 0) {
            self.rows.add_event(&KeyValue {
                key,
                create_revision: version.created,
                mod_revision: version.modified,
                version: version.number,
                ..KeyValue::default()
            });
        }
    }

    async fn list(&self, revision: i64) -> Result<State, Error> {
        let mut listing = Listing::keys(&self.base.at(revision).await?, &self.question.scope);
        let mut state = State::new();
        while let Some(page) = listing.next().await? {
            state.extend(page.into_iter().map(entry_of));
        }
        Ok(state)
    }

    /// Returns those of the `keys`, which are in order, that exist at a revision.
    async fn read(&self, keys: &[Bytes], revision: i64) -> Result<State, Error> {
        if keys.len() > SINGLE_READS_MAX {
            let mut state = self.list(revision).await?;
            state.retain(|key, _| keys.binary_search(key).is_ok());
            return Ok(state);
        }
        let state = self.base.at(revision).await?;
        let reads = keys.iter().map(|key| {
            state.range(RangeRequest {
                keys_only: true,
                ..RangeRequest::for_key(key.clone())
            })
        });
        let responses = try_join_all(reads).await?.into_iter();
        Ok(responses.flat_map(|it| it.kvs).map(entry_of).collect())
    }
}

fn queue_deletes(tasks: &mut BinaryHeap<(i64, Task)>, keys: Vec<(Bytes, i64)>, window: Range<i64>) {
    if !keys.is_empty() {
        let after = window.start;
        tasks.push((window.end, Task::Deletes { keys, after }));
    }
}

/// A key that was deleted and put again has another create revision.
fn is_alive(state: &State, key: &Bytes, created: i64) -> bool {
    state.get(key).is_some_and(|it| it.created == created)
}

fn entry_of(pair: KeyValue) -> (Bytes, Version) {
    let version = Version {
        created: pair.create_revision,
        modified: pair.mod_revision,
        number: pair.version,
    };
    (pair.key, version)
}
