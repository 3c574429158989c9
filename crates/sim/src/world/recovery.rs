//! The final phase of a run, after faults and workloads stop.
//!
//! The cluster must elect a leader within 15 s and accept a write within another 30 s. All members must agree
//! on store, hash and membership, before and after one more restart. A backup must restore completely, and a
//! flipped bit in any file must be harmless or reported with the file's name.
//!
//! One kind of corruption cannot be detected: if the last WAL record extends into an all-zero sector, damage
//! to it looks like a torn tail and is truncated. etcd has the same limitation.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::checkpoint::{self, OpenError};
use kvorum_member::condition::Data;
use kvorum_member::core::CoreInput;
use kvorum_mvcc::{HashKv, StoreReadError, View};
use kvorum_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::wal::{self, WalError};
use prost::Message as _;

use super::node::NodeIndex;
use super::process::MemberProcess;
use super::{LOG_DIRECTORY, STATE_DIRECTORY, Simulation, agreement, backup, client, wire};
use crate::disk::Disk;
use crate::history::{KeySpan, KeyValuePair, RequestOutcome, RevisionSample};

/// Time for the cluster to settle. Exceeds the longest pause, hang, lease TTL and revoke retry combined.
const SETTLE_TIME: Duration = Duration::from_secs(40);
/// Enough time for a member to restart without faults.
const RESTART: Duration = Duration::from_secs(8);
/// The number of single-bit corruptions tried on copies of a member's data files.
const FLIPS: u64 = 3;

/// Time limit for electing a leader after faults stop.
const RECOVERY_MAX: Duration = Duration::from_secs(15);
/// Time limit for the first successful write after faults stop and a leader is elected. Allows for a hung
/// disk job, request timeouts and quota recovery.
const WRITE_MAX: Duration = Duration::from_secs(30);

impl Simulation {
    pub(super) fn recover_and_verify(&mut self) {
        self.is_recovering = true;
        self.disk_work = (self.nodes[0].disk.call_count(), self.jobs);
        self.cuts.clear();
        self.lags.clear();
        self.cancel_comeback_drill();
        for node in &mut self.nodes {
            // The final checks need members that serve, and a divergence was only declared.
            if let Some(process) = &mut node.process {
                process.input(CoreInput::Compared(Data::Sound));
            }
            node.hang = None;
            node.slow_until = self.now;
            node.saturated_until = self.now;
            node.stalled_until = self.now;
            node.disk.clear_scheduled_faults();
            node.disk.set_capacity(u64::MAX);
        }
        self.log.write_line(self.now, || {
            "stopping fault injection and client workloads".to_owned()
        });
        for node_index in self.current_members() {
            // This disk has already dropped acknowledged writes.
            if self.nodes[node_index].disk.ignores_syncs() {
                self.cut_power(node_index);
            }
        }
        self.await_leader_and_record_time();
        self.await_joins();
        self.await_successful_write();
        self.run_until(self.now + SETTLE_TIME);
        let Some(before) = self.check_convergence() else {
            return;
        };
        self.history.final_revision = Some(before.0);
        self.check_final_backups();
        for node_index in self.current_members() {
            // Single-fault trials always end with a power loss, which is stricter than a kill.
            if self.config.has_random_faults && self.scheduler_rng.chance(1, 2) {
                self.kill_with_reason(node_index, "killed for the final restart");
            } else {
                self.nodes[node_index].disk.crash();
                self.on_power_loss(node_index);
            }
        }
        // An election may take several rounds, so it has its own time limit.
        self.await_leader();
        self.run_until(self.now + RESTART);
        let after = self.check_convergence();
        if after.as_ref() != Some(&before) {
            return self.report_violation(
                "a restart must not change the store",
                format!(
                    "store revision and hash changed across a restart: {before:?}, then {after:?}"
                ),
            );
        }
        self.check_all_keys_readable();
        self.sample_retained_revisions();
        self.maybe_check_backup_restore();
        for node_index in self.current_members() {
            self.kill_process(node_index);
        }
        for _ in 0..FLIPS {
            self.check_random_bit_flip();
        }
    }

    fn await_leader_and_record_time(&mut self) {
        let from = self.now;
        self.await_leader();
        let millis = self.now.since(from).as_millis() as u64;
        *self
            .counts
            .entry("milliseconds to recover, over all seeds")
            .or_default() += millis;
    }

    /// Runs until there is a leader, or reports a violation on timeout.
    fn await_leader(&mut self) {
        let from = self.now;
        while self.violations.is_empty() && !self.has_leader() {
            if self.now.since(from) > RECOVERY_MAX {
                let details = format!("still no leader {RECOVERY_MAX:?} after the last fault");
                return self
                    .report_violation("the cluster must serve again when faults end", details);
            }
            self.run_until(self.now + Duration::from_millis(100));
        }
    }

