//! What the operator does: an upgrade, mistakes, and in the end the right thing.

use std::path::Path;

use kvorum_member::admission::AdmissionStage;
use kvorum_member::apply::Apply;
use kvorum_member::cluster::{ClusterMember, Membership, MembershipChange};
use kvorum_member::core::CoreInput;
use kvorum_member::official::{self, RestoreClusterConfig, RestorePaths};
use kvorum_storage::vfs::Vfs as _;
use kvorum_storage::wal::RecoveredRaftState;

use super::Site;
use super::boot::{Outcome, WATCH_TICKS};
use super::checks::{self, RIGHT_HISTORY};
use super::host::{HostIndex, Restored, Volume, founder, host_at, is_archived};
use super::process::Process;
use super::restoring::{SNAPSHOT, Snapshot};
use crate::world::export_backup_file;

type Mistake = fn(&mut Site);

const MISTAKES: &[(&str, Mistake)] = &[
    ("volumes not mounted", Site::boot_without_volumes),
    ("volumes not mounted", Site::boot_without_volumes),
    ("volumes not mounted", Site::boot_without_volumes),
    ("majorities wiped", Site::wipe_majority),
    (
        "majorities lost after a replacement",
        Site::lose_majority_after_replacement,
    ),
    ("recovery tokens left set", Site::leave_token_set),
    ("recoveries repeated from a copy", Site::recover_twice),
    ("new clusters forced", Site::force_new_cluster),
    ("restores", Site::restore_some),
    ("restores", Site::restore_some),
    ("restores without the member list", Site::restore_each_alone),
    ("restores by the setting", Site::restore_by_setting),
    ("restores by the setting", Site::restore_by_setting),
    ("restores by the setting", Site::restore_and_edit_setting),
    ("restores by the setting", Site::restore_and_edit_setting),
    ("restores by the setting", Site::restore_with_wrong_lists),
    ("restores by the setting", Site::restore_without_some),
    ("restores by the setting", Site::restore_repeatedly),
    ("clusters built on used hosts", Site::reuse_hosts),
    ("preferred leaders", Site::prefer_a_leader),
    ("replicas added", Site::fail_over_to_a_replica),
    ("clones", Site::clone_host),
    ("single disks put back", Site::put_back_one_disk),
    ("all disks put back", Site::put_back_all_disks),
    ("stale join addresses", Site::join_with_stale_address),
];

impl Site {
    pub(super) fn make_mistake(&mut self) {
        let (name, mistake) = *self.random.pick(MISTAKES);
        self.count(name);
        self.has_made_mistakes = true;
        mistake(self);
    }

    /// Stops the member and its supervisor.
    pub(super) fn stop(&mut self, index: HostIndex) {
        self.kill(index);
        self.hosts[index].is_enabled = false;
    }

    /// Ends the member, changes its host, and lets the supervisor start it again.
    pub(super) fn change_host(&mut self, index: HostIndex, change: impl FnOnce(&mut Self)) {
        self.kill(index);
        self.audit();
        change(self);
        self.forgive_lost_writes();
        self.hosts[index].is_enabled = true;
    }

    pub(super) fn wipe(&mut self, index: HostIndex) {
        self.note(|| format!("host {index} is wiped"));
        self.change_host(index, |site| {
            site.hosts[index].mounted = site.blank_volume();
        });
    }

    /// The founders in a random order.
    pub(super) fn shuffled_hosts(&mut self) -> Vec<HostIndex> {
        let mut hosts: Vec<_> = (0..self.founders).collect();
        for end in (1..hosts.len()).rev() {
            hosts.swap(end, self.random.below(end as u64 + 1) as usize);
        }
        hosts
    }

