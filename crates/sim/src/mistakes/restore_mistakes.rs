//! What operators do with `--kvorum-restore`.

use kvorum_member::restore::RestoreTerms;

use super::Site;
use super::host::HostIndex;
use super::restoring::{RestoreSetting, Snapshot};

const CARRIED_OUT: &str = "a new restore must be carried out";
/// Longer than a restore waits for a silent member that its settings leave out.
const SILENCE_TICKS: u64 = 80;

impl Site {
    /// Sets the flag and restarts one host after the other. One may have another snapshot for a while.
    pub(super) fn restore_by_setting(&mut self) {
        let Some([right, wrong]) = self.take_snapshots() else {
            return;
        };
        let (hosts, setting) = (self.shuffled_hosts(), self.new_restore(right));
        let misled = RestoreSetting {
            snapshot: wrong,
            ..setting.clone()
        };
        match self.random.below(3) {
            0 => self.set_restore(&hosts, &setting),
            1 => {
                let at = self.random.below(hosts.len() as u64) as usize;
                self.set_restore(&hosts[..at], &setting);
                self.set_restore(&hosts[at..=at], &misled);
                self.set_restore(&hosts[at + 1..], &setting);
                self.run_for_random(15, 25);
                self.set_restore(&hosts[at..=at], &setting);
            }
            _ => {
                // A job overwrites the file on a host that has checked it already.
                self.set_restore(&hosts[..1], &setting);
                self.run_for_random(15, 25);
                self.hosts[hosts[0]].restore = Some(misled);
                self.set_restore(&hosts[1..], &setting);
                self.run_for_random(20, 40);
                self.set_restore(&hosts[..1], &setting);
            }
        }
        self.expect_restore(&setting);
        self.restart_all_and_lose_disks();
    }

    /// Edits a setting that has been used, either by the way or to restore again.
    pub(super) fn restore_and_edit_setting(&mut self) {
        let Some([first, second]) = self.take_snapshots() else {
            return;
        };
        let (hosts, mut setting) = (self.shuffled_hosts(), self.new_restore(first));
        self.set_restore(&hosts, &setting);
        self.expect_restore(&setting);
        let (used, serial) = (setting.request, self.next_serial());
        if !setting.terms.deadline.is_empty() && self.random.chance(1, 2) {
            self.count("restore deadlines removed");
            setting.terms.deadline.clear();
        }
        match self.random.below(6) {
            0 | 4 => {
                self.count("restore sources renamed");
                setting.path = format!("/archive/{serial}");
            }
            1 => {
                self.count("restore sources overwritten");
                setting.snapshot = second;
            }
            2 => {
                self.count("restores asked for by a new deadline");
                (setting.request, setting.terms.deadline) = (serial, serial.to_string());
            }
            3 => {
                self.count("restores asked for by another source");
                (setting.request, setting.snapshot) = (serial, second);
                setting.path = format!("/backups/{serial}");
            }
            _ => {}
        }
        if setting.request != used {
            self.set_restore(&hosts, &setting);
            return self.expect_restore(&setting);
        }
        // The disks may be lost before any member has seen the edit.
        if self.random.chance(2, 3) {
            self.set_restore(&hosts, &setting);
            self.run_until_whole("a used restore setting must not stop the cluster");
        }
        for index in hosts {
            self.hosts[index].restore = Some(setting.clone());
        }
        self.restart_all_and_lose_disks();
        self.run_for_random(20, 40);
    }

    /// Restores with an outdated `--initial-cluster`, and then corrects it.
    pub(super) fn restore_with_wrong_lists(&mut self) {
        let Some([snapshot]) = self.take_snapshots() else {
            return;
        };
        let (hosts, setting) = (self.shuffled_hosts(), self.new_restore(snapshot));
        let (kind, split) = (self.random.below(4), self.random.between(1, 2) as usize);
        for (at, &index) in hosts.iter().enumerate() {
            let kind = if kind == 3 {
                self.random.below(4)
            } else {
                kind
            };
            let (name, founders) = match kind {
                0 => ("founder lists missing", vec![index]),
                1 if at < split => ("founder lists partial", hosts[..split].to_vec()),
                1 => ("founder lists partial", hosts[split..].to_vec()),
                // It names a host that is gone, in the place of its successor.
                2 if at > 0 => (
                    "founder lists stale",
                    [&hosts[1..], &[self.spare()]].concat(),
                ),
                _ => ("founder lists complete", hosts.clone()),
            };
            self.count(name);
            self.hosts[index].settings.founders = founders;
            self.set_restore(&[index], &setting);
        }
        self.run_for_random(SILENCE_TICKS, SILENCE_TICKS + 20);
        // Hosts with `--kvorum-join` and no list found nothing, so the others may have agreed.
        let has_agreed = self.restores.contains_key(&setting.request);
        if has_agreed {
            self.count("restores despite wrong lists");
            self.run_for_random(30, 50);
        }
        hosts.iter().for_each(|index| self.kill(*index));
        self.correct_founder_lists();
        if !has_agreed {
            self.expect_restore(&setting);
        }
    }

