//! Snapshot transfers to lagging followers.
//!
//! As in the server, the sender streams chunks. The receiver writes them to disk, loads the snapshot, makes
//! it durable and passes it to the core. Other events and faults can happen between these steps.
//!
//! Transfers alternate between etcd's database format and our own files. Some of the latter are corrupted in
//! transit.
//!
//! Connections behave like TCP: a partition stalls them, a reset or process exit breaks them, and after a
//! power loss they time out. The server's `SnapshotSlot` decides which transfer a member receives.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_member::apply::{Apply, StateDigest};
use kvorum_member::backend::{BackendEncoder, BackendError, BackendExport, BackendSizer};
use kvorum_member::checkpoint::ReceiveError;
use kvorum_member::checkpoint::stream::{
    SendStep, SnapshotStreamDecoder, SnapshotStreamEncoder, SnapshotStreamError,
};
use kvorum_member::consensus::SnapshotNumber;
use kvorum_member::core::CoreInput;
use kvorum_member::snapshot_slot::SlotAdmission;
use kvorum_proto::ids::{LogIndex, MemberId, Moment, Term};
use kvorum_proto::raftpb::Message;
use kvorum_storage::bolt::FileLayout;
use kvorum_storage::checkpoint::RECEIVING_NAME;
use kvorum_storage::vfs::{FILE_MODE, OpenMode, Vfs as _, VfsFile as _};

use super::node::NodeIndex;
use super::process::MemberProcess;
use super::{FaultDrill, FaultIntensity, STATE_DIRECTORY, SimEvent, Simulation};
use crate::disk::{Disk, DiskFault};

/// Pairs measured, or bytes encoded, per step of exporting a snapshot.
const STEP: usize = 1 << 16;
/// TCP retransmission interval.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// Either side aborts a transfer that makes no progress for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time until TCP keep-alive tells an idle sender that its peer lost power.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Large snapshots use larger chunks, or they would never finish on a slow link.
const CHUNKS_MAX: usize = 64;
/// One connection in this many breaks mid-transfer.
const BREAKS_ONE_IN: u64 = 10;

/// One step in this many of loading a received snapshot takes seconds.
const SLOW_LOAD_ONE_IN: u64 = 20;

/// One native snapshot stream in this many has a bit flipped.
const CORRUPTED_ONE_IN: u64 = 8;

/// One snapshot transfer in this many gets a targeted fault.
const FAULT_ONE_IN: u64 = 3;

pub(super) type TransferId = u64;

