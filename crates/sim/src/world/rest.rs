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

use kvorum_member::apply::{Apply, Local};
use kvorum_member::checkpoint::{self, OpenError};
use kvorum_mvcc::{HashKv, ReadError, View};
use kvorum_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use kvorum_storage::checkpoint::Directory;
use kvorum_storage::wal::{self, WalError};
use prost::Message as _;

use super::node::Place;
use super::process::Process;
use super::{LOG_DIRECTORY, STATE_DIRECTORY, World, agreed, backup, client, wire};
use crate::disk::Disk;
use crate::history::{Kept, Keys, Outcome, Pair};

/// Exceeds the longest pause, hang, lease TTL and revoke retry combined.
const REST: Duration = Duration::from_secs(40);
/// Enough for a start without faults.
const RESTART: Duration = Duration::from_secs(8);
/// How many single bits are flipped in copies of the log.
const FLIPS: u64 = 3;

/// Time limit for electing a leader after faults stop.
const RECOVERY_MAX: Duration = Duration::from_secs(15);
/// Time limit for the first write after that. Allows for a hung disk job, request timeouts and quota
/// recovery.
const WRITE_MAX: Duration = Duration::from_secs(30);

impl World {
    pub(super) fn rest(&mut self) {
        self.is_resting = true;
        self.disk_work = (self.nodes[0].disk.calls(), self.jobs);
        self.cuts.clear();
        self.lags.clear();
        self.end_drill();
        for node in &mut self.nodes {
            node.hang = None;
            node.slow_until = self.now;
            node.stalled_until = self.now;
            node.disk.forget_plan();
            node.disk.set_capacity(u64::MAX);
        }
        self.log.line(self.now, || "faults and workloads stop".to_owned());
        for node_index in self.present() {
            // This disk has already dropped acknowledged writes.
            if self.nodes[node_index].disk.lies() {
                self.cut_power(node_index);
            }
        }
        self.recover();
        self.take_a_write();
        self.run_until(self.now + REST);
        let Some(before) = self.rested() else { return };
        self.history.rested_at = Some(before.0);
        for node_index in self.present() {
            // Trials always end with a power loss, the stricter test.
            if self.mix.disturbs && self.schedule.chance(1, 2) {
                self.kill_for(node_index, "killed for the final restart");
            } else {
                self.nodes[node_index].disk.crash();
                self.lose_power(node_index);
            }
        }
        // An election may take several rounds, so it has its own time limit.
        self.await_leader();
        self.run_until(self.now + RESTART);
        let after = self.rested();
        if after.as_ref() != Some(&before) {
            return self.violated(
                "the same state after a restart",
                format!("{before:?}, then {after:?}"),
            );
        }
        self.read_back();
        self.read_what_is_kept();
        self.restore_a_backup();
        for node_index in self.present() {
            self.kill(node_index);
        }
        for _ in 0..FLIPS {
            self.flip_a_bit();
        }
    }

    fn recover(&mut self) {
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
        while self.violations.is_empty() && !self.is_led() {
            if self.now.since(from) > RECOVERY_MAX {
                let details = format!("no leader {RECOVERY_MAX:?} after the last fault");
                return self.violated("the cluster serves again when faults end", details);
            }
            self.run_until(self.now + Duration::from_millis(100));
        }
    }

    fn is_led(&self) -> bool {
        // Ignore removed members: they may have campaigned in a later term without reaching a peer.
        let present = self.present().into_iter();
        let processes = present.filter_map(|node_index| self.nodes[node_index].process.as_ref());
        let terms = processes.map(|process| process.core.status().leadership.term);
        let term = terms.max().unwrap_or_default();
        let leads = |process: &Process| {
            let leadership = process.core.status().leadership;
            leadership.settled && leadership.term == term
        };
        self.nodes
            .iter()
            .any(|node| node.process.as_ref().is_some_and(leads))
    }

    /// Returns the members that were launched and are neither removed nor wiped, running or not.
    fn present(&self) -> Vec<Place> {
        (0..self.nodes.len())
            .filter(|node_index| self.nodes[*node_index].is_called && !self.nodes[*node_index].is_gone)
            .collect()
    }

    /// Checks that all members have converged, and returns their revision and hash.
    fn rested(&mut self) -> Option<(i64, HashKv)> {
        if !self.violations.is_empty() {
            return None;
        }
        let present = self.present();
        let last = present
            .iter()
            .filter_map(|node_index| self.nodes[*node_index].process.as_ref())
            .map(|process| process.core.status().last)
            .max();
        let mut states = Vec::new();
        for node_index in &present {
            match self.rested_one(*node_index, last) {
                Ok(state) => states.push(state),
                Err((property, details)) => {
                    let details = format!("member {node_index}: {details}");
                    self.violated(property, details);
                    return None;
                }
            }
        }
        if !self.is_led() {
            let details = "no leader".to_owned();
            self.violated("the member recovers when faults end", details);
            return None;
        }
        let memberships = present.iter().filter_map(|node_index| {
            let process = self.nodes[*node_index].process.as_ref()?;
            let membership = &process.view.cluster.roster;
            let members: Vec<_> = membership.members().cloned().collect();
            Some((members, membership.removed().collect::<Vec<_>>()))
        });
        let memberships: Vec<_> = memberships.collect();
        if memberships.windows(2).any(|two| two[0] != two[1]) {
            self.violated("membership is consistent", format!("{memberships:?}"));
            return None;
        }
        for node_index in present {
            self.compare_states(node_index);
        }
        let first = states.first().copied();
        if states.iter().any(|state| Some(state) != first.as_ref()) {
            self.violated("the same store on all members", format!("{states:?}"));
            return None;
        }
        first
    }

