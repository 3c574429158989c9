//! Snapshot transfers to lagging followers.
//!
//! As in the server, the sender streams chunks. The receiver writes them to disk, loads the snapshot, makes
//! it durable and passes it to the core. Other events and faults can happen between these steps.
//!
//! Transfers alternate between etcd's database format and our own files. Some of the latter are corrupted in
//! transit.
//!
//! Connections behave like TCP: a partition stalls them, a reset or process exit breaks them, and after a
//! power loss they time out. A member receives one snapshot at a time. An incomplete transfer is preempted by
//! one from the same or a later term.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_member::apply::{Apply, Digest};
use kvorum_member::backend::{Backend, BackendError, Encoding, Sizing};
use kvorum_member::checkpoint::ReceiveError;
use kvorum_member::checkpoint::stream::{Receiving, SendStep, Sending, StreamError};
use kvorum_member::consensus::SnapshotNumber;
use kvorum_proto::ids::{LogIndex, MemberId, Moment, Term};
use kvorum_proto::raftpb::Message;
use kvorum_storage::bolt::Layout;
use kvorum_storage::checkpoint::RECEIVING_NAME;
use kvorum_storage::vfs::{FILE_MODE, OpenMode, Vfs as _, VfsFile as _};

use super::node::Place;
use super::process::Process;
use super::{Event, STATE_DIRECTORY, Weather, World};
use crate::disk::{Disk, Fault};

/// Pairs that are sized, and bytes that are encoded, in one step.
const STEP: usize = 1 << 16;
/// TCP retransmission interval.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// Either side aborts a transfer that makes no progress for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Time until TCP keep-alive tells an idle sender that its peer lost power.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Large snapshots use larger chunks, or they would never finish on a slow link.
const PIECES_MAX: usize = 64;
/// One connection in this many breaks mid-transfer.
const BREAKS_ONE_IN: u64 = 10;

/// One transfer of files in this many has a bit flipped.
const SPOILED_ONE_IN: u64 = 8;

/// One transfer in this many gets a targeted fault.
const STRUCK_ONE_IN: u64 = 3;

pub(super) type TransferId = u64;

/// One transfer, from the sender's side.
pub(super) struct Transfer {
    from: Place,
    to: Place,
    /// The sender's boot number.
    sender: u64,
    /// The receiver's boot number, once connected.
    receiver: Option<u64>,
    /// Identifies the snapshot to the sender's consensus.
    number: SnapshotNumber,
    message: Box<Message>,
    form: Form,
    file: File,
    is_spoiled: bool,
    /// Bytes the receiver has written.
    sent: usize,
    sent_at: Moment,
    /// Digest of the sender's state.
    digest: Option<Digest>,
    /// Progress at which the connection breaks, in thousandths.
    breaks_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Database,
    Files,
}

/// A database is encoded lazily, when its first chunk is sent.
enum File {
    Sized { state: Backend, layout: Layout },
    Made(Vec<u8>),
}

/// The receiver's progress with a snapshot.
pub(super) enum Incoming {
    Coming {
        transfer: TransferId,
        term: Term,
        heard: Moment,
        /// The writer, if the snapshot is sent as files.
        files: Option<Box<Receiving<Disk>>>,
    },
    /// Complete, but not yet durable.
    Arrived(Arrived),
    /// Passed to the core.
    Installing,
}

/// A complete snapshot that is not yet durable.
pub(super) enum Arrived {
    /// A database file that is not loaded yet.
    Database,
    /// Files that are not loaded yet.
    Files(Box<Receiving<Disk>>),
    Read(Box<Apply>),
}