    /// Upgrades, rolls back and replaces members in any order, and then upgrades all.
    pub(super) fn upgrade_and_roll_back(&mut self) {
        self.count("upgrades");
        for _ in 0..self.random.between(3, 12) {
            let index = self.shuffled_hosts()[0];
            match self.random.below(8) {
                0 if self.is_whole() && self.hosts[index].settings.replaces_lost => {
                    self.wipe(index);
                    self.run_until_whole(RIGHT_HISTORY);
                }
                1 => self.hosts[index].cut_off_until = self.ticks + self.random.between(5, 30),
                3 | 4 => {
                    self.kill(index);
                    self.hosts[index].settings.is_old_release = false;
                    self.cut_off_leader();
                }
                kind => {
                    self.kill(index);
                    self.hosts[index].settings.is_old_release = kind == 2;
                }
            }
            self.run_for_random(1, 20);
            if self.random.chance(1, 2) {
                self.move_leadership_to(index);
            }
        }
        for index in 0..self.hosts.len() {
            if std::mem::take(&mut self.hosts[index].settings.is_old_release) {
                self.kill(index);
            }
        }
        self.run_until_whole("an upgraded cluster must get one history");
    }

    /// It may be the only member that knows the ID of the history.
    fn cut_off_leader(&mut self) {
        let leads = |it: &Process| it.core.status().leadership.settled;
        for host in &mut self.hosts {
            if host.process.as_ref().is_some_and(leads) {
                host.cut_off_until = self.ticks + 50;
            }
        }
        self.run_for_random(10, 20);
    }

    pub(super) fn move_leadership_to(&mut self, index: HostIndex) {
        let Some(id) = self.hosts[index].process.as_ref().map(|it| it.owner.node) else {
            return;
        };
        let processes = self.hosts.iter_mut().filter_map(|it| it.process.as_mut());
        for leader in processes.filter(|it| it.core.status().leadership.settled) {
            leader.core.input(CoreInput::TransferLeader(id));
        }
        self.run_for_random(1, 5);
    }

    fn boot_without_volumes(&mut self) {
        let mut hosts = self.shuffled_hosts();
        hosts.iter().for_each(|index| self.kill(*index));
        hosts.truncate(
            self.random
                .between(self.founders as u64 / 2, self.founders as u64) as usize,
        );
        hosts.retain(|index| self.hosts[*index].unmounted.is_none());
        for &index in &hosts {
            let blank = self.blank_volume();
            let host = &mut self.hosts[index];
            host.unmounted = Some(std::mem::replace(&mut host.mounted, blank));
            host.is_enabled = true;
            // Most hosts of this drill do not list their volumes, which is the harder case.
            host.misses_listed_volume = self.ticks.is_multiple_of(5);
        }
        self.keep_others_away(&hosts);
        for index in hosts {
            if self.random.chance(2, 3) || self.hosts[index].misses_listed_volume {
                self.mount(index);
                self.maybe_damage(index);
                self.run_for_random(1, 45);
            }
        }
    }

    /// Lets `hosts` run on their own for a while.
    fn keep_others_away(&mut self, hosts: &[HostIndex]) {
        let end = self.ticks + self.random.between(15, 70);
        for index in (0..self.founders).filter(|it| !hosts.contains(it)) {
            self.kill(index);
            self.hosts[index].restarts_at = end;
        }
        self.run_until(|site| site.ticks >= end);
    }

    fn mount(&mut self, index: HostIndex) {
        if self.hosts[index].unmounted.is_some() {
            self.note(|| format!("host {index} mounts its volume"));
            self.change_host(index, |site| {
                let host = &mut site.hosts[index];
                host.mounted = host.unmounted.take().expect("checked above");
                host.misses_listed_volume = false;
            });
        }
    }

    /// Damages a stopped member so that it would repair or replace itself.
    fn maybe_damage(&mut self, index: HostIndex) {
        let ending = *self
            .random
            .pick(&["", "state/manifest", "state/manifest", ".wal", ".wal"]);
        let disk = self.hosts[index].mounted.disk.clone();
        let mut files = Vec::from_iter(disk.files().into_iter().map(|(path, _)| path));
        files.retain(|path| path.to_string_lossy().ends_with(ending) && !is_archived(path));
        let Some(last) = files.last().filter(|_| !ending.is_empty()) else {
            return;
        };
        if ending == ".wal" && self.random.chance(1, 2) {
            self.count("WALs deleted");
            self.change_host(index, |site| {
                let removed = files.iter().try_for_each(|path| disk.remove(path));
                let synced =
                    removed.and_then(|()| disk.sync_directory(&site.hosts[index].files().wal));
                synced.expect("this drill has no disk faults");
            });
        } else {
            self.count("volumes damaged");
            self.change_host(index, |_| disk.flip_bit(last, 30, 0));
        }
    }