/// The sender's state of one snapshot transfer.
pub(super) struct SnapshotTransfer {
    from: NodeIndex,
    to: NodeIndex,
    /// The sender's boot number.
    sender: u64,
    /// The receiver's boot number, once connected.
    receiver: Option<u64>,
    /// Identifies the snapshot to the sender's consensus.
    number: SnapshotNumber,
    message: Box<Message>,
    form: SimSnapshotFormat,
    file: SnapshotPayload,
    is_corrupted: bool,
    /// Snapshot bytes that the receiver has written.
    sent: usize,
    sent_at: Moment,
    /// Digest of the sender's state.
    digest: Option<StateDigest>,
    /// The share of the snapshot, in thousandths, after which the connection breaks.
    breaks_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SimSnapshotFormat {
    Database,
    Files,
}

/// A database is encoded lazily, when its first chunk is sent.
#[expect(clippy::large_enum_variant, reason = "there is one per transfer")]
enum SnapshotPayload {
    Sized {
        state: BackendExport,
        layout: FileLayout,
    },
    Encoded(Vec<u8>),
}

/// The receiver's progress with a snapshot.
pub(super) enum IncomingSnapshot {
    Streaming {
        transfer: TransferId,
        last_chunk_at: Moment,
        /// The stream decoder, if the snapshot is sent as segment files.
        files: Option<Box<SnapshotStreamDecoder<Disk>>>,
    },
    /// The snapshot has fully arrived, but is not yet durable.
    Arrived(ReceivedSnapshot),
    /// The snapshot was passed to the core for installation.
    Installing,
}

/// A complete snapshot that is not yet durable.
pub(super) enum ReceivedSnapshot {
    /// A snapshot received as a database file, not loaded yet.
    Database,
    /// A snapshot received as segment files, not loaded yet.
    Files(Box<SnapshotStreamDecoder<Disk>>),
    Loaded(Box<Apply>),
}

impl Simulation {
    /// Starts a snapshot transfer. The sender is notified of its result later.
    pub(super) fn send_snapshot(
        &mut self,
        from: NodeIndex,
        number: SnapshotNumber,
        message: Box<Message>,
        state: BackendExport,
    ) {
        let Some(to) = self.node_index_by_id(MemberId(message.to())) else {
            return self.report_violation(
                "messages must be addressed to known members",
                format!("snapshot has an unknown recipient: {message:?}"),
            );
        };
        let Some(process) = &self.nodes[from].process else {
            return;
        };
        if process.routes.route(self.nodes[to].id).is_none() {
            let (boot, received) = (process.boot, false);
            return self.send_to_core(boot, CoreInput::SnapshotSent { number, received });
        }
        let (sender, index) = (process.boot, state.snapshot_metadata().index());
        let apply = process.core.applied_state();
        let digest =
            (apply.applied_index().0 == index && !apply.is_mid_entry()).then(|| apply.digest());
        self.transfers_begun += 1;
        let id = self.transfers_begun;
        let form = match id % 2 {
            0 => SimSnapshotFormat::Database,
            _ => SimSnapshotFormat::Files,
        };
        let is_corrupted = form == SimSnapshotFormat::Files
            && !self.is_recovering
            && self.config.intensity != FaultIntensity::Quiet
            && self.network_rng.chance(1, CORRUPTED_ONE_IN);
        let payload = match form {
            SimSnapshotFormat::Database => BackendSizer::new(&state)
                .finish()
                .map(|layout| SnapshotPayload::Sized { state, layout }),
            SimSnapshotFormat::Files => encode_file_stream(&state).map(SnapshotPayload::Encoded),
        };
        let mut file = match payload {
            Ok(file) => file,
            Err(error) => {
                return self.report_violation("snapshots must be encodable", error.to_string());
            }
        };
        if let (true, SnapshotPayload::Encoded(bytes)) = (is_corrupted, &mut file) {
            let at = self.network_rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << self.network_rng.below(8);
        }
        let bytes = file.length();
        self.count_event("snapshots sent");
        if form == SimSnapshotFormat::Files {
            self.count_event("snapshots sent as files");
        }
        let is_concurrent = |it: &SnapshotTransfer| (it.sender, it.to) == (sender, to);
        if self.transfers.values().any(is_concurrent) {
            self.count_event("concurrent snapshots to the same member");
        }
        self.log.write_line(self.now, || {
            format!(
                "member {from} sends snapshot {id} at index {index} to member {to}, {bytes} bytes"
            )
        });
        let breaks = !self.is_recovering && self.network_rng.chance(1, BREAKS_ONE_IN);
        let transfer = SnapshotTransfer {
            from,
            to,
            sender,
            receiver: None,
            number,
            message,
            form,
            file,
            is_corrupted,
            sent: 0,
            sent_at: self.now,
            digest,
            breaks_at: breaks.then(|| self.network_rng.below(1_000)),
        };
        self.transfers.insert(id, transfer);
        let delay = self.random_peer_latency(from, to)
            + Duration::from_micros(self.network_rng.between(0, 100_000));
        self.schedule(delay, SimEvent::SnapshotChunk { transfer: id });
    }

    pub(super) fn transfer_receiver(&self, id: TransferId) -> Option<NodeIndex> {
        self.transfers.get(&id).map(|transfer| transfer.to)
    }