    fn has_leader(&self) -> bool {
        // Ignore removed members: they may have campaigned in a later term without reaching a peer.
        let present = self.current_members().into_iter();
        let processes = present.filter_map(|node_index| self.nodes[node_index].process.as_ref());
        let terms = processes.map(|process| process.core.status().leadership.term);
        let term = terms.max().unwrap_or_default();
        let leads = |process: &MemberProcess| {
            let leadership = process.core.status().leadership;
            leadership.settled && leadership.term == term
        };
        self.nodes
            .iter()
            .any(|node| node.process.as_ref().is_some_and(leads))
    }

    /// Returns the members that were launched and are neither removed nor wiped, running or not.
    pub(super) fn current_members(&self) -> Vec<NodeIndex> {
        (0..self.nodes.len())
            .filter(|node_index| {
                self.nodes[*node_index].is_launched && !self.nodes[*node_index].is_gone
            })
            .collect()
    }

    /// Checks that all members have converged, and returns their revision and hash.
    fn check_convergence(&mut self) -> Option<(i64, HashKv)> {
        if !self.violations.is_empty() {
            return None;
        }
        let present = self.current_members();
        let last = present
            .iter()
            .filter_map(|node_index| self.nodes[*node_index].process.as_ref())
            .map(|process| process.core.status().last)
            .max();
        let mut states = Vec::new();
        for node_index in &present {
            match self.check_member_recovered(*node_index, last) {
                Ok(state) => states.push(state),
                Err((property, details)) => {
                    let details =
                        format!("member {node_index} failed the recovery check: {details}");
                    self.report_violation(property, details);
                    return None;
                }
            }
        }
        if !self.has_leader() {
            let details = "the cluster has no leader after faults ended".to_owned();
            self.report_violation("members must recover when faults end", details);
            return None;
        }
        let memberships = present.iter().filter_map(|node_index| {
            let process = self.nodes[*node_index].process.as_ref()?;
            let membership = &process.view.cluster.membership;
            let members: Vec<_> = membership.members().cloned().collect();
            Some((members, membership.removed_ids().collect::<Vec<_>>()))
        });
        let memberships: Vec<_> = memberships.collect();
        if memberships.windows(2).any(|two| two[0] != two[1]) {
            self.report_violation(
                "membership must be consistent",
                format!("members disagree on the membership: {memberships:?}"),
            );
            return None;
        }
        for node_index in present {
            self.check_state_digest_agrees(node_index);
        }
        let first = states.first().copied();
        if states.iter().any(|state| Some(state) != first.as_ref()) {
            self.report_violation(
                "all members must end with the same store",
                format!("members have different store revisions or hashes: {states:?}"),
            );
            return None;
        }
        first
    }

    /// Returns the member's revision and hash, or the violated property.
    fn check_member_recovered(
        &self,
        node_index: NodeIndex,
        last: Option<LogIndex>,
    ) -> Result<(i64, HashKv), (&'static str, String)> {
        let recovers = |details| ("members must recover when faults end", details);
        let Some(process) = &self.nodes[node_index].process else {
            return Err(recovers("the member's process is still down".to_owned()));
        };
        if Some(process.view.applied) < last {
            let status = process.core.status();
            return Err(recovers(format!(
                "the member's raft log is not applied up to {last:?}: {status:?}"
            )));
        }
        if !process.core.applied_state().grants().is_empty() {
            let details = "leases still exist long after their last keep-alive".to_owned();
            return Err(("abandoned leases must expire", details));
        }
        agreement::check_membership_matches_raft(process)
            .map_err(|details| ("membership must be consistent", details))?;
        let view = &process.view.keys;
        match view.hash_kv(0) {
            Ok(hash) => Ok((view.current_revision(), hash)),
            Err(error) => Err(recovers(error.to_string())),
        }
    }

    fn check_all_keys_readable(&mut self) {
        let mut readers = self.current_members().into_iter();
        let Some(boot) = readers.find_map(|node_index| self.boot_if_serving_data(node_index))
        else {
            return;
        };
        let operation = self.send_request(0, boot, client::read_all(0));
        self.run_until(self.now + RESTART);
        let read = &self.history.operations[operation];
        if !matches!(read.outcome, RequestOutcome::Replied(_)) {
            let details = format!("the final read of all keys failed: {read:?}");
            self.report_violation("all keys must be readable when faults end", details);
        }
    }