impl World {
    /// Starts a transfer. The sender is notified of its result later.
    pub(super) fn send_snapshot(
        &mut self,
        from: Place,
        number: SnapshotNumber,
        message: Box<Message>,
        state: Backend,
    ) {
        let Some(to) = self.place_of(MemberId(message.to())) else {
            return self.violated("messages are addressed to known members", format!("{message:?}"));
        };
        let Some(process) = &self.nodes[from].process else {
            return;
        };
        let (sender, index) = (process.boot, state.metadata().index());
        let apply = process.core.apply();
        let digest = (apply.applied().0 == index).then(|| apply.digest());
        self.transfers_begun += 1;
        let id = self.transfers_begun;
        let form = match id % 2 {
            0 => Form::Database,
            _ => Form::Files,
        };
        let is_corrupted = form == Form::Files
            && !self.is_resting
            && self.mix.weather != Weather::Quiet
            && self.network.chance(1, SPOILED_ONE_IN);
        let payload = match form {
            Form::Database => size(&state).map(|layout| File::Sized { state, layout }),
            Form::Files => stream(&state).map(File::Made),
        };
        let mut file = match payload {
            Ok(file) => file,
            Err(error) => return self.violated("snapshots can be encoded", error.to_string()),
        };
        if let (true, File::Made(bytes)) = (is_corrupted, &mut file) {
            let at = self.network.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << self.network.below(8);
        }
        let bytes = file.length();
        self.count("snapshots sent");
        if form == Form::Files {
            self.count("snapshots sent as files");
        }
        let is_concurrent = |it: &Transfer| (it.sender, it.to) == (sender, to);
        if self.transfers.values().any(is_concurrent) {
            self.count("concurrent snapshots to the same member");
        }
        self.log.line(self.now, || {
            format!("member {from} sends snapshot {id} at {index} to member {to}, {bytes} bytes")
        });
        let breaks = !self.is_resting && self.network.chance(1, BREAKS_ONE_IN);
        let transfer = Transfer {
            from,
            to,
            sender,
            receiver: None,
            number,
            message,
            form,
            file,
            is_spoiled: is_corrupted,
            sent: 0,
            sent_at: self.now,
            digest,
            breaks_at: breaks.then(|| self.network.below(1_000)),
        };
        self.transfers.insert(id, transfer);
        let delay = self.travel(from, to) + Duration::from_micros(self.network.between(0, 100_000));
        self.plan(delay, Event::Piece { transfer: id });
    }

    pub(super) fn receiver_of(&self, id: TransferId) -> Option<Place> {
        self.transfers.get(&id).map(|transfer| transfer.to)
    }

    pub(super) fn piece(&mut self, id: TransferId) {
        let Some(transfer) = self.transfers.get(&id) else {
            return;
        };
        let (from, to, receiver) = (transfer.from, transfer.to, transfer.receiver);
        let (sent, sent_at) = (transfer.sent as u64, transfer.sent_at);
        let breaks_at = transfer.breaks_at;
        if self.place_of_boot(transfer.sender).is_none() {
            // The sender lost power, so the receiver has to time out.
            self.transfers.remove(&id);
            return;
        }
        let paused_until = self.nodes[from].paused_until;
        if paused_until > self.now {
            return self.plan_at(paused_until, Event::Piece { transfer: id });
        }
        let receiver_boot = self.nodes[to].process.as_ref().map(|process| process.boot);
        let waits_for_power = receiver.is_some() && receiver_boot.is_none() && !self.nodes[to].is_gone;
        let is_cut = self.is_cut(from, to) || self.is_cut(to, from);
        if waits_for_power || (is_cut && receiver.is_some()) {
            if self.now.since(sent_at) < SILENCE_MAX {
                return self.plan(RETRANSMISSION, Event::Piece { transfer: id });
            }
            self.struck("snapshots timed out");
            return self.end_transfer(id, false);
        }
        let is_unreachable =
            is_cut || receiver_boot.is_none() || receiver.is_some_and(|it| receiver_boot != Some(it));
        let length = self.transfers[&id].file.length();
        let breaks = breaks_at.is_some_and(|at| sent * 1_000 >= at * length);
        if is_unreachable || breaks {
            self.struck("snapshots lost");
            return self.break_transfer(id);
        }
        match receiver {
            None if !self.claim(id, receiver_boot) => self.end_transfer(id, false),
            _ => self.write_piece(id),
        }
    }