    pub(super) fn send_next_chunk(&mut self, id: TransferId) {
        let Some(transfer) = self.transfers.get(&id) else {
            return;
        };
        let (from, to, receiver) = (transfer.from, transfer.to, transfer.receiver);
        let (sent, sent_at) = (transfer.sent as u64, transfer.sent_at);
        let breaks_at = transfer.breaks_at;
        if self.node_index_by_boot(transfer.sender).is_none() {
            // The sender lost power, so the receiver has to time out.
            self.transfers.remove(&id);
            return;
        }
        let paused_until = self.nodes[from].paused_until;
        if paused_until > self.now {
            return self.schedule_at(paused_until, SimEvent::SnapshotChunk { transfer: id });
        }
        let receiver_boot = self.nodes[to].process.as_ref().map(|process| process.boot);
        let waits_for_power =
            receiver.is_some() && receiver_boot.is_none() && !self.nodes[to].is_gone;
        let is_cut = self.is_link_cut(from, to) || self.is_link_cut(to, from);
        if waits_for_power || (is_cut && receiver.is_some()) {
            if self.now.since(sent_at) < IDLE_TIMEOUT {
                return self.schedule(RETRANSMISSION, SimEvent::SnapshotChunk { transfer: id });
            }
            self.count_fault("snapshots timed out");
            return self.end_transfer(id, false);
        }
        let is_unreachable = is_cut
            || receiver_boot.is_none()
            || receiver.is_some_and(|it| receiver_boot != Some(it));
        let length = self.transfers[&id].file.length();
        let breaks = breaks_at.is_some_and(|at| sent * 1_000 >= at * length);
        if is_unreachable || breaks {
            self.count_fault("snapshots lost");
            return self.break_transfer(id);
        }
        match receiver {
            None if !self.try_accept_transfer(id, receiver_boot) => self.end_transfer(id, false),
            _ => self.deliver_next_chunk_to_receiver(id),
        }
    }

    /// Accepts a snapshot transfer if no other is in progress, or if the other can be preempted.
    fn try_accept_transfer(&mut self, id: TransferId, boot: Option<u64>) -> bool {
        let transfer = self
            .transfers
            .get_mut(&id)
            .expect("the snapshot transfer must exist, as the caller checked");
        transfer.receiver = boot;
        let (from, to) = (transfer.from, transfer.to);
        let term = Term(transfer.message.term());
        let sender = self.nodes[from].id;
        let Some(process) = &mut self.nodes[to].process else {
            return false;
        };
        if process.view.cluster.membership.is_removed(sender) {
            return false;
        }
        // The drills with deadlines give a snapshot the room that it needs.
        if let Some((resource, shortage)) = process.upkeep.shortage
            && shortage.last_resort_bytes == 0
            && !self.config.drill.is_some_and(FaultDrill::has_deadlines)
        {
            process.input(CoreInput::NoRoomForSnapshot(resource));
            return false;
        }
        if process.note_sender(sender) {
            *self
                .counts
                .entry("snapshots from an unlisted leader")
                .or_default() += 1;
        }
        match (process.snapshot_slot.request(term), &process.incoming) {
            (SlotAdmission::Granted, None) => self.remove_received_database(to),
            (SlotAdmission::Preempting, Some(IncomingSnapshot::Streaming { transfer, .. })) => {
                let before = *transfer;
                self.log.write_line(self.now, || {
                    format!(
                        "member {to}: incoming snapshot {before} is superseded by snapshot {id}"
                    )
                });
                self.count_fault("snapshots preempted");
                self.end_transfer(before, false);
                self.abort_incoming_snapshot(to);
                // A disk fault during the cleanup ends the receiver's transfers.
                return self.transfers.contains_key(&id) && self.try_accept_transfer(id, boot);
            }
            (SlotAdmission::Refused, _) => {
                self.count_event("snapshots rejected by a busy receiver");
                return false;
            }
            (admission, _) => {
                let details = format!("member {to} answered snapshot {id} with {admission:?}");
                self.report_violation("a member must receive one snapshot at a time", details);
                return false;
            }
        }
        let heard = self.now;
        let Some(process) = &mut self.nodes[to].process else {
            return false;
        };
        process.incoming = Some(IncomingSnapshot::Streaming {
            transfer: id,
            last_chunk_at: heard,
            files: None,
        });
        let boot = process.boot;
        self.schedule(
            IDLE_TIMEOUT,
            SimEvent::TransferTimeout { boot, transfer: id },
        );
        self.maybe_inject_transfer_fault(from, to);
        true
    }

