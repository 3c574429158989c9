//! Restores and recoveries, and the history that an export chooses after them.

use std::collections::BTreeSet;

use kvorum_backup::{ChainId, Target, select_chains};
use kvorum_member::history::HistoryId;
use kvorum_proto::ids::{ClusterId, LogIndex};

use super::faults::DAY_MILLIS;
use super::host::Host;
use super::{BackupSite, LoggedEntry};

impl BackupSite {
    /// The cluster is restored or recovered. If that is done by hand, it leaves no note.
    pub(super) fn replace_history(&mut self) {
        loop {
            (0..self.hosts.len()).for_each(|host| self.kill(host));
            let (count, has_note) = (self.hosts.len(), self.random.chance(2, 3));
            self.lost_ends.extend(self.logs[self.real].last());
            // A late listing hides the end of a chain, and a history that has lost its base links no others.
            self.may_ask |= !has_note || !self.listing_delay.is_zero() || self.last_loss.is_some();
            self.real = self.start_history(has_note);
            self.hosts.drain(..count);
            self.run_for(5, 30);
            self.check_selection();
            if self.random.chance(1, 2) {
                break;
            }
        }
        self.hosts.iter_mut().for_each(|it| it.clock_millis = 0);
    }

    /// A restore is undone, or was only a rehearsal beside the cluster.
    pub(super) fn abandon_history(&mut self) {
        // A chain that goes on voids the record anyway, so the hard case is a cluster that has uploaded everything.
        if self.random.chance(2, 3) {
            self.is_idle = true;
            self.run_for(5, 10);
        }
        let count = self.hosts.len();
        let stopped = 0..*self.random.pick(&[0, count]);
        stopped.clone().for_each(|host| self.kill(host));
        let log = self.start_history(true);
        self.run_for(5, 60);
        (count..self.hosts.len()).for_each(|host| self.kill(host));
        self.hosts.truncate(count);
        self.lost_ends.extend(self.logs[log].last());
        self.may_ask = true;
        stopped.for_each(|host| self.start(host));
        // However idle the cluster is, it must take its place back. Its chains may have to heal from an earlier fault first.
        let seconds = 60 + 3 * self.listing_delay.as_secs();
        self.run_for(seconds, seconds);
        self.check_selection();
    }

    /// Adds hosts that continue the real cluster's state in a new history, and returns its log. Neither their clocks nor
    /// their revisions show the order.
    fn start_history(&mut self, has_note: bool) -> usize {
        let (log, mut entries) = (self.logs.len(), self.logs[self.real].clone());
        let parent = *entries.last().expect("a log begins with its founding");
        // A restore starts the log anew, while a recovery continues it.
        if self.random.chance(1, 2) {
            entries = vec![self.entries.len()];
            self.entries.push(LoggedEntry {
                parent,
                index: 0,
                at: self.now,
                ..self.entries[parent]
            });
        }
        self.logs.push(entries);
        self.histories.push(log as u64);
        let bump = *self.random.pick(&[0, 1_000_000_000]);
        self.append(log, (1, bump));
        self.may_have_forks = true;
        let mut former = ChainId {
            cluster: ClusterId(1),
            ..ChainId::default()
        };
        former.name_history(HistoryId::from_random(self.histories[self.real]));
        for index in 0..self.hosts.len() {
            self.hosts.push(Host {
                log,
                applied: self.logs[log].len() as u64 - 1,
                predecessors: Vec::from_iter(has_note.then_some((former, LogIndex(u64::MAX)))),
                clock_millis: *self.random.pick(&[0, 0, DAY_MILLIS, -DAY_MILLIS]),
                ..Host::new(self.hosts[index].member.0)
            });
            self.start(self.hosts.len() - 1);
        }
        if has_note {
            self.followed.insert(self.histories[self.real]);
        }
        log
    }

    /// The real cluster must have had the time to look at its backup since the last fault.
    pub(super) fn check_selection(&mut self) {
        let (mut catalog, real) = (self.bucket.catalog(), self.histories[self.real]);
        catalog.retain(|_, chain| !chain.bases.is_empty());
        let history_of = |id: &ChainId| {
            self.chain_histories[&ChainId {
                branch: None,
                ..*id
            }]
        };
        let all = BTreeSet::from_iter(catalog.keys().map(history_of));
        let selected = select_chains(&mut catalog, "", Target::Latest, &self.bucket);
        let chosen = BTreeSet::from_iter(catalog.keys().map(history_of));
        let details = format!("{selected:?}: {chosen:?} of {all:?}, and {real} is real");
        match selected {
            Err(_) if self.may_ask => self.count("exports that asked"),
            Err(_) => self.violate("an export must follow the records", details),
            Ok(_) if chosen != [real].into() => {
                self.violate("an export must choose the real history", details);
            }
            Ok(_) if !(&all - &chosen).is_subset(&self.followed) => {
                self.violate("an export must ask unless there is a record", details);
            }
            Ok(_) if all.len() > 1 => self.count("exports that followed a record"),
            Ok(_) => {}
        }
    }
}