    /// Retries a write until it is acknowledged, or reports a violation on timeout.
    fn await_successful_write(&mut self) {
        let from = self.now;
        while self.violations.is_empty() {
            if self.now.since(from) > WRITE_MAX {
                let details =
                    format!("no write was acknowledged within {WRITE_MAX:?} after an election");
                return self
                    .report_violation("the cluster must serve again when faults end", details);
            }
            let node_index = self.random_member();
            let serving = self.boot_if_serving_data(node_index);
            let is_free = self.clients[0].pending_operation.is_none();
            let Some(boot) = serving.filter(|_| is_free) else {
                self.run_until(self.now + Duration::from_millis(100));
                continue;
            };
            let request = self.clients[0].probe_put_request(&mut self.traffic_rng);
            let operation = self.send_request(0, boot, request);
            self.run_until(self.now + Duration::from_millis(500));
            if matches!(
                self.history.operations[operation].outcome,
                RequestOutcome::Replied(_)
            ) {
                return;
            }
        }
    }

    /// Records each member's contents at its oldest, middle and newest revision.
    fn sample_retained_revisions(&mut self) {
        for node_index in self.current_members() {
            let Some(process) = &self.nodes[node_index].process else {
                continue;
            };
            let view = &process.view.keys;
            let (oldest, newest) = (view.compact_revision().max(1), view.current_revision());
            for revision in [oldest, (oldest + newest) / 2, newest] {
                match pairs_at(view, revision) {
                    Ok(pairs) => self.history.revision_samples.push(RevisionSample {
                        member: self.nodes[node_index].id.0,
                        compacted: view.compact_revision(),
                        revision,
                        pairs,
                    }),
                    Err(details) => {
                        return self
                            .report_violation("compaction must retain later revisions", details);
                    }
                }
            }
        }
    }

    /// A restored backup must have the same keys and leases and a single member, even after a power loss.
    fn maybe_check_backup_restore(&mut self) {
        let present = self.current_members();
        if self.fault_rng.chance(2, 3) || present.is_empty() {
            return;
        }
        let node_index = *self.fault_rng.pick(&present);
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let apply = process.core.applied_state();
        if apply.is_mid_entry() {
            return;
        }
        let view = apply.read_view().keys;
        let same = backup::backup_and_restore(apply, self.fault_rng.derive_rng("backup")).and_then(
            |restored| {
                let restored_view = restored.read_view();
                let leases = (apply.grants(), restored.grants());
                let stores = (view.hash_kv(0), restored_view.keys.hash_kv(0));
                let members = restored_view.cluster.membership.members().count();
                match stores {
                    (Ok(one), Ok(other)) if one.hash == other.hash && members == 1 => {
                        let (one, other) = (
                            view.current_revision(),
                            restored_view.keys.current_revision(),
                        );
                        (one == other && format!("{:?}", leases.0) == format!("{:?}", leases.1))
                            .then_some(())
                            .ok_or_else(|| format!("restored backup differs: revision {other} (original {one}), original and restored leases {leases:?}"))
                    }
                    stores => Err(format!("unexpected restore result: original and restored hashes {stores:?}, {members} members (expected 1)")),
                }
            },
        );
        self.count_event("restores from a backup");
        if let Err(details) = same {
            self.report_violation("backups must restore completely", details);
        }
    }

    fn check_random_bit_flip(&mut self) {
        let present = self.current_members();
        let node_index = *self.fault_rng.pick(&present);
        if let Some((file, byte)) = self.pick_random_file_offset(node_index) {
            let bit = self.fault_rng.below(8) as u8;
            self.check_bit_flip(node_index, &file, byte, bit);
        }
    }

    /// Flips a bit in each byte of the WAL and state files, each time on a fresh copy. Call after the run.
    pub fn check_bit_flip_in_every_byte(&mut self) {
        for (file, bytes) in self.data_files(0) {
            for byte in 0..bytes {
                let bit = self.fault_rng.below(8) as u8;
                self.check_bit_flip(0, &file, byte, bit);
            }
        }
    }

    /// A flipped bit must be harmless or cause an error that names the file.
    fn check_bit_flip(&mut self, node_index: NodeIndex, file: &Path, byte: u64, bit: u8) {
        if file.starts_with(STATE_DIRECTORY) {
            return self.check_checkpoint_bit_flip(node_index, file, byte, bit);
        }
        let directory = Path::new(LOG_DIRECTORY);
        let disk = self.nodes[node_index].disk.deep_copy();
        let intact = match wal::read(&disk, directory) {
            Ok(recovered) => recovered,
            Err(error) => {
                return self
                    .report_violation("an undamaged WAL must be readable", error.to_string());
            }
        };
        disk.flip_bit(file, byte, bit);
        self.count_event("bits flipped");
        let outcome = match wal::open(&disk, directory, self.config.log) {
            Ok(opened) if opened.recovered.entries == intact.entries => Ok("harmless bit flips"),
            Ok(opened) => {
                let (left, all) = (opened.recovered.entries.len(), intact.entries.len());
                Err(format!(
                    "the corrupted WAL opened without an error, with {left} of {all} entries, which differ from the original entries"
                ))
            }
            Err(WalError::Damaged { file: blamed, .. }) if blamed == file => {
                Ok("corruptions detected")
            }
            Err(error) => Err(error.to_string()),
        };
        match outcome {
            Ok(what) => self.count_event(what),
            Err(details) => {
                let details = format!(
                    "the injected corruption (bit {bit} of byte {byte} in {}) was not reported \
                     correctly: {details}",
                    file.display()
                );
                self.report_violation("corruption on disk must be detected", details);
            }
        }
    }

