//! Names the inputs of the core, so that [`crate::coverage`] notices one that the seeds never send.

use kvorum_member::core::CoreInput;

/// The list and the `match` come from one table, so a new input does not compile until it is required too.
macro_rules! core_inputs {
    ($($variant:ident),+ $(,)?) => {
        enum InputKind { $($variant),+ }

        /// For each input, the counter of the processes that have received it.
        pub const CORE_INPUTS: &[&str] = &[$(concat!("processes with input ", stringify!($variant))),+];

        fn kind_of(input: &CoreInput) -> InputKind {
            match input { $(CoreInput::$variant { .. } => InputKind::$variant),+ }
        }
    };
}

core_inputs! {
    Tick, LogRead, Propose, ProposeConfChange, Read, JobDone, StateDone, KeepAlive, ForwardedKeepAlive, TimeToLive, Message, Snapshot, Unreachable,
    NotForwarded, Blocked, SnapshotSent, PeerDisconnected, Removed, AdvanceElection, TransferLeader, Defragment,
    Checkpoint, LowDiskSpace, Shortage, NoRoomForSnapshot, PeerShortage, Flush, Compared, Joining, PeerRecord, History,
}

/// The kinds of input that a process has received. Counting each input by name would slow the run down.
#[derive(Default)]
pub(super) struct InputsSeen([bool; CORE_INPUTS.len()]);

impl InputsSeen {
    pub(super) fn note(&mut self, input: &CoreInput) {
        self.0[kind_of(input) as usize] = true;
    }

    pub(super) fn counters(&self) -> impl Iterator<Item = &'static str> {
        let seen = CORE_INPUTS
            .iter()
            .zip(self.0)
            .filter(|(_, is_seen)| *is_seen);
        seen.map(|(name, _)| *name)
    }
}