    /// Sometimes injects a fault into a snapshot transfer, which is too short for random faults to hit often.
    fn maybe_inject_transfer_fault(&mut self, from: NodeIndex, to: NodeIndex) {
        let spared = self.is_recovering || self.config.intensity == FaultIntensity::Quiet;
        if spared || !self.fault_rng.chance(1, FAULT_ONE_IN) {
            return;
        }
        let faults = [
            DiskFault::CrashBefore,
            DiskFault::CrashAfter,
            DiskFault::IoError,
        ];
        let (fault, call) = (*self.fault_rng.pick(&faults), self.fault_rng.below(60));
        let delay = Duration::from_micros(self.fault_rng.between(100, 20_000));
        let node_index = if self.fault_rng.chance(1, 3) {
            from
        } else {
            to
        };
        if !self.count_and_admit_fault(node_index) {
            return;
        }
        match self.fault_rng.below(4) {
            3 => {
                let until = self.now + Duration::from_millis(self.fault_rng.between(2_000, 9_000));
                self.log_and_count_fault(to, "is cut off during a snapshot transfer", "partitions");
                self.cut_link(from, to, until);
                self.cut_link(to, from, until);
            }
            0 => self.schedule(delay, SimEvent::Kill { node_index }),
            1 => self.schedule(delay, SimEvent::LosePower { node_index }),
            _ => self.schedule_disk_fault(
                node_index,
                self.nodes[node_index].disk.call_count() + call,
                fault,
            ),
        }
    }

    fn deliver_next_chunk_to_receiver(&mut self, id: TransferId) {
        let bytes_max = self.config.chunk_bytes as usize;
        let transfer = self
            .transfers
            .get_mut(&id)
            .expect("the snapshot transfer must exist, as the caller checked");
        let (from, to, offset) = (transfer.from, transfer.to, transfer.sent);
        let (form, snapshot_index) = (transfer.form, transfer.snapshot_index());
        let file = match transfer.encoded_bytes() {
            Ok(file) => file,
            Err(error) => {
                return self.report_violation("snapshots must be encodable", error.to_string());
            }
        };
        let bytes_max = bytes_max.max(file.len().div_ceil(CHUNKS_MAX));
        let end = file.len().min(offset + bytes_max);
        let is_whole = end == file.len();
        let node = &mut self.nodes[to];
        let written = match form {
            SimSnapshotFormat::Database => {
                write_database_chunk(&node.disk, offset as u64, &file[offset..end])
                    .map_err(|error| ChunkWriteError::Refused(error.to_string()))
            }
            SimSnapshotFormat::Files => {
                let process = node.process.as_mut();
                let begins = offset == 0;
                process.map_or(Ok(()), |it| {
                    it.write_snapshot_chunk(snapshot_index, begins, &file[offset..end])
                })
            }
        };
        (transfer.sent, transfer.sent_at) = (end, self.now);
        if let Some(process) = &mut self.nodes[to].process
            && let Some(IncomingSnapshot::Streaming {
                last_chunk_at: heard,
                ..
            }) = &mut process.incoming
        {
            *heard = self.now;
        }
        match written {
            Ok(()) if is_whole => {
                self.log.write_line(self.now, || {
                    format!("member {to}: snapshot {id} has arrived")
                });
                if let Some(process) = &mut self.nodes[to].process {
                    process.mark_snapshot_complete();
                }
                self.schedule_snapshot_load(id);
            }
            Ok(()) => {
                let (low, high) = self.config.chunk_gap_micros;
                let pause = Duration::from_micros(self.network_rng.between(low, high));
                let sending = self.config.transfer_time_per_byte * (end - offset) as u32;
                let delay = self.random_peer_latency(from, to) + pause + sending;
                self.schedule(delay, SimEvent::SnapshotChunk { transfer: id });
            }
            Err(_) if self.nodes[to].disk.is_crashed() => {
                self.on_power_loss(to);
                self.schedule(RETRANSMISSION, SimEvent::SnapshotChunk { transfer: id });
            }
            Err(ChunkWriteError::NotNeeded) => self.discard_stale_snapshot(id),
            Err(ChunkWriteError::Failed(error)) => self.on_receive_error(id, &error, true),
            Err(ChunkWriteError::Refused(why)) => self.reject_snapshot(id, &why),
        }
    }