    /// Accepts the transfer if no other is in progress, or if the other can be preempted.
    fn claim(&mut self, id: TransferId, boot: Option<u64>) -> bool {
        let transfer = self.transfers.get_mut(&id).expect("the caller checked that the transfer exists");
        transfer.receiver = boot;
        let (from, to) = (transfer.from, transfer.to);
        let term = Term(transfer.message.term());
        let sender = self.nodes[from].id;
        let Some(process) = &self.nodes[to].process else {
            return false;
        };
        if process.view.cluster.roster.is_removed(sender) {
            return false;
        }
        let before = match &process.incoming {
            None => None,
            Some(Incoming::Coming {
                transfer, term: current_term, ..
            }) if *current_term <= term => Some(*transfer),
            Some(_) => {
                self.count("snapshots rejected by a busy receiver");
                return false;
            }
        };
        self.drop_incoming(to);
        let heard = self.now;
        let Some(process) = &mut self.nodes[to].process else {
            return false;
        };
        process.incoming = Some(Incoming::Coming {
            transfer: id,
            term,
            heard,
            files: None,
        });
        let boot = process.boot;
        self.plan(SILENCE_MAX, Event::Silence { boot, transfer: id });
        if let Some(before) = before {
            self.log.line(self.now, || {
                format!("member {to}: snapshot {before} is preempted by {id}")
            });
            self.struck("snapshots preempted");
            self.end_transfer(before, false);
        }
        self.disturb_transfer(from, to);
        true
    }

    /// Transfers are too short for random faults to hit them often.
    fn disturb_transfer(&mut self, from: Place, to: Place) {
        let spared = self.is_resting || self.mix.weather == Weather::Quiet;
        if spared || !self.weather.chance(1, STRUCK_ONE_IN) {
            return;
        }
        let faults = [Fault::CrashBefore, Fault::CrashAfter, Fault::Fail];
        let (fault, call) = (*self.weather.pick(&faults), self.weather.below(60));
        let delay = Duration::from_micros(self.weather.between(100, 20_000));
        let node_index = if self.weather.chance(1, 3) { from } else { to };
        if !self.strikes(node_index) {
            return;
        }
        match self.weather.below(4) {
            3 => {
                let until = self.now + Duration::from_millis(self.weather.between(2_000, 9_000));
                self.tell_of_fault(to, "is cut off during a snapshot transfer", "partitions");
                self.cut(from, to, until);
                self.cut(to, from, until);
            }
            0 => self.plan(delay, Event::Kill { place: node_index }),
            1 => self.plan(delay, Event::LosePower { place: node_index }),
            _ => self.plan_fault(node_index, self.nodes[node_index].disk.calls() + call, fault),
        }
    }

    fn write_piece(&mut self, id: TransferId) {
        let bytes_max = self.mix.piece_bytes as usize;
        let transfer = self.transfers.get_mut(&id).expect("the caller checked that the transfer exists");
        let (from, to, offset) = (transfer.from, transfer.to, transfer.sent);
        let (form, snapshot_index) = (transfer.form, transfer.named());
        let file = match transfer.make() {
            Ok(file) => file,
            Err(error) => return self.violated("snapshots can be encoded", error.to_string()),
        };
        let bytes_max = bytes_max.max(file.len().div_ceil(PIECES_MAX));
        let end = file.len().min(offset + bytes_max);
        let is_whole = end == file.len();
        let node = &mut self.nodes[to];
        let written = match form {
            Form::Database => append(&node.disk, offset as u64, &file[offset..end])
                .map_err(|error| Unwritten::Refused(error.to_string())),
            Form::Files => {
                let process = node.process.as_mut();
                let begins = offset == 0;
                process.map_or(Ok(()), |it| {
                    it.write_files(snapshot_index, begins, &file[offset..end])
                })
            }
        };
        (transfer.sent, transfer.sent_at) = (end, self.now);
        if let Some(process) = &mut self.nodes[to].process
            && let Some(Incoming::Coming { heard, .. }) = &mut process.incoming
        {
            *heard = self.now;
        }
        match written {
            Ok(()) if is_whole => {
                self.log.line(self.now, || {
                    format!("member {to}: snapshot {id} has arrived")
                });
                if let Some(process) = &mut self.nodes[to].process {
                    process.has_arrived();
                }
                self.plan_receiver(id);
            }
            Ok(()) => {
                let (low, high) = self.mix.piece_micros;
                let pause = Duration::from_micros(self.network.between(low, high));
                let delay = self.travel(from, to) + pause;
                self.plan(delay, Event::Piece { transfer: id });
            }
            Err(_) if self.nodes[to].disk.is_crashed() => {
                self.lose_power(to);
                self.plan(RETRANSMISSION, Event::Piece { transfer: id });
            }
            Err(Unwritten::NotNeeded) => self.came_too_late(id),
            Err(Unwritten::Failed(error)) => self.not_received(id, &error, true),
            Err(Unwritten::Refused(why)) => self.refuse(id, &why),
        }
    }

