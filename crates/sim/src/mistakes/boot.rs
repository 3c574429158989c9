//! Starts a member, with the server's rules in the server's order.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use kvorum_member::admission::{AdmissionStage, DataOrigin};
use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::checkpoint::{self, StateJobExecutor};
use kvorum_member::cluster::identity::cluster_id;
use kvorum_member::cluster::{ClusterMember, PeerRoutes, SettingsConflict};
use kvorum_member::consensus::{InitialMember, LEADER_PRIORITY_DEFAULT, RaftConfig};
use kvorum_member::core::Core;
use kvorum_member::history::{HistoryRecord, HistoryStamp};
use kvorum_member::lease::LeaseDeadlines;
use kvorum_member::repair::{self, IncomingState, RepairPlan};
use kvorum_member::{official, rescue};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_storage::wal::{self, OpenWal, WalError, WalMetadata, WalOptions};

use super::host::{HostIndex, MEMBER_DIRECTORY, founder, host_at, state_directory};
use super::process::Process;
use super::{Site, checks};
use crate::disk::Disk;

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

pub(super) fn wal_options() -> WalOptions {
    WalOptions {
        file_bytes: 16 << 10,
        zero_fill_bytes: 0,
        max_wals: 1,
    }
}

impl Site {
    /// Starts the host's member if it should run and does not.
    pub(super) fn supervise(&mut self, index: HostIndex) {
        let host = &self.hosts[index];
        let is_running =
            host.process.is_some() || host.applicant.is_some() || host.restorer.is_some();
        if !host.is_enabled || is_running || self.ticks < host.restarts_at {
            return;
        }
        if let Err(error) = self.start(index) {
            self.note(|| format!("host {index} does not start: {error}"));
            self.hosts[index].restarts_at = self.ticks + self.random.between(5, 20);
        }
    }

    fn start(&mut self, index: HostIndex) -> Outcome {
        self.hosts[index].create_directories()?;
        if self.begin_restore(index)? {
            return Ok(());
        }
        let host = &self.hosts[index];
        let (files, flags) = (host.files(), host.join_flags());
        let mut record = host.admission_files().load()?;
        if !flags.joins && !flags.replaces_lost && record.take().is_some() {
            host.admission_files().clear()?;
        }
        let has_entered = |stage: &AdmissionStage| matches!(stage, AdmissionStage::Entered { .. });
        if record.as_ref().is_some_and(|it| !has_entered(&it.stage)) {
            return self.apply_for_admission(index, official::is_unused_and_empty(&files));
        }
        if !wal::exists(&files.vfs, &files.wal)? {
            if state_directory(&files.vfs).load_manifest()?.is_some() {
                return Err("the state has no WAL".into());
            }
            return match flags.joins || record.is_some() {
                true => self.apply_for_admission(index, true),
                false => self.found(index),
            };
        }
        match wal::open(&files.vfs, &files.wal, wal_options()) {
            Err(WalError::Damaged { .. }) if flags.replaces_lost => {
                return self.apply_for_admission(index, false);
            }
            opened => drop(opened?),
        }
        self.recover_if_confirmed(index)?;
        let opened = self.restart(index);
        if matches!(&opened, Err(error) if error.downcast_ref().is_some_and(repair::is_repairable))
        {
            self.repair(index)?;
            return self.restart(index);
        }
        opened
    }