    /// The snapshot is no newer than the receiver's state.
    fn discard_stale_snapshot(&mut self, id: TransferId) {
        self.count_event("stale snapshots");
        self.abort_incoming_snapshot(self.transfers[&id].to);
        self.end_transfer(id, true);
    }

    fn schedule_snapshot_load(&mut self, transfer: TransferId) {
        let (low, high) = self.config.job_micros;
        let mut delay = Duration::from_micros(self.scheduler_rng.between(low, high));
        // A large store loads for so long that the next leader sends its own snapshot meanwhile.
        let may_be_slow =
            self.config.has_random_faults && self.config.drill.is_none() && !self.is_recovering;
        if may_be_slow && self.fault_rng.chance(1, SLOW_LOAD_ONE_IN) {
            delay += Duration::from_millis(self.fault_rng.between(500, 3_000));
        }
        self.schedule(delay, SimEvent::LoadSnapshot { transfer });
    }

    /// Loads the snapshot on the first call, and persists it on the second.
    pub(super) fn load_or_persist_received_snapshot(&mut self, id: TransferId) {
        let Some(transfer) = self.transfers.get(&id) else {
            return;
        };
        let (to, digest) = (transfer.to, transfer.digest);
        let snapshot_index = transfer.snapshot_index();
        let node = &mut self.nodes[to];
        let Some(process) = node.process.as_mut() else {
            return;
        };
        let reads_failed = node.disk.fault_counts().failed_reads;
        let loaded = match process.incoming.take() {
            Some(IncomingSnapshot::Arrived(ReceivedSnapshot::Loaded(state))) => {
                return self.persist_and_install_snapshot(id, state);
            }
            Some(IncomingSnapshot::Arrived(ReceivedSnapshot::Files(files))) => {
                process.finish_snapshot_stream(*files).map(Some)
            }
            other => {
                process.incoming = other;
                process.load_received_database(&node.disk, snapshot_index)
            }
        };
        match loaded {
            Ok(None) => self.discard_stale_snapshot(id),
            Ok(Some(_)) if self.transfers[&id].is_corrupted => {
                let details = format!("member {to} accepted corrupted snapshot {id}");
                self.report_violation("corrupted snapshots must be rejected", details);
            }
            Ok(Some(state)) if digest.is_some_and(|sent| sent != state.digest()) => {
                let details = format!(
                    "member {to} loaded a state that differs from the sender's snapshot at {snapshot_index:?}"
                );
                self.report_violation("snapshots must match the sender's state", details);
            }
            Ok(Some(state)) => {
                process.incoming = Some(IncomingSnapshot::Arrived(ReceivedSnapshot::Loaded(
                    Box::new(state),
                )));
                self.schedule_snapshot_load(id);
            }
            Err(error) => {
                let disk_is_healthy = node.disk.fault_counts().failed_reads == reads_failed;
                self.on_receive_error(id, &error, disk_is_healthy);
            }
        }
    }