    /// The snapshot is no newer than the receiver's state.
    fn came_too_late(&mut self, id: TransferId) {
        self.count("stale snapshots");
        self.drop_incoming(self.transfers[&id].to);
        self.end_transfer(id, true);
    }

    fn plan_receiver(&mut self, transfer: TransferId) {
        let (low, high) = self.mix.job_micros;
        let delay = Duration::from_micros(self.schedule.between(low, high));
        self.plan(delay, Event::TakeIn { transfer });
    }

    /// Loads the snapshot on the first call, and persists it on the second.
    pub(super) fn take_in(&mut self, id: TransferId) {
        let Some(transfer) = self.transfers.get(&id) else {
            return;
        };
        let (to, digest) = (transfer.to, transfer.digest);
        let snapshot_index = transfer.named();
        let node = &mut self.nodes[to];
        let Some(process) = node.process.as_mut() else {
            return;
        };
        let reads_failed = node.disk.counts().failed_reads;
        let loaded = match process.incoming.take() {
            Some(Incoming::Arrived(Arrived::Read(state))) => return self.receive(id, state),
            Some(Incoming::Arrived(Arrived::Files(files))) => process.finish(*files).map(Some),
            other => {
                process.incoming = other;
                process.take_in(&node.disk, snapshot_index)
            }
        };
        match loaded {
            Ok(None) => self.came_too_late(id),
            Ok(Some(_)) if self.transfers[&id].is_spoiled => {
                let details = format!("member {to} accepted snapshot {id}");
                self.violated("corrupted snapshots are rejected", details);
            }
            Ok(Some(state)) if digest.is_some_and(|sent| sent != state.digest()) => {
                let details = format!("member {to} loaded a different state at {snapshot_index:?}");
                self.violated("snapshots match the sender's state", details);
            }
            Ok(Some(state)) => {
                process.incoming = Some(Incoming::Arrived(Arrived::Read(Box::new(state))));
                self.plan_receiver(id);
            }
            Err(error) => {
                let disk_is_healthy = node.disk.counts().failed_reads == reads_failed;
                self.not_received(id, &error, disk_is_healthy);
            }
        }
    }

    fn receive(&mut self, id: TransferId, mut state: Box<Apply>) {
        let transfer = &self.transfers[&id];
        let (to, message) = (transfer.to, transfer.message.clone());
        let Some(process) = &mut self.nodes[to].process else {
            return;
        };
        match process.receive(&mut state) {
            Ok(is_new) => {
                process.incoming = is_new.then_some(Incoming::Installing);
                if is_new {
                    process.hand_over(message, state);
                    self.drill_install(to);
                } else {
                    self.count("stale snapshots");
                }
                self.clear_away(to);
                self.end_transfer(id, true);
            }
            Err(error) => self.not_received(id, &error, true),
        }
    }

    /// Reports a violation unless an injected fault explains the error.
    fn not_received(&mut self, id: TransferId, error: &ReceiveError, disk_is_healthy: bool) {
        let to = self.transfers[&id].to;
        match error {
            _ if self.nodes[to].disk.is_crashed() => self.lose_power(to),
            ReceiveError::State(_) => self.stopped_by_disk(to),
            error if self.transfers[&id].is_spoiled => {
                self.struck("snapshots corrupted");
                self.refuse(id, &error.to_string());
            }
            ReceiveError::Stream(StreamError::Write(_)) => self.refuse(id, &error.to_string()),
            error if disk_is_healthy => {
                let details = format!("member {to}: {error}");
                self.violated("a snapshot that arrived can be read", details);
            }
            error => self.refuse(id, &error.to_string()),
        }
    }

