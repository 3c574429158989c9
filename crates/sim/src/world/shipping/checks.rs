//! Compares the bucket, and what members say about it, with the published history.

use std::time::Duration;

use bytes::Bytes;
use kvorum_backup::{
    Catalog, ChainId, Object, ObjectName, Position, RestoreError, Restored, Span, Target, WallTime,
    find_fork, format, restore,
};
use kvorum_mvcc::HistoryPageLimits;
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_storage::checkpoint::CheckpointDir;

use super::on_both_clocks;
use crate::disk::Disk;
use crate::world::node::NodeIndex;
use crate::world::{Simulation, wire};

const RESTORE_INTERVAL: Duration = Duration::from_secs(3);
/// The age of a backup once faults have long ended.
const FINAL_AGE_MAX: Duration = Duration::from_secs(5);

impl Simulation {
    pub(super) fn check_shipped_object(&mut self, name: &ObjectName, content: &Bytes) {
        let history = self.history.recovered_at;
        if *self.backups.histories.entry(name.chain).or_insert(history) != history {
            return self.report_violation(
                "a backup chain must have one history",
                format!("{name} follows a recovery"),
            );
        }
        if matches!(name.object, Object::Base(_)) {
            return self.count_event("backup bases");
        }
        let is_agreed = |record: &format::Record| {
            let entry = &record.applied.entry;
            self.agreed.entries().get(entry.index() as usize - 1) == Some(entry)
        };
        if !format::decode_log(name, content).is_ok_and(|log| log.records.iter().all(is_agreed)) {
            self.report_violation(
                "a backup must have exactly the committed entries",
                name.to_string(),
            );
        }
    }

    pub(super) fn check_backup_status(&mut self, node_index: NodeIndex) {
        let status = self.backups.members[&node_index].shipper.status(self.now);
        let chains = self.backups.bucket.ever_stored.iter();
        let own = chains.filter(|(id, _)| id.member == self.nodes[node_index].id);
        let stored = own
            .filter_map(|(_, chain)| Some(chain.tip()?.end().revision))
            .max();
        // Without a base, the age counts from when the backup was turned on.
        let is_covered = |at| status.restorable.is_some() && self.now.since(at) > status.age;
        let mut published = self.history.published.iter();
        let acknowledged = published.rfind(|(_, (at, _))| is_covered(*at));
        let details =
            || format!("member {node_index} has stored revision {stored:?}, and says {status:?}");
        if status.restorable.map(|it| it.revision) > stored {
            self.report_violation("a shipped revision must be restorable", details());
        } else if acknowledged.map(|(revision, _)| *revision) > stored {
            self.report_violation(
                "a backup must have all writes older than its age",
                details(),
            );
        }
    }

    pub(super) fn check_kept_chain(&mut self, id: ChainId) {
        if self.history.recovered_at.is_none() {
            self.report_violation("only a second history may be kept for good", id.folder());
        }
    }

    /// Judges a deletion from the chain `id`, or of all of it up to its `end`. A member that returns during
    /// that loses its chain.
    pub(super) fn check_retention(
        &mut self,
        caller: MemberId,
        (id, end): (ChainId, Option<LogIndex>),
        before: &Catalog,
    ) {
        let (now, keep) = (on_both_clocks(self.now).wall, self.backups.policy.keep);
        let is_in_period = |time| keep.is_zero() || now.since(time) < keep;
        let covers = |spans: &[Span], at: &Position| {
            spans
                .iter()
                .any(|it| (it.from.index..=it.to.index).contains(&at.index))
        };
        let [before, after] = [before, &self.backups.bucket.catalog()]
            .map(|it| it.get(&id).cloned().unwrap_or_default());
        let (old, new) = (before.spans(), after.spans());
        if let Some(lost) = before
            .positions()
            .filter(|at| end.is_none_or(|end| at.index < end))
            .find(|at| is_in_period(at.time) && covers(&old, at) && !covers(&new, at))
        {
            self.report_violation(
                "retention must keep the whole period",
                format!("chain {id} lost {lost} at {now}"),
            );
        }
        if end.is_none() {
            return self.count_event("backup chains trimmed");
        }
        self.count_event("backup chains deleted");
        let mut chains = self
            .backups
            .histories
            .keys()
            .filter(|it| it.member == caller);
        if chains.all(|it| is_in_period(it.started)) {
            let details = format!("member {caller} deleted chain {id} at {now}");
            self.report_violation("a new member must not delete older backups", details);
        }
    }

    pub(super) fn restore_random_point_if_due(&mut self) {
        if self.is_recovering || self.now < self.backups.next_restore {
            return;
        }
        self.backups.next_restore = self.now + RESTORE_INTERVAL;
        let mut catalog = self.chains_of_current_history();
        let spans = catalog
            .iter()
            .flat_map(|(id, chain)| chain.spans().into_iter().map(|span| (*id, span)));
        let spans: Vec<_> = spans.collect();
        if spans.is_empty() {
            return;
        }
        let random = &mut self.backups.random;
        let (id, Span { from, to }) = *random.pick(&spans);
        let target = if random.chance(1, 2) {
            Target::Revision(
                random.between(from.revision as u64, to.revision.max(from.revision) as u64) as i64,
            )
        } else {
            Target::Time(WallTime(
                random.between(from.time.0, to.time.max(from.time).0),
            ))
        };
        // Another chain may show that this one was behind at that time, and then an error is right.
        if matches!(target, Target::Time(_)) || random.chance(1, 2) {
            catalog.retain(|other, _| *other == id);
        }
        self.count_event("backup points restored");
        if let Err(details) = self.restore_and_compare(&catalog, target) {
            self.report_violation(
                "every listed point of a backup must restore",
                format!("{target:?} of {id}: {details}"),
            );
        }
    }