    fn persist_and_install_snapshot(&mut self, id: TransferId, mut state: Box<Apply>) {
        let transfer = &self.transfers[&id];
        let (to, message) = (transfer.to, transfer.message.clone());
        let Some(process) = &mut self.nodes[to].process else {
            return;
        };
        match process.persist_snapshot(&mut state) {
            Ok(is_new) => {
                process.incoming = is_new.then_some(IncomingSnapshot::Installing);
                process.snapshot_slot.on_transfer_ended(is_new);
                if is_new {
                    process.install_snapshot(message, state);
                    self.maybe_arm_install_crash(to);
                } else {
                    self.count_event("stale snapshots");
                }
                self.remove_received_database(to);
                self.end_transfer(id, true);
            }
            Err(error) => self.on_receive_error(id, &error, true),
        }
    }

    /// Reports a violation unless an injected fault explains the error.
    fn on_receive_error(&mut self, id: TransferId, error: &ReceiveError, disk_is_healthy: bool) {
        let to = self.transfers[&id].to;
        match error {
            _ if self.nodes[to].disk.is_crashed() => self.on_power_loss(to),
            _ if error.is_fatal_disk_error() => self.stop_after_disk_error(to, error),
            error if self.transfers[&id].is_corrupted => {
                self.count_fault("snapshots corrupted");
                self.reject_snapshot(id, &error.to_string());
            }
            ReceiveError::State(_) | ReceiveError::Stream(SnapshotStreamError::Write(_)) => {
                self.reject_snapshot(id, &error.to_string());
            }
            error if disk_is_healthy => {
                let details = format!("member {to} cannot load an intact snapshot: {error}");
                self.report_violation("a snapshot that arrived intact must load", details);
            }
            error => self.reject_snapshot(id, &error.to_string()),
        }
    }

    fn reject_snapshot(&mut self, id: TransferId, why: &str) {
        let to = self.transfers[&id].to;
        self.log.write_line(self.now, || {
            format!("member {to} refuses snapshot {id}: {why}")
        });
        self.record_disk_fault_coverage(to);
        self.count_event("snapshots rejected");
        self.end_transfer(id, false);
        self.abort_incoming_snapshot(to);
    }

    fn abort_incoming_snapshot(&mut self, node_index: NodeIndex) {
        let process = self.nodes[node_index].process.as_mut();
        if let Some(IncomingSnapshot::Streaming {
            files: Some(files), ..
        }) = process.and_then(MemberProcess::give_up_incoming_snapshot)
            && let Err(error) = files.abort()
        {
            return self.stop_after_disk_error(node_index, &error);
        }
        self.remove_received_database(node_index);
    }

    fn remove_received_database(&mut self, node_index: NodeIndex) {
        // Removing the received database file is best effort, as in the server.
        let _ = self.nodes[node_index]
            .disk
            .remove(&received_database_path());
        if self.nodes[node_index].disk.is_crashed() {
            self.on_power_loss(node_index);
        }
    }

    /// Ends a snapshot transfer and reports the result to the sender.
    fn end_transfer(&mut self, id: TransferId, received: bool) {
        let Some(transfer) = self.transfers.remove(&id) else {
            return;
        };
        let (from, to) = (transfer.to, transfer.from);
        let delay = self.random_peer_latency(from, to) + self.time_until_link_heals(from, to);
        let (boot, number) = (transfer.sender, transfer.number);
        self.schedule(
            delay,
            SimEvent::Input {
                boot,
                input: CoreInput::SnapshotSent { number, received },
            },
        );
    }