    /// Returns the member's revision and hash, or the violated property.
    fn rested_one(
        &self,
        node_index: Place,
        last: Option<LogIndex>,
    ) -> Result<(i64, HashKv), (&'static str, String)> {
        let recovers = |details| ("the member recovers when faults end", details);
        let Some(process) = &self.nodes[node_index].process else {
            return Err(recovers("process is down".to_owned()));
        };
        if Some(process.view.applied) < last {
            let status = process.core.status();
            return Err(recovers(format!(
                "log is not applied up to {last:?}: {status:?}"
            )));
        }
        if !process.core.apply().grants().is_empty() {
            let details = "leases still exist long after their last keep-alive".to_owned();
            return Err(("abandoned leases expire", details));
        }
        agreed::one_membership(process).map_err(|details| ("membership is consistent", details))?;
        let view = &process.view.keys;
        match view.hash_kv(0) {
            Ok(hash) => Ok((view.current_revision(), hash)),
            Err(error) => Err(recovers(error.to_string())),
        }
    }

    fn read_back(&mut self) {
        let reader = self.present().first().copied();
        let Some(boot) = reader.and_then(|node_index| self.serving(node_index)) else {
            return;
        };
        let operation = self.send(0, boot, client::read_all(0));
        self.run_until(self.now + RESTART);
        let read = &self.history.operations[operation];
        if !matches!(read.outcome, Outcome::Replied(_)) {
            let details = format!("{read:?}");
            self.violated("everything can be read back", details);
        }
    }

    /// Retries a write until it is acknowledged, or reports a violation on timeout.
    fn take_a_write(&mut self) {
        let from = self.now;
        while self.violations.is_empty() {
            if self.now.since(from) > WRITE_MAX {
                let details = format!("no write was acknowledged {WRITE_MAX:?} after an election");
                return self.violated("the cluster serves again when faults end", details);
            }
            let node_index = self.any_member();
            let serving = self.serving(node_index);
            let is_free = self.clients[0].waits_for.is_none();
            let Some(boot) = serving.filter(|_| is_free) else {
                self.run_until(self.now + Duration::from_millis(100));
                continue;
            };
            let request = self.clients[0].probe(&mut self.traffic);
            let operation = self.send(0, boot, request);
            self.run_until(self.now + Duration::from_millis(500));
            if matches!(
                self.history.operations[operation].outcome,
                Outcome::Replied(_)
            ) {
                return;
            }
        }
    }

    /// Records each member's contents at its oldest, middle and newest revision.
    fn read_what_is_kept(&mut self) {
        for node_index in self.present() {
            let Some(process) = &self.nodes[node_index].process else {
                continue;
            };
            let view = &process.view.keys;
            let (oldest, newest) = (view.compact_revision().max(1), view.current_revision());
            for revision in [oldest, (oldest + newest) / 2, newest] {
                match pairs_at(view, revision) {
                    Ok(pairs) => self.history.kept.push(Kept {
                        member: self.nodes[node_index].id.0,
                        compacted: view.compact_revision(),
                        revision,
                        pairs,
                    }),
                    Err(details) => return self.violated("compaction retains later revisions", details),
                }
            }
        }
    }

    /// A restored backup must have the same keys and leases and a single member, even after a power loss.
    fn restore_a_backup(&mut self) {
        let present = self.present();
        if self.weather.chance(2, 3) || present.is_empty() {
            return;
        }
        let node_index = *self.weather.pick(&present);
        let Some(process) = &self.nodes[node_index].process else {
            return;
        };
        let apply = process.core.apply();
        let view = apply.read_view().keys;
        let same = backup::restore(apply, self.weather.split("backup")).and_then(|restored| {
            let restored_view = restored.read_view();
            let leases = (apply.grants(), restored.grants());
            let stores = (view.hash_kv(0), restored_view.keys.hash_kv(0));
            let members = restored_view.cluster.roster.members().count();
            match stores {
                (Ok(one), Ok(other)) if one.hash == other.hash && members == 1 => {
                    let (one, other) = (view.current_revision(), restored_view.keys.current_revision());
                    (one == other && format!("{:?}", leases.0) == format!("{:?}", leases.1))
                        .then_some(())
                        .ok_or_else(|| format!("revision {other} instead of {one}, {leases:?}"))
                }
                stores => Err(format!("{stores:?}, {members} members")),
            }
        });
        self.count("restores from a backup");
        if let Err(details) = same {
            self.violated("backups restore completely", details);
        }
    }

