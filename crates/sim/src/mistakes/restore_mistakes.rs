//! What operators do with `--kvorum-restore`.

use kvorum_member::restore::RestoreTerms;

use super::Site;
use super::host::HostIndex;
use super::restoring::{RestoreSetting, Snapshot};

impl Site {
    /// Sets the flag and restarts one host after the other. One may get another snapshot at first.
    pub(super) fn restore_by_setting(&mut self) {
        let Some([right, wrong]) = self.take_snapshots() else {
            return;
        };
        let (hosts, setting) = (self.shuffled_hosts(), self.new_restore(right));
        let misled = *self.random.pick(&hosts);
        let misled = self.random.chance(1, 2).then_some(misled);
        for &index in &hosts {
            let mut setting = setting.clone();
            if misled == Some(index) {
                setting.snapshot = wrong.clone();
            }
            self.set_restore(&[index], &setting);
        }
        if let Some(index) = misled {
            self.run_for_random(15, 25);
            self.set_restore(&[index], &setting);
        }
        self.expect_restore(&setting);
        let lost = *self.random.pick(&[0, 1, self.founders]);
        hosts.iter().for_each(|index| self.kill(*index));
        hosts[..lost].iter().for_each(|index| self.wipe(*index));
    }

    /// Snapshots of a whole cluster, oldest first.
    fn take_snapshots<const N: usize>(&mut self) -> Option<[Snapshot; N]> {
        let (index, mut snapshots) = (self.shuffled_hosts()[0], Vec::new());
        while snapshots.len() < N && self.is_whole() {
            self.run_for_random(5, 15);
            snapshots.push(self.take_snapshot(index)?);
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
            self.violate("a new restore must be carried out", setting.path.clone());
        }
        self.run_until_whole("a restore must give a whole cluster");
        self.run_for_random(10, 20);
    }
}