    fn wipe_majority(&mut self) {
        let mut hosts = self.shuffled_hosts();
        let survivor = hosts[0];
        let wiped = hosts.split_off(self.founders / 2);
        wiped.iter().for_each(|index| self.wipe(*index));
        self.keep_others_away(&wiped);
        if self.random.chance(1, 2) {
            self.run_for_random(1, 40);
            self.recover_from(survivor);
        }
    }

    /// Makes a plan, stops all others as it demands, and starts the member with the token.
    fn recover_from(&mut self, index: HostIndex) {
        self.plan_recovery(index);
        let others = (0..=self.spare()).filter(|it| *it != index);
        let others: Vec<_> = others.filter(|it| self.hosts[*it].is_enabled).collect();
        others.iter().for_each(|other| self.stop(*other));
        self.hosts[index].settings.recovery_token = self.plan_recovery(index);
        self.hosts[index].is_enabled = true;
        self.run_for_random(15, 25);
        // The others come back, with or without their data.
        for other in others {
            self.hosts[other].is_enabled = true;
            if self.random.chance(1, 2) && other != self.spare() {
                self.wipe(other);
            }
        }
    }

    fn lose_majority_after_replacement(&mut self) {
        let hosts = self.shuffled_hosts();
        let (outdated, replaced) = (hosts[0], hosts[1]);
        // Three members have no quorum with two of them gone, so there the outdated one takes part until the end.
        if self.founders > 3 {
            self.stop(outdated);
        }
        self.wipe(replaced);
        self.run_for_random(30, 50);
        hosts[2..].iter().for_each(|index| self.stop(*index));
        self.run_for_random(25, 30);
        self.plan_recovery(outdated);
        hosts
            .iter()
            .for_each(|index| self.hosts[*index].is_enabled = true);
    }

    fn leave_token_set(&mut self) {
        let index = self.shuffled_hosts()[0];
        self.hosts[index].cut_off_until = self.ticks + 1;
        self.hosts[index].settings.recovery_token = self.plan_recovery(index);
        self.run_for_random(2, 20);
        self.hosts[index].is_enabled = true;
        self.run_until(|site| site.ticks >= site.hosts[index].restarts_at);
        self.supervise(index);
        self.kill(index);
        self.hosts[index].cut_off_until = self.ticks + 15;
    }

    fn recover_twice(&mut self) {
        let index = self.shuffled_hosts()[0];
        self.stop(index);
        let copy = self.hosts[index].mounted.copy();
        (0..=self.spare()).for_each(|it| self.stop(it));
        self.recover_from(index);
        // The recovered member leads, but with none of the later writes of the others.
        let other = (index + 1) % self.founders;
        self.plan_recovery(other);
        self.change_host(index, |site| site.hosts[index].mounted = copy);
        self.hosts[index].refused_tokens.clear();
        self.recover_from(index);
        (0..self.founders).for_each(|it| self.hosts[it].is_enabled = true);
    }

    fn force_new_cluster(&mut self) {
        let index = self.shuffled_hosts()[0];
        self.kill(index);
        self.audit();
        let host = &mut self.hosts[index];
        (
            host.settings.forces_new_cluster,
            host.is_enabled,
            host.restarts_at,
        ) = (true, true, 0);
        // The server refuses the two flags together.
        host.restore = None;
        let has_history = host.mounted.truth.is_some();
        if has_history {
            self.supervise(index);
        }
        self.hosts[index].settings.forces_new_cluster = false;
        if self.hosts[index].process.is_some() {
            if has_history && self.random.chance(1, 2) {
                self.restart_with_force_left_set(index);
            }
            self.run_for_random(5, 10);
        }
    }