    fn flip_a_bit(&mut self) {
        let present = self.present();
        let node_index = *self.weather.pick(&present);
        if let Some((file, byte)) = self.pick_a_byte(node_index) {
            let bit = self.weather.below(8) as u8;
            self.judge_flip(node_index, &file, byte, bit);
        }
    }

    /// Flips a bit in each byte of the WAL and state files, each time on a fresh copy. Call after the run.
    pub fn damage_every_byte(&mut self) {
        for (file, bytes) in self.log_files(0) {
            for byte in 0..bytes {
                let bit = self.weather.below(8) as u8;
                self.judge_flip(0, &file, byte, bit);
            }
        }
    }

    /// A flipped bit must be harmless or cause an error that names the file.
    fn judge_flip(&mut self, node_index: Place, file: &Path, byte: u64, bit: u8) {
        if file.starts_with(STATE_DIRECTORY) {
            return self.judge_state_flip(node_index, file, byte, bit);
        }
        let directory = Path::new(LOG_DIRECTORY);
        let disk = self.nodes[node_index].disk.copy();
        let intact = match wal::read(&disk, directory) {
            Ok(recovered) => recovered,
            Err(error) => return self.violated("the undamaged WAL is readable", error.to_string()),
        };
        disk.flip_bit(file, byte, bit);
        self.count("bits flipped");
        let outcome = match wal::open(&disk, directory, self.mix.log) {
            Ok(opened) if opened.recovered.entries == intact.entries => {
                Ok("harmless bit flips")
            }
            Ok(opened) => {
                let (left, all) = (opened.recovered.entries.len(), intact.entries.len());
                Err(format!("{left} of {all} entries are left"))
            }
            Err(WalError::Damaged { file: blamed, .. }) if blamed == file => Ok("corruptions detected"),
            Err(error) => Err(error.to_string()),
        };
        match outcome {
            Ok(what) => self.count(what),
            Err(details) => {
                let details = format!("bit {bit} of byte {byte} in {}: {details}", file.display());
                self.violated("corruption on disk is detected", details);
            }
        }
    }

    /// Corrupt state must never be served: opening or reading it must fail with the file's name.
    fn judge_state_flip(&mut self, node_index: Place, file: &Path, byte: u64, bit: u8) {
        let disk = self.nodes[node_index].disk.copy();
        let Ok(intact) = open_state(&disk.copy()) else {
            return self.violated("the undamaged checkpoint opens", file.display().to_string());
        };
        let intact = hashes(&intact);
        disk.flip_bit(file, byte, bit);
        self.count("bits flipped");
        self.count("bits flipped in the state");
        let outcome = match open_state(&disk) {
            Ok(opened) => match hashes(&opened) {
                hash if hash.is_ok() && hash == intact => Ok("harmless bit flips"),
                Ok(hash) => Err(format!("{hash:?} is served, {intact:?} was written")),
                Err(error) => blames(&error.to_string(), file),
            },
            Err(error) => blames(&error.to_string(), file),
        };
        match outcome {
            Ok(what) => self.count(what),
            Err(details) => {
                let details = format!("bit {bit} of byte {byte} in {}: {details}", file.display());
                self.violated("corruption on disk is detected", details);
            }
        }
    }

    fn pick_a_byte(&mut self, node_index: Place) -> Option<(PathBuf, u64)> {
        let files = self.log_files(node_index);
        if files.is_empty() {
            return None;
        }
        let (file, bytes) = self.weather.pick(&files).clone();
        Some((file, self.weather.below(bytes)))
    }

    /// Returns the non-empty WAL and state files with their lengths.
    fn log_files(&self, node_index: Place) -> Vec<(PathBuf, u64)> {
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
fn pairs_at(view: &View, revision: i64) -> Result<Vec<Pair>, String> {
    let request = wire::range(&Keys::all(), revision, true, 0);
    let reply = view.range(&request).map_err(|error| error.to_string())?;
    let header = ResponseHeader::default().encode_to_vec();
    let bytes = reply.encode(Some(&header));
    let message = RangeResponse::decode(bytes).map_err(|error| error.to_string())?;
    Ok(message.kvs.iter().map(wire::pair).collect())
}

/// Opens the checkpoint as a starting member would.
fn open_state(disk: &Disk) -> Result<Apply, OpenError> {
    let recovered = wal::read(disk, Path::new(LOG_DIRECTORY)).expect("the WAL is undamaged");
    let directory = Directory::new(disk.clone(), STATE_DIRECTORY.into());
    let local = Local {
        member: MemberId(1),
        first_request: RequestId(0),
    };
    checkpoint::open(&directory, recovered, local).map(|opened| opened.apply)
}

fn hashes(apply: &Apply) -> Result<(HashKv, String, String), ReadError> {
    let hash = apply.read_view().keys.hash_kv(0)?;
    let (cluster, grants) = (apply.cluster(), apply.grants());
    Ok((hash, format!("{cluster:?}"), format!("{grants:?}")))
}

/// A corruption error must include the file name and an offset.
fn blames(error: &str, file: &Path) -> Result<&'static str, String> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    if error.contains(&*name) && error.contains("offset") {
        Ok("corruptions detected")
    } else {
        Err(error.to_owned())
    }
}