    fn refuse(&mut self, id: TransferId, why: &str) {
        let to = self.transfers[&id].to;
        self.log.line(self.now, || {
            format!("member {to} refuses snapshot {id}: {why}")
        });
        self.note_disk(to);
        self.count("snapshots rejected");
        self.end_transfer(id, false);
        self.drop_incoming(to);
    }

    fn stopped_by_disk(&mut self, node_index: Place) {
        self.note_disk(node_index);
        self.count("processes stopped by a failed job");
        self.kill(node_index);
    }

    fn drop_incoming(&mut self, node_index: Place) {
        let process = self.nodes[node_index].process.as_mut();
        if let Some(Incoming::Coming {
            files: Some(files), ..
        }) = process.and_then(|process| process.incoming.take())
            && files.give_up().is_err()
        {
            if self.nodes[node_index].disk.is_crashed() {
                self.lose_power(node_index);
            } else {
                self.stopped_by_disk(node_index);
            }
            return;
        }
        self.clear_away(node_index);
    }

    fn clear_away(&mut self, node_index: Place) {
        // Best effort, as in the server.
        let _ = self.nodes[node_index].disk.remove(&receiving());
        if self.nodes[node_index].disk.is_crashed() {
            self.lose_power(node_index);
        }
    }

    /// Reports the result to the sender.
    fn end_transfer(&mut self, id: TransferId, received: bool) {
        let Some(transfer) = self.transfers.remove(&id) else {
            return;
        };
        let (from, to) = (transfer.to, transfer.from);
        let delay = self.travel(from, to) + self.cut_for(from, to);
        let (boot, number) = (transfer.sender, transfer.number);
        self.plan(
            delay,
            Event::SnapshotSent {
                boot,
                number,
                received,
            },
        );
    }

    /// Breaks the connection and notifies both sides.
    fn break_transfer(&mut self, id: TransferId) {
        let Some(transfer) = self.transfers.get(&id) else {
            return;
        };
        let (from, to, receiver) = (transfer.from, transfer.to, transfer.receiver);
        self.end_transfer(id, false);
        if let Some(boot) = receiver {
            let delay = self.travel(from, to) + self.cut_for(from, to);
            self.plan(delay, Event::TransferBroken { boot, transfer: id });
        }
    }

    pub(super) fn transfer_broken(&mut self, boot: u64, id: TransferId) {
        let Some(node_index) = self.place_of_boot(boot) else {
            return;
        };
        if let Some(process) = &self.nodes[node_index].process
            && matches!(process.incoming, Some(Incoming::Coming { transfer, .. }) if transfer == id)
        {
            self.drop_incoming(node_index);
        }
    }

    pub(super) fn silence(&mut self, boot: u64, id: TransferId) {
        let process = self.process_of(boot);
        let Some(Incoming::Coming {
            transfer, heard, ..
        }) = process.and_then(|process| process.incoming.as_ref())
        else {
            return;
        };
        if *transfer != id {
            return;
        }
        let until = *heard + SILENCE_MAX;
        if until > self.now {
            return self.plan_at(until, Event::Silence { boot, transfer: id });
        }
        self.struck("snapshots timed out");
        self.transfer_broken(boot, id);
        self.end_transfer(id, false);
    }

    /// Breaks a member's incomplete transfers. Complete snapshots are still installed.
    pub(super) fn break_transfers(&mut self, node_index: Place) {
        let mut broken = self.transfers_of(node_index);
        broken.retain(|id| !self.has_arrived(*id));
        for id in broken {
            self.struck("snapshots lost");
            self.break_transfer(id);
        }
    }

    /// Fails the complete transfers to a crashed member. Without a connection reset, senders only notice
    /// through TCP keep-alive.
    pub(super) fn forget_transfers(&mut self, node_index: Place, is_reset: bool) {
        let delay = if is_reset { Duration::ZERO } else { KEEPALIVE };
        for id in self.transfers_of(node_index) {
            let transfer = &self.transfers[&id];
            if transfer.to == node_index && self.has_arrived(id) {
                let (boot, number) = (transfer.sender, transfer.number);
                self.transfers.remove(&id);
                let received = false;
                self.plan(
                    delay,
                    Event::SnapshotSent {
                        boot,
                        number,
                        received,
                    },
                );
            }
        }
    }