    /// Restores while some hosts are down, and lets those return with the setting.
    pub(super) fn restore_without_some(&mut self) {
        let Some([snapshot]) = self.take_snapshots() else {
            return;
        };
        let (hosts, setting) = (self.shuffled_hosts(), self.new_restore(snapshot));
        let present = *self.random.pick(&[1, 1, 2, self.founders - 1]);
        let (present, absent) = hosts.split_at(present);
        absent.iter().for_each(|index| self.stop(*index));
        for &index in present {
            let settings = &mut self.hosts[index].settings;
            (settings.founders, settings.join) = (present.to_vec(), Vec::new());
            self.set_restore(&[index], &setting);
        }
        let serves = |site: &Self, index: HostIndex| {
            let process = site.hosts[index].process.as_ref();
            process.is_some_and(|it| it.has_published() && it.core.history().id().is_some())
        };
        if !self.run_until(|site| present.iter().all(|it| serves(site, *it))) {
            return self.violate(CARRIED_OUT, format!("without hosts {absent:?}"));
        }
        self.count("restores without some hosts");
        let (kind, stranger) = (self.random.below(4), self.stranger());
        for &index in absent {
            let settings = &mut self.hosts[index].settings;
            // An empty member must believe the only cluster that answers, and the right one is about to be down for long.
            settings.join.retain(|it| *it != stranger);
            match kind {
                0 => settings.founders = vec![index],
                1 => settings.founders = absent.to_vec(),
                2 => settings.join = present.to_vec(),
                _ => {}
            }
            self.set_restore(&[index], &setting);
        }
        self.run_for_random(SILENCE_TICKS, SILENCE_TICKS + 20);
        // Now nothing but their own directories tells the others that there is a cluster.
        present.iter().for_each(|index| self.stop(*index));
        self.run_for_random(25, 30);
        self.correct_founder_lists();
        for &index in present {
            self.hosts[index].is_enabled = true;
        }
    }

    /// Restores twice in quick succession, loses all disks, and goes back to an older snapshot.
    pub(super) fn restore_repeatedly(&mut self) {
        let Some([oldest, first]) = self.take_snapshots() else {
            return;
        };
        let (hosts, setting) = (self.shuffled_hosts(), self.new_restore(first));
        self.set_restore(&hosts, &setting);
        self.expect_restore(&setting);
        let Some([second]) = self.take_snapshots() else {
            return;
        };
        let setting = self.new_restore(second);
        self.set_restore(&hosts, &setting);
        self.expect_restore(&setting);
        let setting = self.new_restore(oldest);
        for index in hosts {
            self.wipe(index);
            self.hosts[index].restore = Some(setting.clone());
        }
        self.expect_restore(&setting);
        self.count("older snapshots restored on new disks");
    }

    fn restart_all_and_lose_disks(&mut self) {
        let hosts = self.shuffled_hosts();
        let lost = *self.random.pick(&[0, 1, self.founders]);
        hosts.iter().for_each(|index| self.kill(*index));
        hosts[..lost].iter().for_each(|index| self.wipe(*index));
    }

    fn correct_founder_lists(&mut self) {
        for host in &mut self.hosts[..self.founders] {
            host.settings.founders = (0..self.founders).collect();
        }
    }

    /// Snapshots of a whole cluster, oldest first.
    fn take_snapshots<const N: usize>(&mut self) -> Option<[Snapshot; N]> {
        let (index, mut snapshots) = (self.shuffled_hosts()[0], Vec::new());
        // A new cluster takes a while to accept its first write.
        for _ in 0..N + 3 {
            self.run_for_random(5, 15);
            // A member does not count while it writes a checkpoint.
            let end = self.ticks + 10;
            self.run_until(|site| site.is_whole() || site.ticks >= end);
            if !self.is_whole() {
                return None;
            }
            snapshots.extend(self.take_snapshot(index));
            if snapshots.len() == N {
                break;
            }
        }
        snapshots.try_into().ok()
    }

    /// A setting for a path that has never been used, with or without a deadline.
    fn new_restore(&mut self, snapshot: Snapshot) -> RestoreSetting {
        let (request, mut terms) = (self.next_serial(), RestoreTerms::default());
        if self.random.chance(2, 3) {
            terms.deadline = request.to_string();
        }
        RestoreSetting {
            request,
            path: format!("/backups/{request}"),
            terms,
            snapshot,
        }
    }

    /// Restarts one host after the other with the setting.
    fn set_restore(&mut self, hosts: &[HostIndex], setting: &RestoreSetting) {
        for &index in hosts {
            self.change_host(index, |site| {
                site.hosts[index].restore = Some(setting.clone());
            });
            self.run_for_random(0, 15);
        }
    }

    /// Waits until all hosts have carried out the restore, and lets clients write.
    fn expect_restore(&mut self, setting: &RestoreSetting) {
        let has_restored = |site: &Self| {
            let agreed = site.restores.get(&setting.request);
            agreed.is_some_and(|it| it.hosts.len() == site.founders)
        };
        if !self.run_until(has_restored) {
            self.violate(CARRIED_OUT, setting.path.clone());
        }
        self.run_until_whole("a restore must give a whole cluster");
        self.run_for_random(10, 20);
    }
}