    /// Each member's own chains must give its whole state, including users and leases.
    pub(in crate::world) fn check_final_backups(&mut self) {
        for node_index in self.current_members() {
            let node = &self.nodes[node_index];
            let (Some(member), Some(process)) =
                (self.backups.members.get(&node_index), &node.process)
            else {
                continue;
            };
            let mut catalog = self.chains_of_current_history();
            catalog.retain(|id, _| id.member == node.id);
            let age = member.shipper.status(self.now).age;
            let state = process.core.applied_state();
            let details = match self.restore_and_compare(&catalog, Target::Latest) {
                Err(details) => details,
                Ok(_) if age > FINAL_AGE_MAX => format!("its age is {age:?}"),
                Ok(it)
                    if it.position.index == state.applied_index()
                        && it.state.digest() != state.digest() =>
                {
                    "the restored state differs".to_owned()
                }
                Ok(_) => continue,
            };
            self.report_violation(
                "backups must catch up when faults end",
                format!("member {node_index}: {details}"),
            );
        }
    }

    fn chains_of_current_history(&self) -> Catalog {
        let mut catalog = self.backups.bucket.catalog();
        let history_of = |id: ChainId| self.backups.histories.get(&ChainId { branch: None, ..id });
        catalog.retain(|id, _| history_of(*id) == Some(&self.history.recovered_at));
        catalog
    }

    fn written_at(&self, revision: i64) -> Option<WallTime> {
        let (at, _) = self.history.published.get(&revision)?;
        Some(on_both_clocks(*at).wall)
    }

    fn restore_and_compare(&self, catalog: &Catalog, target: Target) -> Result<Restored, String> {
        let bucket = &self.backups.bucket;
        // A chain that began before its member knew the ID has no record of its history, so an export may ask.
        let is_named = |it: &ChainId| {
            !it.is_in_history_of(&ChainId {
                cluster: it.cluster,
                ..ChainId::default()
            })
        };
        // A late listing makes a restart branch off. If neither log has the other's end, one could be from a copy.
        let has_end_of = |one: &ChainId, other: &ChainId| {
            let end = catalog[other].logs.last().map(|log| log.last.index);
            let mut logs = catalog[one].logs.iter();
            end.is_some_and(|end| logs.any(|log| (log.first..=log.last.index).contains(&end)))
        };
        let is_provably_one = |[one, other]: &[ChainId; 2]| {
            let are_branches = one.folder() == other.folder();
            is_named(one)
                && is_named(other)
                && (!are_branches || has_end_of(one, other) || has_end_of(other, one))
        };
        if let Some(chains) = find_fork(catalog, bucket).filter(is_provably_one) {
            return Err(format!("{chains:?} are taken for different histories"));
        }
        let scratch = CheckpointDir::new(Disk::new(self.backups.random.clone()), "/".into());
        let now = on_both_clocks(self.now).wall;
        let restored = match restore(catalog, (target, now), bucket, &scratch) {
            Err(RestoreError::DoubtfulTime(refusal)) => {
                let (Target::Time(time), Some(earlier)) = (target, refusal.earlier) else {
                    return Err(format!("{refusal:?}, although the clocks are right"));
                };
                if self.written_at(earlier) > Some(time) {
                    return Err(format!("{refusal:?} offers a revision from after the time"));
                }
                return self.restore_and_compare(catalog, Target::Revision(earlier));
            }
            restored => restored.map_err(|error| error.to_string())?,
        };
        let (keys, published) = (restored.state.read_view().keys, &self.history.published);
        let revision = keys.current_revision();
        let is_at_target = match target {
            Target::Latest => true,
            Target::Revision(wanted) => revision == wanted,
            Target::Time(time) => self.written_at(revision) <= Some(time),
        };
        if !is_at_target || !restored.failures.is_empty() {
            return Err(format!(
                "got revision {revision} after {:?}",
                restored.failures
            ));
        }
        let first = keys.compact_revision().max(1) + 1;
        let everything = HistoryPageLimits {
            revisions_max: usize::MAX,
            bytes_max: usize::MAX,
            revision_events_max: usize::MAX,
        };
        let page = keys
            .history_page(first, everything)
            .map_err(|error| error.to_string())?;
        let expected = published
            .range(first..revision + 1)
            .map(|(_, (_, changes))| changes.clone());
        if !page.batches.iter().map(wire::changes_in_batch).eq(expected) {
            return Err(format!(
                "revisions {first} to {revision} differ from the published ones"
            ));
        }
        Ok(restored)
    }
}