    /// Restores some or all founders as a cluster with the same IDs.
    fn restore_some(&mut self) {
        let mut hosts = self.shuffled_hosts();
        let Some(snapshot) = self.take_snapshot(hosts[0]) else {
            return;
        };
        self.run_for_random(3, 10);
        let members: Vec<_> = (0..self.founders).map(founder).collect();
        let keeps_wal = self.hosts[0].settings.has_separate_wal && self.random.chance(3, 4);
        hosts.truncate(self.random.between(1, self.founders as u64) as usize);
        for &index in &hosts {
            self.restore(index, &snapshot, (&members, founder(index)), keeps_wal);
        }
        self.keep_others_away(&hosts);
    }

    fn restore_each_alone(&mut self) {
        let hosts = self.shuffled_hosts();
        let Some(snapshot) = self.take_snapshot(hosts[0]) else {
            return;
        };
        // The default name and URL of `snapshot restore`.
        let nobody = founder(self.spare());
        for &index in &hosts {
            self.restore(
                index,
                &snapshot,
                (std::slice::from_ref(&nobody), nobody.clone()),
                false,
            );
            self.hosts[index].is_enabled = false;
        }
        self.stop(self.spare());
        self.hosts
            .iter_mut()
            .for_each(|host| host.cut_off_until = 0);
        for &index in &hosts {
            self.hosts[index].is_enabled = true;
            self.run_for_random(12, 14);
        }
        self.run_for_random(WATCH_TICKS, 2 * WATCH_TICKS);
        let serving = hosts.iter().filter(|it| self.hosts[**it].process.is_some());
        if serving.count() > 1 {
            let details = "several members that were restored alone are serving".to_owned();
            self.violate(
                "a member must not start beside a second cluster that it can see",
                details,
            );
        }
        hosts.into_iter().for_each(|index| self.wipe(index));
    }

    /// Returns `None` unless the host has a write.
    pub(super) fn take_snapshot(&mut self, index: HostIndex) -> Option<Snapshot> {
        let host = &self.hosts[index];
        let (state, mut log) = checks::read_volume(host, &host.mounted)?;
        log.entries.clear();
        let (disk, writes) = (self.blank_volume().disk, checks::writes_in(&state, &log));
        export_backup_file(&disk, Path::new(SNAPSHOT), &state)
            .expect("this drill has no disk faults");
        let checksum = self.next_serial().to_string();
        (!writes.is_empty()).then_some(Snapshot {
            disk,
            checksum,
            writes,
        })
    }

    fn restore(
        &mut self,
        index: HostIndex,
        snapshot: &Snapshot,
        (members, own): (&[ClusterMember], ClusterMember),
        keeps_wal: bool,
    ) {
        self.note(|| format!("host {index} is restored; keeps its WAL: {keeps_wal}"));
        let config = RestoreClusterConfig {
            members: members.to_vec(),
            local_id: own.id(),
            bump_revision: 0,
        };
        self.change_host(index, |site| {
            let mut volume = site.blank_volume();
            let host = &mut site.hosts[index];
            let (path, wal, aside) = (
                Path::new(SNAPSHOT),
                host.files().wal,
                format!("/old-{}", site.serial),
            );
            let mut restore = || -> Outcome {
                if keeps_wal && host.mounted.disk.exists(Path::new("/member"))? {
                    volume.disk = host.mounted.disk.clone();
                    volume
                        .disk
                        .rename(Path::new("/member"), Path::new(&aside))?;
                }
                let paths = RestorePaths {
                    data: Path::new("/"),
                    log: (host.settings.has_separate_wal && !keeps_wal).then_some(&wal),
                };
                let reader = snapshot.open()?;
                Ok(official::restore_member(
                    &volume.disk,
                    path,
                    reader,
                    &config,
                    paths,
                )?)
            };
            restore().expect("this drill has no disk faults");
            host.mounted = Volume {
                restored: Some(Restored {
                    writes: snapshot.writes.clone(),
                    seen_revision: None,
                }),
                ..volume
            };
        });
    }