    pub(super) fn sends_a_snapshot(&self, boot: u64) -> bool {
        let mut transfers = self.transfers.values();
        transfers.any(|transfer| transfer.sender == boot && transfer.sent > 0)
    }

    fn transfers_of(&self, node_index: Place) -> Vec<TransferId> {
        let is_involved = |transfer: &Transfer| transfer.from == node_index || transfer.to == node_index;
        let transfers = self.transfers.iter();
        transfers
            .filter(|(_, transfer)| is_involved(transfer))
            .map(|(id, _)| *id)
            .collect()
    }

    fn has_arrived(&self, id: TransferId) -> bool {
        let transfer = &self.transfers[&id];
        matches!(&transfer.file, File::Made(bytes) if bytes.len() == transfer.sent)
    }

    fn cut_for(&self, from: Place, to: Place) -> Duration {
        let until = self.cuts.get(&(from, to)).copied().unwrap_or_default();
        until.since(self.now)
    }
}

pub(super) enum Unwritten {
    /// The receiver's state is at least as new.
    NotNeeded,
    /// The chunk is invalid, or the receiver's disk failed.
    Failed(ReceiveError),
    /// Writing the database file failed, which is not fatal.
    Refused(String),
}

impl File {
    fn length(&self) -> u64 {
        match self {
            File::Sized { layout, .. } => layout.file_bytes(),
            File::Made(bytes) => bytes.len() as u64,
        }
    }
}

impl Process {
    fn write_files(
        &mut self,
        snapshot_index: LogIndex,
        begins: bool,
        bytes: &[u8],
    ) -> Result<(), Unwritten> {
        let begun = if begins {
            Some(self.begin_files(snapshot_index).map_err(Unwritten::Failed)?)
        } else {
            None
        };
        let Some(Incoming::Coming { files, .. }) = &mut self.incoming else {
            return Ok(());
        };
        if let Some(begun) = begun {
            *files = Some(Box::new(begun.ok_or(Unwritten::NotNeeded)?));
        }
        let files = files.as_mut();
        files.map_or(Ok(()), |it| it.input(bytes).map_err(Unwritten::Failed))
    }

    fn has_arrived(&mut self) {
        let files = match self.incoming.take() {
            Some(Incoming::Coming { files, .. }) => files,
            _ => None,
        };
        let arrived = files.map_or(Arrived::Database, Arrived::Files);
        self.incoming = Some(Incoming::Arrived(arrived));
    }
}

impl Transfer {
    fn named(&self) -> LogIndex {
        let metadata = self.message.snapshot.as_ref();
        let metadata = metadata.and_then(|snapshot| snapshot.metadata.clone());
        LogIndex(metadata.unwrap_or_default().index())
    }

    /// Encodes the snapshot on first use.
    fn make(&mut self) -> Result<&[u8], BackendError> {
        if let File::Sized { state, layout } = &self.file {
            self.file = File::Made(encode(state, *layout)?);
        }
        match &self.file {
            File::Made(bytes) => Ok(bytes),
            File::Sized { .. } => Ok(&[]),
        }
    }
}

fn stream(state: &Backend) -> Result<Vec<u8>, BackendError> {
    let (mut bytes, mut sending) = (Vec::new(), Sending::new(state));
    loop {
        match sending.step()? {
            SendStep::Read(_) => {}
            SendStep::Bytes(more) => bytes.extend_from_slice(&more),
            SendStep::End => return Ok(bytes),
        }
    }
}

fn size(state: &Backend) -> Result<Layout, BackendError> {
    let mut sizing = Sizing::new(state);
    while sizing.step(STEP)? {}
    Ok(sizing.finish()?)
}

fn encode(state: &Backend, layout: Layout) -> Result<Vec<u8>, BackendError> {
    let mut bytes = Vec::new();
    let mut encoding = Encoding::new(state, layout)?;
    while let Some(blob) = encoding.blob(STEP)? {
        bytes.extend_from_slice(&blob);
    }
    Ok(bytes)
}

pub(super) fn receiving() -> PathBuf {
    Path::new(STATE_DIRECTORY).join(RECEIVING_NAME)
}

fn append(disk: &Disk, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let path = receiving();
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