    /// Breaks a snapshot transfer's connection and notifies both sides.
    fn break_transfer(&mut self, id: TransferId) {
        let Some(transfer) = self.transfers.get(&id) else {
            return;
        };
        let (from, to, receiver) = (transfer.from, transfer.to, transfer.receiver);
        self.end_transfer(id, false);
        if let Some(boot) = receiver {
            let delay = self.random_peer_latency(from, to) + self.time_until_link_heals(from, to);
            self.schedule(delay, SimEvent::TransferBroken { boot, transfer: id });
        }
    }

    pub(super) fn on_transfer_broken(&mut self, boot: u64, id: TransferId) {
        let Some(node_index) = self.node_index_by_boot(boot) else {
            return;
        };
        if let Some(process) = &self.nodes[node_index].process
            && matches!(process.incoming, Some(IncomingSnapshot::Streaming { transfer, .. }) if transfer == id)
        {
            self.abort_incoming_snapshot(node_index);
        }
    }

    pub(super) fn abort_transfer_if_stalled(&mut self, boot: u64, id: TransferId) {
        let process = self.process_by_boot(boot);
        let Some(IncomingSnapshot::Streaming {
            transfer,
            last_chunk_at: heard,
            ..
        }) = process.and_then(|process| process.incoming.as_ref())
        else {
            return;
        };
        if *transfer != id {
            return;
        }
        let until = *heard + IDLE_TIMEOUT;
        if until > self.now {
            return self.schedule_at(until, SimEvent::TransferTimeout { boot, transfer: id });
        }
        self.count_fault("snapshots timed out");
        self.on_transfer_broken(boot, id);
        self.end_transfer(id, false);
    }

    /// Breaks a member's incomplete transfers. Complete snapshots are still installed.
    pub(super) fn break_transfers(&mut self, node_index: NodeIndex) {
        let mut broken = self.transfers_involving(node_index);
        broken.retain(|id| !self.is_transfer_complete(*id));
        for id in broken {
            self.count_fault("snapshots lost");
            self.break_transfer(id);
        }
    }

    /// Fails snapshot transfers whose receiver crashed before acknowledging them. Without a connection reset,
    /// senders only notice through TCP keep-alive.
    pub(super) fn fail_unacknowledged_transfers(&mut self, node_index: NodeIndex, is_reset: bool) {
        let delay = if is_reset { Duration::ZERO } else { KEEPALIVE };
        for id in self.transfers_involving(node_index) {
            let transfer = &self.transfers[&id];
            if transfer.to == node_index && self.is_transfer_complete(id) {
                let (boot, number) = (transfer.sender, transfer.number);
                self.transfers.remove(&id);
                let received = false;
                self.schedule(
                    delay,
                    SimEvent::Input {
                        boot,
                        input: CoreInput::SnapshotSent { number, received },
                    },
                );
            }
        }
    }

    pub(super) fn is_sending_snapshot(&self, boot: u64) -> bool {
        let mut transfers = self.transfers.values();
        transfers.any(|transfer| transfer.sender == boot && transfer.sent > 0)
    }

    fn transfers_involving(&self, node_index: NodeIndex) -> Vec<TransferId> {
        let is_involved =
            |transfer: &SnapshotTransfer| transfer.from == node_index || transfer.to == node_index;
        let transfers = self.transfers.iter();
        transfers
            .filter(|(_, transfer)| is_involved(transfer))
            .map(|(id, _)| *id)
            .collect()
    }

    fn is_transfer_complete(&self, id: TransferId) -> bool {
        let transfer = &self.transfers[&id];
        matches!(&transfer.file, SnapshotPayload::Encoded(bytes) if bytes.len() == transfer.sent)
    }

