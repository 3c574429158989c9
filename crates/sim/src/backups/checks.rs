//! Compares what can be restored with what was written, and with what the members say.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_backup::{Catalog, Chain, ChainId, Marker, Object};

use super::{BackupSite, EntryId};

/// The time in which a member must notice that objects are gone.
const NOTICE_TIME: Duration = Duration::from_secs(30);
/// The bases of a chain within the period, before it, and those that a wrong clock has added.
const BASES_KEPT_MAX: usize = 8;
/// The bases that a member may upload at its start and for each fault, if none is due otherwise.
const BASES_PER_FAULT_MAX: u64 = 6;

impl BackupSite {
    /// The entries after which the state can be restored from these chains.
    pub(super) fn restorable_entries(&mut self, catalog: Catalog) -> BTreeSet<EntryId> {
        let (mut restorable, mut mixed) = (BTreeSet::new(), None);
        for (id, chain) in catalog {
            let folder = ChainId { branch: None, ..id };
            for span in chain.spans() {
                let bases = chain
                    .bases
                    .range(span.from..)
                    .take_while(|it| it.index <= span.to.index);
                restorable
                    .extend(bases.map(|it| self.contents[&folder.name(Object::Base(*it))][0]));
                let mut last = self.contents[&folder.name(Object::Base(span.from))][0];
                for log in chain.log_after(span.from) {
                    for &next in &self.contents[&folder.name(Object::Log(log))] {
                        if self.entries[next].index > self.entries[last].index {
                            mixed = mixed.or((self.entries[next].parent != last).then_some(id));
                            restorable.insert(next);
                            last = next;
                        }
                    }
                }
            }
        }
        if let Some(id) = mixed {
            self.violate("a chain must have one writer at a time", id.folder());
        }
        restorable
    }

    /// Whether the state after `later` has the entry `id`.
    fn is_contained(&self, id: EntryId, mut later: EntryId) -> bool {
        while later > id {
            later = self.entries[later].parent;
        }
        later == id
    }

    pub(super) fn check_cleanup(&mut self, before: &BTreeSet<EntryId>) {
        let after = self.restorable_entries(self.bucket.catalog());
        for &lost in before.difference(&after) {
            let entry = self.entries[lost];
            let details = format!(
                "entry {} of term {}, written at {:?}",
                entry.index, entry.term, entry.at
            );
            let is_write = entry.revision > self.entries[entry.parent].revision;
            let was_real = self
                .lost_ends
                .iter()
                .any(|end| self.is_contained(lost, *end));
            if self.policy.keep.is_zero() || self.now.since(entry.at) < self.policy.keep {
                self.violate("retention must keep every write within the period", details);
            } else if is_write && was_real && !after.iter().any(|it| self.is_contained(lost, *it)) {
                self.violate("retention must keep the only copy of a write", details);
            }
        }
        if after.len() < before.len() {
            self.count("cleanups that deleted states");
        }
    }

    pub(super) fn check_ages(&mut self) {
        let is_unsure = self
            .last_loss
            .is_some_and(|at| self.is_bucket_down || self.now.since(at) <= NOTICE_TIME);
        for index in 0..self.hosts.len() {
            let host = &self.hosts[index];
            let Some(process) = host
                .process
                .as_ref()
                .filter(|_| !is_unsure && self.local_disk.is_none())
            else {
                continue;
            };
            let (status, log, started) =
                (process.shipper.status(self.now), host.log, process.started);
            let mut own = match self.now < self.damage_deadline {
                true => self.bucket.catalog(),
                false => self.bucket.intact_catalog(),
            };
            own.retain(|id, _| id.member == host.member);
            let restorable = self.restorable_entries(own);
            let log = &self.logs[log];
            let is_on_log = |id: &&EntryId| log.get(self.entries[**id].index as usize) == Some(*id);
            let reach = restorable
                .iter()
                .rfind(is_on_log)
                .map(|id| self.entries[*id].index as usize);
            let missing = log
                .get(reach.map_or(0, |it| it + 1))
                .map(|id| self.entries[*id].at);
            // Without a base, the age counts from when the backup was turned on.
            let missing = missing.map(|at| if reach.is_none() { at.max(started) } else { at });
            // The bookmark knows nothing of what has happened to the bucket since.
            let has_looked = self.now.since(started) > Duration::from_secs(2);
            if has_looked && missing.is_some_and(|at| self.now.since(at) > status.age) {
                let details =
                    format!("host {index} lacks an entry of {missing:?}, and says {status:?}");
                self.violate("a backup must not be older than its reported age", details);
            }
        }
    }

    /// Nothing has been stored for longer than the period, so a chain needs only its last base.
    pub(super) fn check_space_is_freed(&mut self) {
        if self.policy.keep.is_zero()
            || self.may_have_forks
            || self.listing_delay >= Duration::from_secs(5)
        {
            return;
        }
        let runs = |id: &ChainId| self.hosts.iter().any(|it| it.member == id.member);
        // A run that two others have continued may have a branch that needs an older base.
        let has_one_path = |chain: &Chain| {
            let mut parents = BTreeSet::new();
            let is_second =
                |it: &Marker| matches!(it, Marker::Claim(run) if !parents.insert(run.parent));
            !chain.markers.iter().any(is_second)
        };
        let mut folders = self.bucket.folders.iter().filter(|it| has_one_path(it.1));
        if let Some((id, _)) = folders.find(|(id, chain)| runs(id) && chain.bases.len() > 1) {
            self.violate("old bases must expire on a full disk", id.folder());
        }
    }

    pub(super) fn check_end(&mut self, faults: u64) {
        for index in 0..self.hosts.len() {
            let host = &self.hosts[index];
            let status = host
                .process
                .as_ref()
                .expect("all run")
                .shipper
                .status(self.now);
            let own = self
                .bucket
                .folders
                .iter()
                .filter(|(id, _)| id.member == host.member);
            let bases = own
                .filter_map(|(_, chain)| Some((chain.logs.last()?.last.index, chain.bases.len())));
            let bases = bases
                .filter(|it| it.0.0 + 10 > host.applied && it.0.0 <= host.applied)
                .map(|it| it.1)
                .min();
            let is_prompt = self.listing_delay < Duration::from_secs(5);
            if is_prompt && status.age > Duration::from_secs(5) {
                self.violate(
                    "a backup must heal",
                    format!("host {index} says {status:?}"),
                );
            } else if is_prompt && bases > Some(BASES_KEPT_MAX) {
                self.violate(
                    "old bases must expire",
                    format!("host {index} has {bases:?}"),
                );
            }
        }
        let bases = self.counts["bases"];
        if self.policy.keep.is_zero() && bases > 3 * (faults + 1) * BASES_PER_FAULT_MAX {
            self.violate(
                "a member must not flood the bucket",
                format!("{bases} bases"),
            );
        }
        let mut folders = self.bucket.folders.iter();
        if let Some((id, _)) = folders.find(|(_, chain)| chain.is_kept() && !self.may_have_forks) {
            self.violate("only a second history may be kept for good", id.folder());
        }
    }
}