    fn clone_host(&mut self) {
        let (original, spare) = (self.shuffled_hosts()[0], self.spare());
        if self.hosts[original].mounted.truth.is_none() || self.hosts[original].process.is_none() {
            return;
        }
        let copy = self.hosts[original].mounted.copy();
        // A member that is still saving its first snapshot has no member list, and so no address at which to find itself.
        let is_empty = |(state, log): (Apply, RecoveredRaftState)| {
            state.applied_index().0 == 0 && log.entries.is_empty()
        };
        if checks::read_volume(&self.hosts[original], &copy).is_some_and(is_empty) {
            return;
        }
        self.run_for_random(0, 10);
        self.change_host(spare, |site| site.hosts[spare].mounted = copy);
        self.kill(spare);
        let settings = &mut self.hosts[spare].settings;
        settings.founders = self
            .random
            .pick(&[vec![spare], vec![original, spare]])
            .clone();
        settings.join = Vec::from_iter(self.random.chance(1, 2).then_some(original));
        self.run_for_random(30, 50);
        self.check_clone();
        // A clone that runs in the absence of its original is an old copy of a disk, which nobody can tell.
        self.wipe(spare);
        self.stop(spare);
    }

    fn join_with_stale_address(&mut self) {
        let (hosts, stranger) = (self.shuffled_hosts(), self.stranger());
        self.hosts[stranger].is_enabled = true;
        self.run_for_random(12, 15);
        self.hosts[hosts[0]].settings.join = [&hosts[1..], &[stranger]].concat();
        self.wipe(hosts[0]);
        if self.random.chance(1, 2) {
            self.keep_others_away(&hosts[..1]);
        }
    }

    /// Mounts all volumes, and goes on with the history that has a quorum, or else recovers one. Hosts with another
    /// history keep running until the right one serves, and are then wiped.
    pub(super) fn put_things_right(&mut self) {
        self.note(|| "the operator puts things right".to_owned());
        (0..self.founders).for_each(|index| self.mount(index));
        self.is_rough = false;
        for host in &mut self.hosts[..self.founders] {
            (host.cut_off_until, host.is_enabled) = (0, true);
            // A process that is still starting has read the old flags.
            (host.settings.recovery_token, host.restore, host.starting) = (None, None, None);
        }
        self.run_for_random(40, 50);
        self.audit();
        let Some(quorum) = (0..self.founders).find_map(|index| self.quorum_of(index)) else {
            return self.count("runs that end without a quorum");
        };
        let truth = self.hosts[quorum[0]].mounted.truth;
        // A member yields to a working cluster that has removed it. Its message says to stop the wrong one.
        for index in 0..self.founders {
            let host = &self.hosts[index];
            let has_removed = |it: &Process| it.membership().removed_ids().next().is_some();
            if host.mounted.truth != truth && host.process.as_ref().is_some_and(has_removed) {
                self.stop(index);
            }
        }
        quorum
            .iter()
            .for_each(|index| self.hosts[*index].is_enabled = true);
        let leads = |site: &Self, index: HostIndex| {
            let status = site.hosts[index]
                .process
                .as_ref()
                .map(|it| it.core.status());
            status.is_some_and(|it| it.leadership.settled)
                && site.hosts[index].mounted.truth == truth
        };
        if !self.run_until(|site| (0..site.founders).any(|index| leads(site, index))) {
            return self.violate(RIGHT_HISTORY, format!("hosts {quorum:?} have no leader"));
        }
        self.refill_cluster(quorum[0]);
        self.audit();
    }