    /// Corrupt state must never be served: opening or reading it must fail with the file's name.
    fn check_checkpoint_bit_flip(
        &mut self,
        node_index: NodeIndex,
        file: &Path,
        byte: u64,
        bit: u8,
    ) {
        let disk = self.nodes[node_index].disk.deep_copy();
        let Ok(intact) = open_checkpoint(&disk.deep_copy()) else {
            return self.report_violation(
                "an undamaged checkpoint must open",
                file.display().to_string(),
            );
        };
        let intact = state_fingerprint(&intact);
        disk.flip_bit(file, byte, bit);
        self.count_event("bits flipped");
        self.count_event("bits flipped in the state");
        let outcome = match open_checkpoint(&disk) {
            Ok(opened) => match state_fingerprint(&opened) {
                hash if hash.is_ok() && hash == intact => Ok("harmless bit flips"),
                Ok(hash) => Err(format!(
                    "the corrupted checkpoint opened without an error: fingerprint {hash:?}, expected {intact:?}"
                )),
                Err(error) => check_error_names_file(&error.to_string(), file),
            },
            Err(error) => check_error_names_file(&error.to_string(), file),
        };
        match outcome {
            Ok(what) => self.count_event(what),
            Err(details) => {
                let details = format!(
                    "the injected corruption (bit {bit} of byte {byte} in {}) was not reported \
                     correctly: {details}",
                    file.display()
                );
                self.report_violation("corruption on disk must be detected", details);
            }
        }
    }

    fn pick_random_file_offset(&mut self, node_index: NodeIndex) -> Option<(PathBuf, u64)> {
        let files = self.data_files(node_index);
        if files.is_empty() {
            return None;
        }
        let (file, bytes) = self.fault_rng.pick(&files).clone();
        Some((file, self.fault_rng.below(bytes)))
    }

    /// Returns the non-empty WAL and state files with their lengths.
    fn data_files(&self, node_index: NodeIndex) -> Vec<(PathBuf, u64)> {
        let is_log = |path: &Path| {
            path.extension().is_some_and(|ending| ending == "wal")
                || path.starts_with(STATE_DIRECTORY)
        };
        let files = self.nodes[node_index].disk.files().into_iter();
        files
            .filter(|(path, bytes)| *bytes > 0 && is_log(path))
            .collect()
    }
}

/// All pairs of a revision, as a client would read them.
fn pairs_at(view: &View, revision: i64) -> Result<Vec<KeyValuePair>, String> {
    let request = wire::range_request(&KeySpan::all_keys(), revision, true, 0);
    let reply = view.range(&request).map_err(|error| error.to_string())?;
    let header = ResponseHeader::default().encode_to_vec();
    let bytes = reply.encode(Some(&header));
    let message = RangeResponse::decode(bytes).map_err(|error| error.to_string())?;
    Ok(message.kvs.iter().map(wire::pair_from_proto).collect())
}

/// Opens the checkpoint as a starting member would.
fn open_checkpoint(disk: &Disk) -> Result<Apply, OpenError> {
    let recovered = wal::read(disk, Path::new(LOG_DIRECTORY))
        .expect("the WAL must be readable, as no damage was injected into it");
    let directory = CheckpointDir::new(disk.clone(), STATE_DIRECTORY.into());
    let local = LocalIdentity {
        member: MemberId(1),
        first_request: RequestId(0),
    };
    checkpoint::open(&directory, recovered, local).map(|opened| opened.apply)
}

fn state_fingerprint(apply: &Apply) -> Result<(HashKv, String, String), StoreReadError> {
    let hash = apply.read_view().keys.hash_kv(0)?;
    let (cluster, grants) = (apply.cluster(), apply.grants());
    Ok((hash, format!("{cluster:?}"), format!("{grants:?}")))
}

/// A corruption error must include the file name and an offset.
fn check_error_names_file(error: &str, file: &Path) -> Result<&'static str, String> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    if error.contains(&*name) && error.contains("offset") {
        Ok("corruptions detected")
    } else {
        Err(error.to_owned())
    }
}