    fn time_until_link_heals(&self, from: NodeIndex, to: NodeIndex) -> Duration {
        let until = self.cuts.get(&(from, to)).copied().unwrap_or_default();
        until.since(self.now)
    }
}

pub(super) enum ChunkWriteError {
    /// The snapshot is not needed: the receiver's state is at least as new.
    NotNeeded,
    /// The chunk is invalid, or the receiver's disk failed.
    Failed(ReceiveError),
    /// Writing the database file failed, which is not fatal.
    Refused(String),
}

impl SnapshotPayload {
    fn length(&self) -> u64 {
        match self {
            SnapshotPayload::Sized { layout, .. } => layout.file_bytes(),
            SnapshotPayload::Encoded(bytes) => bytes.len() as u64,
        }
    }
}

impl MemberProcess {
    fn write_snapshot_chunk(
        &mut self,
        snapshot_index: LogIndex,
        begins: bool,
        bytes: &[u8],
    ) -> Result<(), ChunkWriteError> {
        let begun = if begins {
            Some(
                self.begin_snapshot_stream(snapshot_index)
                    .map_err(ChunkWriteError::Failed)?,
            )
        } else {
            None
        };
        let Some(IncomingSnapshot::Streaming { files, .. }) = &mut self.incoming else {
            return Ok(());
        };
        if let Some(begun) = begun {
            *files = Some(Box::new(begun.ok_or(ChunkWriteError::NotNeeded)?));
        }
        let files = files.as_mut();
        files.map_or(Ok(()), |it| {
            it.push_bytes(bytes).map_err(ChunkWriteError::Failed)
        })
    }

    fn give_up_incoming_snapshot(&mut self) -> Option<IncomingSnapshot> {
        self.snapshot_slot.on_transfer_ended(false);
        self.incoming.take()
    }

    fn mark_snapshot_complete(&mut self) {
        self.snapshot_slot.on_fully_received();
        let files = match self.incoming.take() {
            Some(IncomingSnapshot::Streaming { files, .. }) => files,
            _ => None,
        };
        let arrived = files.map_or(ReceivedSnapshot::Database, ReceivedSnapshot::Files);
        self.incoming = Some(IncomingSnapshot::Arrived(arrived));
    }
}

impl SnapshotTransfer {
    fn snapshot_index(&self) -> LogIndex {
        let metadata = self.message.snapshot.as_ref();
        let metadata = metadata.and_then(|snapshot| snapshot.metadata.clone());
        LogIndex(metadata.unwrap_or_default().index())
    }

    /// Encodes the snapshot on first use.
    fn encoded_bytes(&mut self) -> Result<&[u8], BackendError> {
        if let SnapshotPayload::Sized { state, layout } = &self.file {
            self.file = SnapshotPayload::Encoded(encode_database(state, *layout)?);
        }
        match &self.file {
            SnapshotPayload::Encoded(bytes) => Ok(bytes),
            SnapshotPayload::Sized { .. } => Ok(&[]),
        }
    }
}

fn encode_file_stream(state: &BackendExport) -> Result<Vec<u8>, BackendError> {
    let (mut bytes, mut sending) = (Vec::new(), SnapshotStreamEncoder::new(state));
    loop {
        match sending.step()? {
            SendStep::Read(_) => {}
            SendStep::Bytes(more) => bytes.extend_from_slice(&more),
            SendStep::End => return Ok(bytes),
        }
    }
}

fn encode_database(state: &BackendExport, layout: FileLayout) -> Result<Vec<u8>, BackendError> {
    let mut bytes = Vec::new();
    let mut encoding = BackendEncoder::new(state, layout)?;
    while let Some(blob) = encoding.next_chunk(STEP)? {
        bytes.extend_from_slice(&blob);
    }
    Ok(bytes)
}

pub(super) fn received_database_path() -> PathBuf {
    Path::new(STATE_DIRECTORY).join(RECEIVING_NAME)
}

fn write_database_chunk(disk: &Disk, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let path = received_database_path();
    let mode = match offset {
        0 => {
            if disk.exists(&path)? {
                disk.remove(&path)?;
            }
            OpenMode::CreateNew { mode: FILE_MODE }
        }
        _ => OpenMode::ReadWrite,
    };
    disk.open(&path, mode)?.write_at(offset, bytes)
}