    fn found(&mut self, index: HostIndex) -> Outcome {
        let (host, own) = (&self.hosts[index], founder(index));
        let members: Vec<_> = host
            .settings
            .founders
            .iter()
            .map(|it| founder(*it))
            .collect();
        let owner = WalMetadata {
            node: own.id(),
            cluster: cluster_id(members.iter().map(ClusterMember::id)),
        };
        if self.is_listed_as_started(index, owner) {
            return match self.hosts[index].join_flags().replaces_lost {
                true => self.apply_for_admission(index, true),
                false => Err("the member has already been bootstrapped".into()),
            };
        }
        let files = self.hosts[index].files();
        let opened = match wal::exists(&files.vfs, &files.wal)? {
            true => wal::open(&files.vfs, &files.wal, wal_options())?,
            false => wal::create(&files.vfs, &files.wal, owner, wal_options())?,
        };
        let initial = members.iter().map(|member| InitialMember {
            id: member.id(),
            context: member.to_json().into(),
        });
        let initial: Vec<_> = initial.collect();
        let (config, local) = self.new_process_settings(index, owner.node);
        let history = HistoryRecord::new(owner, official::founding_stamp());
        self.launch(index, opened, history, &[], |log| {
            Ok(Core::bootstrap(
                config,
                &initial,
                log,
                Apply::new(local),
                deadlines(),
            )?)
        })
    }

    /// Starts a member that the leader has just added to `members`.
    pub(super) fn join(
        &mut self,
        index: HostIndex,
        owner: WalMetadata,
        members: &[ClusterMember],
    ) -> Outcome {
        let files = self.hosts[index].files();
        let opened = wal::create(&files.vfs, &files.wal, owner, wal_options())?;
        let (config, local) = self.new_process_settings(index, owner.node);
        let history = HistoryRecord::new(owner, HistoryStamp::Unnamed);
        self.launch(index, opened, history, members, |log| {
            Ok(Core::join(config, log, Apply::new(local), deadlines())?)
        })
    }

    fn restart(&mut self, index: HostIndex) -> Outcome {
        let files = self.hosts[index].files();
        let opened = wal::open(&files.vfs, &files.wal, wal_options())?;
        let (log, owner) = (opened.recovered.clone(), opened.recovered.metadata);
        let admitted = self.hosts[index].admission_files().load()?;
        if log.hard_state.term() == 0 {
            drop(opened);
            return match admitted {
                Some(_) => self.apply_for_admission(index, true),
                None => self.found(index),
            };
        }
        let mut history = official::read_history(&files, &log)?;
        let (config, local) = self.new_process_settings(index, owner.node);
        let state = checkpoint::open(&state_directory(&files.vfs), log, local)?;
        let (apply, mut log) = (state.apply, state.recovered);
        let membership = apply.cluster().membership.clone();
        let is_forced = self.hosts[index].settings.forces_new_cluster;
        let committed = official::committed_membership(membership.clone(), &log);
        history.decide_on_fork(is_forced, committed.members().count());
        let mut changes = Vec::new();
        if is_forced {
            changes = rescue::plan_force_new_cluster(owner.node, &membership, &mut log)?.changes;
        } else {
            let is_restored = apply.applied_index().0 > 0
                && log
                    .entries
                    .last()
                    .map_or(log.snapshot.term(), |it| it.term())
                    == 1;
            let configured = self.hosts[index].configured();
            if let Some(conflict) =
                SettingsConflict::find(configured, owner, &committed, is_restored)
                && conflict.needs_peers()
            {
                let lists = self.member_lists(index, &self.hosts[index].configured_peers());
                conflict.check_against(&lists)?;
            }
            if is_restored && self.is_listed_as_started(index, owner) {
                return Err("the restored member has already been bootstrapped".into());
            }
        }
        self.check_restored_data(index, &checks::writes_in(&apply, &log));
        let members = admitted.map(|record| record.members).unwrap_or_default();
        self.launch(index, opened, history, &members, |wal| {
            Ok(Core::restore_as_single_member(
                config,
                log,
                changes,
                wal,
                apply,
                deadlines(),
            )?)
        })
    }