    /// The hosts that run as voters of this host's cluster with its history, if they are a quorum for all of them.
    fn quorum_of(&self, index: HostIndex) -> Option<Vec<HostIndex>> {
        let truth = self.hosts[index].mounted.truth?;
        let read = |host: HostIndex| {
            let host = &self.hosts[host];
            let is_waiting = host.files().load_admission().is_ok_and(|it| it.is_some());
            let (state, mut log) =
                checks::read_volume(host, &host.mounted).filter(|_| !is_waiting)?;
            log.hard_state.commit = Some(u64::MAX);
            let start = (
                kvorum_proto::ids::LogIndex(0),
                state.cluster().membership.clone(),
            );
            let membership = official::committed_membership(start, &log);
            let is_own = host.mounted.truth == Some(truth) && host.is_enabled;
            is_own.then_some((host.index, log.metadata.node, membership))
        };
        let members: Vec<_> = (0..self.founders).filter_map(read).collect();
        let has_quorum = |membership: &Membership| {
            let present = membership
                .voters()
                .filter(|it| members.iter().any(|m| m.1 == it.id()));
            present.count() > membership.voters().count() / 2
        };
        let is_quorum = !members.is_empty() && members.iter().all(|it| has_quorum(&it.2));
        is_quorum.then(|| members.iter().map(|it| it.0).collect())
    }

    /// Lets all hosts without the history of `member` join it. Those without data need no wiping.
    fn refill_cluster(&mut self, member: HostIndex) {
        let truth = self.hosts[member].mounted.truth;
        for index in 0..self.founders {
            let host = &mut self.hosts[index];
            let is_fellow =
                host.mounted.truth == truth && host.is_enabled && host.process.is_some();
            (host.settings.join, host.settings.replaces_lost) =
                ((0..self.founders).collect(), true);
            // One that another history has admitted is no member here, as `doctor` says.
            let record = host.files().load_admission().ok().flatten();
            let is_admitted =
                record.is_some_and(|it| matches!(it.stage, AdmissionStage::Entered { .. }));
            if official::is_unused_and_empty(&host.files()) && !is_admitted {
                self.change_host(index, |_| ());
            } else if !is_fellow {
                self.wipe(index);
            }
        }
        self.run_until_whole("a cluster with a quorum must take all hosts back");
    }

    /// Whether all founders' hosts vote in one cluster, and have one ID for its history unless they cannot.
    pub(super) fn is_whole(&self) -> bool {
        let (hosts, first) = (&self.hosts[..self.founders], self.hosts[0].process.as_ref());
        let is_upgraded = hosts.iter().all(|it| !it.settings.is_old_release);
        hosts.iter().all(|host| {
            host.process.as_ref().zip(first).is_some_and(|(it, first)| {
                let voters = it.membership().voters().filter(|it| it.has_published());
                let is_named = it.core.history().id().is_some()
                    && it.core.history() == first.core.history()
                    && !it.has_pending_state_jobs();
                it.has_leader()
                    && it.has_published()
                    && voters.count() == hosts.len()
                    && (is_named || !is_upgraded)
            })
        })
    }

    pub(super) fn run_until_whole(&mut self, property: &'static str) {
        // An operator promotes a learner that has forgotten to ask for it.
        for _ in 0..2 {
            let end = self.ticks + super::SETTLE_TICKS / 2;
            self.run_until(|site| site.is_whole() || site.ticks >= end);
            if self.is_whole() || !self.violations.is_empty() {
                return;
            }
            self.promote_forgotten_learners();
        }
        let describe = |host: &super::host::Host| {
            let process = host.process.as_ref();
            format!(
                "{:?}",
                process.map(|it| (
                    it.core.history(),
                    it.core.conf_state(),
                    it.core.status(),
                    it.core.last_entry_term()
                ))
            )
        };
        let details: Vec<_> = self.hosts[..self.founders].iter().map(describe).collect();
        self.violate(property, details.join("; "));
    }

    fn promote_forgotten_learners(&mut self) {
        for index in 0..self.founders {
            let Some(process) = &self.hosts[index].process else {
                continue;
            };
            let runs = |it: &&ClusterMember| {
                let host = host_at(&it.peer_urls[0]).and_then(|host| self.reach(index, host));
                it.is_learner && host.is_some_and(|host| host.owner.node == it.id())
            };
            let learner = process
                .membership()
                .members()
                .find(runs)
                .map(ClusterMember::id);
            if let Some(id) = learner.filter(|_| process.core.status().leadership.settled) {
                self.change_membership(index, &MembershipChange::Promote(id));
            }
        }
    }
}
