//! What goes wrong, one thing at a time.

use std::time::Duration;

use kvorum_backup::Object;

use super::BackupSite;
use super::host::Host;
use crate::bucket::SimBucket;

pub(super) const DAY_MILLIS: i64 = 86_400_000;

type Fault = fn(&mut BackupSite);

const FAULTS: &[(&str, Fault)] = &[
    ("restarts", BackupSite::restart),
    ("members replaced", BackupSite::replace),
    ("members cut off", BackupSite::cut_off),
    ("clones", BackupSite::run_clone),
    ("starts from old disks", BackupSite::start_from_old_disks),
    ("wrong clocks", BackupSite::set_clock_wrong),
    ("outages", BackupSite::outage),
    ("folders unmounted", BackupSite::unmount),
    ("buckets emptied", BackupSite::empty_bucket),
    ("objects lost", BackupSite::lose_object),
    ("objects damaged", BackupSite::damage_object),
    ("folders filled", BackupSite::fill_folder),
    ("histories replaced", BackupSite::replace_history),
    ("histories abandoned", BackupSite::abandon_history),
];

impl BackupSite {
    pub(super) fn inject_fault(&mut self) {
        let (name, fault) = *self.random.pick(FAULTS);
        self.count(name);
        fault(self);
    }

    fn random_host(&mut self) -> usize {
        self.random.below(self.hosts.len() as u64) as usize
    }

    fn restart(&mut self) {
        let host = self.random_host();
        for _ in 0..self.random.between(1, 3) {
            self.kill(host);
            self.run_for(0, 20);
            self.start(host);
            self.run_for(0, 3);
        }
    }

    fn replace(&mut self) {
        let index = self.random_host();
        self.kill(index);
        self.hosts[index] = Host {
            log: self.real,
            applied: self.logs[self.real].len() as u64 - 1,
            ..Host::new(self.random.between(10, 1 << 32))
        };
        self.start(index);
    }

    fn cut_off(&mut self) {
        let host = self.random_host();
        self.hosts[host].is_cut_off = true;
        self.run_for(1, 90);
        self.hosts[host].is_cut_off = false;
    }

    /// Starts a cluster on copies of disks, and returns its log.
    fn start_copies(&mut self, copies: Vec<Host>) -> usize {
        let end = copies.iter().map(|it| it.applied).max().unwrap_or_default();
        let log = self.logs.len();
        self.logs
            .push(self.logs[copies[0].log][..=end as usize].to_vec());
        self.histories.push(self.histories[copies[0].log]);
        (self.may_have_forks, self.may_ask) = (true, true);
        for copy in copies {
            self.hosts.push(Host { log, ..copy });
            self.start(self.hosts.len() - 1);
        }
        log
    }

    fn run_clone(&mut self) {
        let original = self.random_host();
        let copy = self.hosts[original].copy();
        self.run_for(0, 2);
        self.start_copies(vec![copy]);
        self.run_for(2, 100);
        self.kill(self.hosts.len() - 1);
        self.hosts.pop();
    }

    fn start_from_old_disks(&mut self) {
        let mut copies: Vec<_> = self.hosts.iter().map(Host::copy).collect();
        copies.truncate(self.random_host() + 1);
        self.is_idle = false;
        self.run_for(20, 60);
        if self.random.chance(1, 2) {
            self.restart();
        }
        (0..self.hosts.len()).for_each(|host| self.kill(host));
        self.hosts.clear();
        // A listing that is late must have caught up.
        self.run_for(self.listing_delay.as_secs(), 100);
        self.lost_ends.extend(self.logs[self.real].last());
        self.real = self.start_copies(copies);
    }

    fn set_clock_wrong(&mut self) {
        let host = self.random_host();
        let offsets = [
            30 * DAY_MILLIS,
            30 * DAY_MILLIS,
            -30 * DAY_MILLIS,
            20_000,
            -20_000,
        ];
        self.hosts[host].clock_millis = *self.random.pick(&offsets);
        if self.random.chance(1, 4) {
            self.kill(host);
            self.start(host);
        }
        // A chain that starts now has a wrong time in its name.
        self.may_have_forks = true;
        self.run_for(1, 60);
        self.hosts[host].clock_millis = 0;
    }

    fn outage(&mut self) {
        self.is_bucket_down = true;
        self.run_for(1, 60);
        if self.random.chance(1, 2) {
            self.restart();
        }
        self.is_bucket_down = false;
        self.last_loss = self.last_loss.map(|_| self.now);
    }

    fn fill_folder(&mut self) {
        self.is_bucket_full = true;
        self.run_for(3, 15);
        for host in 0..self.hosts.len() {
            // Unless its log still has the entries that were refused, it starts a new chain.
            let replayed = *self.random.pick(&[0, u64::MAX]);
            self.kill(host);
            self.start_and_replay(host, replayed);
        }
        self.run_for(70, 70);
        self.check_space_is_freed();
        self.is_bucket_full = false;
        // The next fault may rely on a working backup.
        self.run_for(15, 15);
    }

    fn unmount(&mut self) {
        self.local_disk = Some(SimBucket::default());
        self.run_for(1, 40);
        (self.local_disk, self.last_loss) = (None, Some(self.now));
    }

    fn empty_bucket(&mut self) {
        (self.bucket, self.last_loss) = (SimBucket::default(), Some(self.now));
        self.lost_ends.clear();
    }

    /// Any object that the newest state of a chain needs keeps its name and its size, and loses its content.
    fn damage_object(&mut self) {
        let folders = self.bucket.folders.iter();
        let needed = folders.filter_map(|(id, chain)| {
            let base = *chain.bases.last()?;
            let logs = chain.log_after(base).map(Object::Log);
            Some(Vec::from_iter(
                [Object::Base(base)]
                    .into_iter()
                    .chain(logs)
                    .map(|it| id.name(it)),
            ))
        });
        let needed = Vec::from_iter(needed);
        if needed.is_empty() {
            return;
        }
        let names = self.random.pick(&needed);
        let name = *self
            .random
            .pick(&[names[0], *names.last().expect("it has a base")]);
        let other = *self.random.pick(names);
        self.bucket
            .damaged
            .insert(*self.random.pick(&[name, other]));
        // In a bucket, the uploads pay for the reads, so an idle member takes hours.
        self.is_idle &= !self.policy.is_metered;
        // The time that the manual states: a round of the rotation, a check before it, and a second look after it.
        let turns = names.len().div_ceil(self.policy.rotation_objects) as u32 + 2;
        let notice =
            self.policy.check_interval * turns + self.listing_delay + Duration::from_secs(5);
        self.damage_deadline = self.now + notice;
        self.spoils_replies = true;
        self.run_for(0, self.policy.check_interval.as_secs());
        self.spoils_replies = false;
        let seconds = self.damage_deadline.since(self.now).as_secs() + 5;
        self.run_for(seconds, seconds);
    }

    fn lose_object(&mut self) {
        let folders = self.bucket.folders.iter();
        let names = folders.flat_map(|(id, chain)| {
            let logs = chain.logs.iter().rev().take(10).copied().map(Object::Log);
            let objects = logs.chain(chain.bases.last().copied().map(Object::Base));
            objects.map(|it| id.name(it))
        });
        let names: Vec<_> = names.collect();
        if !names.is_empty() {
            self.bucket.remove(*self.random.pick(&names));
            self.last_loss = Some(self.now);
        }
    }
}