    fn launch(
        &mut self,
        index: HostIndex,
        opened: OpenWal<Disk>,
        history: HistoryRecord,
        peers: &[ClusterMember],
        build: impl FnOnce(wal::WriteAheadLog) -> Outcome<Core>,
    ) -> Outcome {
        let (host, owner) = (&mut self.hosts[index], opened.recovered.metadata);
        let (files, mut core) = (host.files(), build(opened.log)?);
        if !host.settings.is_old_release {
            files.save_if_changed(&history)?;
            core.set_history(history);
        }
        let origin = match (
            core.is_first_start(),
            core.applied_state().applied_index().0,
        ) {
            (false, _) => DataOrigin::Cluster,
            (true, 0) => DataOrigin::Founding,
            (true, _) => DataOrigin::Restored,
        };
        core.require_peer_records("", &[]);
        let is_comparing = core.require_history_check();
        let peers = peers.iter().map(|it| (it.id(), it.peer_urls.clone()));
        let state = StateJobExecutor::new(state_directory(&files.vfs)).with_history(files);
        host.process = Some(Process::new(
            core,
            (owner, origin),
            PeerRoutes::new(owner.node, peers.collect::<BTreeMap<_, _>>()),
            (opened.executor, opened.background, state),
            (self.ticks, is_comparing),
        ));
        self.note(|| {
            format!(
                "host {index} starts as {} with history {}",
                owner.node, history.stamp
            )
        });
        Ok(())
    }

    fn new_process_settings(
        &mut self,
        index: HostIndex,
        member: MemberId,
    ) -> (RaftConfig, LocalIdentity) {
        let boot = self.next_serial();
        let config = RaftConfig {
            snapshot_count: self.log_length,
            catch_up_entries: self.log_length,
            keeps_log_for_absent: false,
            // One entry per message lets a member stop between any two.
            message_bytes_max: *self.random.pick(&[1, 1 << 20]),
            disk_timeout_ticks: 0,
            serves_as_learner: self.hosts[index].settings.is_replica,
            leader_priority: self.hosts[index]
                .settings
                .leader_priority
                .unwrap_or(LEADER_PRIORITY_DEFAULT),
            requires_all_founders: self.hosts[index].settings.requires_all_founders
                || !self.hosts[index].settings.join.is_empty(),
            ..RaftConfig::new(member, self.random.next_u64(), boot)
        };
        let first_request = RequestId((member.0 << 48) + (boot << 24));
        let local = LocalIdentity {
            member,
            first_request,
        };
        (config, local)
    }

    /// Whether a peer of the same cluster lists a member at this host that has served before.
    fn is_listed_as_started(&self, index: HostIndex, owner: WalMetadata) -> bool {
        let lists = self.member_lists(index, &self.hosts[index].configured_peers());
        let lists = lists.iter().filter(|list| list.cluster == owner.cluster);
        let mut listed = lists.flat_map(|list| &list.members);
        listed.any(|it| host_at(&it.peer_urls[0]) == Some(index) && it.has_published())
    }

    fn repair(&mut self, index: HostIndex) -> Outcome {
        let (files, member) = (self.hosts[index].files(), Path::new(MEMBER_DIRECTORY));
        let opened = wal::open(&files.vfs, &files.wal, wal_options())?;
        let log = opened.recovered.clone();
        let stamp = official::read_history(&files, &log)?.stamp;
        // Each repair is on another day.
        let plan = RepairPlan::new(&files.vfs, member, (&log, stamp), self.ticks << 20)?;
        for peer in self.hosts[index].configured_peers() {
            let Some(sender) = self.reach(index, peer) else {
                continue;
            };
            let offered =
                repair::offer_state(&sender.core, sender.owner.cluster, false, &plan.request());
            let Ok((offer, state)) = offered else {
                continue;
            };
            let Ok(mut incoming) = IncomingState::begin(&files.vfs, member, &plan, &offer) else {
                continue;
            };
            incoming.push_bytes(&super::network::encode_state(&state)?)?;
            incoming.finish()?;
            repair::install_staged_state(&files.vfs, member, opened)?;
            self.check_same_history(peer, index, "a repair");
            let theirs = self.hosts[peer].mounted.truth;
            let ours = &mut self.hosts[index].mounted.truth;
            *ours = theirs.or(*ours);
            self.count("members repaired");
            return Ok(());
        }
        Err("no peer has sent its state".into())
    }
}

fn deadlines() -> LeaseDeadlines {
    LeaseDeadlines::new(Duration::from_secs(1))
}
