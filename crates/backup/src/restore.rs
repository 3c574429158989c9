//! Rebuilds a state from a base and the log after it, and verifies the result of every entry.

use std::error::Error;
use std::io::Read as _;

use bytes::Bytes;
use kvorum_go::format_error_chain;
use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::checkpoint::stream::SnapshotStreamDecoder;
use kvorum_member::checkpoint::{OfflineState, StateJobExecutor};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::Vfs;

use crate::catalog::{Catalog, describe_mismatch};
use crate::format::{Record, decode_log, read_header};
use crate::name::{ChainId, Object, ObjectName, Position, WallTime};
use crate::plan::{Route, Stop, Target, Unreachable, plan};
use crate::source::{ObjectSource, read_records};
use crate::time_doubts::{DoubtfulTime, ReplayToTime};

const READ_BYTES: usize = 256 << 10;
/// Entries that are applied before their results are verified.
const BATCH_ENTRIES: usize = 512;

/// No client waits for the replies of a replay.
const NO_MEMBER: LocalIdentity = LocalIdentity {
    member: MemberId(0),
    first_request: RequestId(u64::MAX),
};

type Cause = Box<dyn Error>;

/// A state from a backup.
#[derive(Debug)]
pub struct Restored {
    /// The state. Its values are in the scratch directory.
    pub state: Apply,
    /// The chain that it came from.
    pub chain: ChainId,
    /// The base that the replay started from.
    pub base: Position,
    /// The last entry applied.
    pub position: Position,
    /// A message for each unusable object that another base or chain made up for, and for a state after a mismatch.
    pub failures: Vec<String>,
}

/// Why a target cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The listed objects do not lead to the target.
    #[error(transparent)]
    Unreachable(#[from] Unreachable),
    /// The target is a time, and the stamps do not prove which state that is.
    #[error(transparent)]
    DoubtfulTime(#[from] DoubtfulTime),
    /// Every route has an unusable object. There is a message for each.
    #[error("{}", .0.join("\n"))]
    Objects(Vec<String>),
}

impl RestoreError {
    /// Whether it offers a revision in place of the target.
    pub fn names_a_revision(&self) -> bool {
        use Unreachable::{Gap, Stranded};
        matches!(
            self,
            Self::DoubtfulTime(_) | Self::Unreachable(Gap { .. } | Stranded { .. })
        )
    }
}

/// Restores `target` into the empty directory `scratch`. The chains must share a history; see
/// [`find_fork`](crate::find_fork). Stamps after `now` count as wrong.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore<V: Vfs>(
    catalog: &Catalog,
    (target, now): (Target, WallTime),
    source: &impl ObjectSource,
    scratch: &CheckpointDir<V>,
) -> Result<Restored, RestoreError> {
    restore_observed(catalog, (target, now), source, scratch, None)
}

/// Refuses a doubtful time as a restore would, but reads only the few log objects around it.
///
/// # Errors
/// The refusal. Other obstacles are left for the restore to find.
pub fn check_time(
    catalog: &Catalog,
    (target, now): (Target, WallTime),
    source: &impl ObjectSource,
) -> Result<(), DoubtfulTime> {
    let (Target::Time(time), Ok((routes, stop))) = (target, rank_routes(catalog, target)) else {
        return Ok(());
    };
    let route @ Route { chain, base, .. } = routes[0];
    let logs = needed_logs(catalog, route, stop);
    let mut end = base;
    if let Some((last, others)) = logs.split_last() {
        let Some(records) = read_records(source, *last) else {
            return Ok(());
        };
        let before = others.last().map_or(base, |it| it.object.end());
        let positions = records.iter().map(Record::position);
        let new = positions.filter(|at| at.index > before.index);
        end = (new.take_while(|at| !stop.excludes(*at)).last()).unwrap_or(before);
    }
    let replay = ReplayToTime {
        time,
        chain,
        base,
        end,
    };
    replay.vouch(catalog, source, now)
}

/// There is at least one route. Those of a member that has differed from the voters come last.
fn rank_routes(catalog: &Catalog, target: Target) -> Result<(Vec<Route>, Stop), Unreachable> {
    let (mut routes, stop) = plan(catalog, target)?;
    routes.sort_by_key(|it| describe_mismatch(catalog, it.chain, it.end.revision).is_some());
    Ok((routes, stop))
}

/// Sees every state of a replay that a later compaction would change.
pub trait ReplayObserver {
    /// A replay begins with this base. If another has begun before, that one has failed.
    fn begin(&mut self, base: &Apply);

    /// `records` were applied and verified. No compaction has yet touched the revisions that they created.
    ///
    /// # Errors
    /// The state cannot be read, which ends this replay.
    fn applied(&mut self, state: &Apply, records: &[Record]) -> Result<(), Box<dyn Error>>;
}

