//! Hosts that have run once alone, and then get the settings of a cluster.

use std::collections::BTreeSet;

use super::Site;
use super::boot::WATCH_TICKS;
use super::host::{HostIndex, Settings};

impl Site {
    /// Builds a new cluster, on hosts of which some or all have a cluster of one on their disks.
    pub(super) fn reuse_hosts(&mut self) {
        let mut hosts = self.shuffled_hosts();
        self.stop(self.spare());
        for &index in &hosts {
            self.wipe(index);
            self.stop(index);
            let host = &mut self.hosts[index];
            (host.restore, host.settings.recovery_token) = (None, None);
            host.cut_off_until = 0;
            // Founders do not refuse beside a larger cluster, which they may be meant to replace host by host.
            host.settings.join.clear();
        }
        let used = *self.random.pick(&[1, 1, 2, self.founders, self.founders]);
        self.run_each_alone(&hosts[..used]);
        if self.random.chance(1, 2) {
            // It sees no peer, so it serves, and the others have to notice that.
            self.hosts[hosts[0]].is_enabled = true;
            self.watch_for_second_cluster(2 * WATCH_TICKS);
        }
        hosts = self.shuffled_hosts();
        let pause_max = *self.random.pick(&[0, 10, 2 * WATCH_TICKS]);
        for &index in &hosts {
            self.hosts[index].is_enabled = true;
            let pause = self.random.between(0, pause_max);
            self.watch_for_second_cluster(pause);
        }
        self.watch_for_second_cluster(3 * WATCH_TICKS);
        hosts.into_iter().for_each(|index| self.wipe(index));
    }

    /// Runs the hosts without `--initial-cluster`, as a package does that starts its service when it is installed.
    fn run_each_alone(&mut self, hosts: &[HostIndex]) {
        // The spare host's URL stands for the default.
        let identity = self.random.chance(2, 3).then_some(self.spare());
        let mut real_settings = Vec::new();
        for &index in hosts {
            let host = &mut self.hosts[index];
            let alone = Settings {
                founders: vec![identity.unwrap_or(index)],
                runs_as: identity,
                has_separate_wal: host.settings.has_separate_wal,
                ..Settings::default()
            };
            real_settings.push(std::mem::replace(&mut host.settings, alone));
            host.is_enabled = true;
        }
        let has_served = |site: &Self, index: HostIndex| {
            let process = site.hosts[index].process.as_ref();
            process.is_some_and(|it| it.has_published() && !it.has_pending_state_jobs())
        };
        if !self.run_until(|site| hosts.iter().all(|it| has_served(site, *it))) {
            self.violate("a new cluster must form", format!("{hosts:?}, each alone"));
        }
        self.run_for_random(5, 15);
        for (&index, settings) in hosts.iter().zip(real_settings) {
            self.count("hosts that have run alone");
            self.stop(index);
            self.hosts[index].settings = settings;
        }
    }

    fn watch_for_second_cluster(&mut self, ticks: u64) {
        let served = |site: &Self| {
            let hosts = site.hosts[..site.founders].iter();
            let serving =
                hosts.filter(|host| host.process.as_ref().is_some_and(|it| it.has_leader()));
            BTreeSet::from_iter(serving.filter_map(|it| it.mounted.truth))
        };
        let end = self.ticks + ticks;
        self.run_until(|site| site.ticks >= end || served(site).len() > 1);
        if served(self).len() > 1 {
            self.violate(
                "used hosts that see each other must not serve as separate clusters",
                format!("{:?}", served(self)),
            );
        }
    }
}