/// Like [`restore`], but shows the states on the way to an `observer`.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore_observed<V: Vfs>(
    catalog: &Catalog,
    (target, now): (Target, WallTime),
    source: &impl ObjectSource,
    scratch: &CheckpointDir<V>,
    mut observer: Option<&mut (dyn ReplayObserver + '_)>,
) -> Result<Restored, RestoreError> {
    let (routes, stop) = rank_routes(catalog, target)?;
    // A replay can take many minutes.
    check_time(catalog, (target, now), source)?;
    let (mut unusable, mut failures) = (Vec::new(), Vec::new());
    for route @ Route { chain, base, .. } in routes {
        let logs = needed_logs(catalog, route, stop);
        if logs.iter().any(|name| unusable.contains(name)) {
            continue;
        }
        let name = chain.name(Object::Base(base));
        let mut replay = match load_base(name, source, scratch) {
            Ok(state) => Replay {
                state: OfflineState::new(state, scratch.clone()),
                position: base,
                sum: None,
                stop,
            },
            Err(cause) => {
                failures.push(describe_failure(name, &*cause));
                continue;
            }
        };
        if let Some(observer) = &mut observer {
            observer.begin(replay.state.state());
        }
        let replayed = logs
            .iter()
            .zip(source.read_logs(&logs))
            .try_for_each(|(name, content)| {
                let content = content.map_err(Cause::from);
                content
                    .and_then(|it| replay.apply_object(name, &it, observer.as_deref_mut()))
                    .map_err(|cause| (name, cause))
            });
        let position = replay.position;
        let Err((name, cause)) = replayed else {
            // A damaged object may have led to another route than the one that was checked.
            if let Target::Time(time) = target {
                let replay = ReplayToTime {
                    time,
                    chain,
                    base,
                    end: position,
                };
                replay.vouch(catalog, source, now)?;
            }
            let state = replay.state.into_state();
            failures.extend(describe_mismatch(catalog, chain, position.revision));
            return Ok(Restored {
                state,
                chain,
                base,
                position,
                failures,
            });
        };
        let failure = describe_failure(*name, &*cause);
        failures.push(format!("{failure}; the last state before it is {position}"));
        unusable.push(*name);
    }
    Err(RestoreError::Objects(failures))
}

fn describe_failure(name: ObjectName, cause: &dyn Error) -> String {
    format!("cannot restore from {name}: {}", format_error_chain(cause))
}

fn needed_logs(catalog: &Catalog, route: Route, stop: Stop) -> Vec<ObjectName> {
    let mut position = route.base;
    let logs = catalog[&route.chain].log_after(route.base);
    logs.take_while(|log| !stop.is_reached(std::mem::replace(&mut position, log.last)))
        .map(|log| route.chain.name(Object::Log(log)))
        .collect()
}

fn load_base<V: Vfs>(
    name: ObjectName,
    source: &impl ObjectSource,
    scratch: &CheckpointDir<V>,
) -> Result<Apply, Cause> {
    // An earlier route may have failed halfway.
    scratch.remove_leftover_files(&[])?;
    let mut content = source.open_base(name)?;
    read_header(&name, &mut content)?;
    let executor = StateJobExecutor::new(scratch.clone());
    let mut decoder = SnapshotStreamDecoder::begin(&executor, name.object.end().index)?
        .ok_or("the scratch directory is not empty")?;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match content.read(&mut buffer)? {
            0 => break,
            count => decoder.push_bytes(&buffer[..count])?,
        }
    }
    let mut state = decoder.finish(NO_MEMBER)?;
    state.record_applied_entries();
    Ok(state)
}

struct Replay<V> {
    state: OfflineState<V>,
    /// The last verified entry.
    position: Position,
    /// The sum of that entry, unless it is in the base.
    sum: Option<u32>,
    stop: Stop,
}

impl<V: Vfs> Replay<V> {
    fn apply_object(
        &mut self,
        name: &ObjectName,
        content: &Bytes,
        mut observer: Option<&mut (dyn ReplayObserver + '_)>,
    ) -> Result<(), Cause> {
        let log = decode_log(name, content)?;
        let repeated = log
            .records
            .partition_point(|it| it.position().index <= self.position.index);
        let (old, new) = log.records.split_at(repeated);
        if old
            .last()
            .zip(self.sum)
            .is_some_and(|(record, sum)| record.sum() != sum)
        {
            let index = self.position.index;
            return Err(
                format!("its log entry {index} differs from that of the previous object").into(),
            );
        }
        let mut previous = self.position;
        let wanted = new.iter().map(Record::position).take_while(|&next| {
            !self.stop.is_reached(std::mem::replace(&mut previous, next))
                && !self.stop.excludes(next)
        });
        for batch in new[..wanted.count()].chunks(BATCH_ENTRIES) {
            let Some(observer) = &mut observer else {
                self.apply_and_verify(batch, log.has_current_digests)?;
                continue;
            };
            // A compaction creates no revision, so it can only be the first entry of such a part.
            for part in batch.chunk_by(|one, next| one.applied.revision < next.applied.revision) {
                self.apply_and_verify(part, log.has_current_digests)?;
                observer.applied(self.state.state(), part)?;
            }
        }
        Ok(())
    }

    fn apply_and_verify(
        &mut self,
        records: &[Record],
        compares_digests: bool,
    ) -> Result<(), Cause> {
        let entries = records.iter().map(|record| record.applied.entry.clone());
        let results = self.state.apply_entries(&Vec::from_iter(entries))?;
        for (record, result) in records.iter().zip(results) {
            if result.revision != record.applied.revision
                || (compares_digests && result.checksums != record.applied.checksums)
            {
                let index = result.entry.index();
                return Err(format!(
                    "log entry {index} has a different result than it had on the member"
                )
                .into());
            }
            self.position = record.position();
        }
        self.sum = records.last().map(Record::sum);
        Ok(())
    }
}
