//! Decides which thread drives the state machines, and which one writes the WAL.
//!
//! The plain way is a queue to the core thread, and another to the WAL thread. It forms the largest batches, but
//! each thread switch costs about a quarter of a durable write. So under light load, the thread that has the work
//! does it.

use std::time::Duration;

use crate::commands::command::{Work, WorkKind};

/// The most commands, entries or waiting requests that count as light load.
const INLINE_COMMANDS_MAX: usize = 8;

/// The largest payload that its sender handles. Writing this much takes barely longer than writing a little.
const INLINE_BYTES_MAX: usize = 96 << 10;

/// The longest average WAL write that a worker's other connections may have to wait for.
const INLINE_WRITE_LATENCY_MAX: Duration = Duration::from_millis(4);

/// The thread that runs a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Driver {
    CoreThread,
    /// The connection, peer reader or WAL thread that has the command.
    Sender,
}

/// The state of a member whose core thread is idle.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberLoad {
    /// Threads that serve connections.
    pub(super) workers: usize,
    pub(super) has_peers: bool,
    /// Unapplied entries or waiting requests, whichever are more.
    pub(super) backlog: usize,
    pub(super) is_stopping: bool,
    pub(super) is_compacting: bool,
    pub(super) average_wal_write: Duration,
}

pub(super) fn choose_driver(work: Work, load: MemberLoad) -> Driver {
    let is_small = work.items <= INLINE_COMMANDS_MAX && work.bytes <= INLINE_BYTES_MAX;
    let saves_time = match (work.kind, load.has_peers) {
        (WorkKind::Slow, _) => false,
        (WorkKind::Request, false) => true,
        // A single member uses the WAL thread only under load, and then that thread should start the next write.
        (WorkKind::Replication, false) => false,
        // With a backlog, the core thread's larger batches save more than the thread switch costs.
        (WorkKind::Request | WorkKind::Replication, true) => load.backlog <= INLINE_COMMANDS_MAX,
    };
    // While a worker drives the state machines, its other connections wait. With one worker, those are all of them.
    let delays_other_connections = load.workers == 1
        || load.is_compacting
        || load.average_wal_write > INLINE_WRITE_LATENCY_MAX;
    match is_small && saves_time && !delays_other_connections && !load.is_stopping {
        true => Driver::Sender,
        false => Driver::CoreThread,
    }
}

/// The thread that runs a WAL job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WalWriter {
    WalThread,
    /// The thread that drives the state machines.
    Driver,
}

/// A WAL job and the iteration that produced it.
#[derive(Clone, Copy, Debug)]
pub(super) struct WalWrite {
    pub(super) is_small: bool,
    pub(super) has_peers: bool,
    /// A request waits for its proposal.
    pub(super) is_awaited: bool,
    pub(super) commands_in_iteration: usize,
    /// The driver has already written a group in this iteration.
    pub(super) wrote_inline: bool,
}

pub(super) fn choose_wal_writer(write: WalWrite) -> WalWriter {
    // A chain of groups, as when many leases expire at once, would starve other commands.
    if !write.is_small || write.wrote_inline {
        return WalWriter::WalThread;
    }
    // The driver takes no keep-alives while it writes. That risk is not worth taking for a write of the member's own, such as
    // that of the commit index, which nobody wants sooner.
    if !write.is_awaited {
        return WalWriter::WalThread;
    }
    // Peers expect heartbeats even while the disk hangs.
    if write.has_peers || write.commands_in_iteration > INLINE_COMMANDS_MAX {
        return WalWriter::WalThread;
    }
    WalWriter::Driver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_drives_only_small_work_under_light_load() {
        use Driver::{CoreThread as Core, Sender};
        type Change = fn(&mut Work, &mut MemberLoad);
        // A change to one small request on an idle member, then the driver without and with peers.
        #[rustfmt::skip]
        let cases: [(Change, Driver, Driver); 14] = [
            (|_, _| {}, Sender, Sender),
            (|work, _| work.kind = WorkKind::Replication, Core, Sender),
            (|work, _| work.kind = WorkKind::Slow, Core, Core),
            (|work, _| work.items = 8, Sender, Sender),
            (|work, _| work.items = 9, Core, Core),
            (|work, _| work.bytes = 96 << 10, Sender, Sender),
            (|work, _| work.bytes = (96 << 10) + 1, Core, Core),
            (|_, load| load.backlog = 8, Sender, Sender),
            (|_, load| load.backlog = 9, Sender, Core),
            (|_, load| load.workers = 1, Core, Core),
            (|_, load| load.is_stopping = true, Core, Core),
            (|_, load| load.is_compacting = true, Core, Core),
            (|_, load| load.average_wal_write = Duration::from_millis(4), Sender, Sender),
            (|_, load| load.average_wal_write = Duration::from_millis(5), Core, Core),
        ];
        for (change, alone, in_cluster) in cases {
            for (has_peers, expected) in [(false, alone), (true, in_cluster)] {
                let mut work = Work {
                    kind: WorkKind::Request,
                    items: 1,
                    bytes: 100,
                };
                let mut load = MemberLoad {
                    workers: 2,
                    has_peers,
                    backlog: 0,
                    is_stopping: false,
                    is_compacting: false,
                    average_wal_write: Duration::ZERO,
                };
                change(&mut work, &mut load);
                assert_eq!(choose_driver(work, load), expected, "{work:?}, {load:?}");
            }
        }
    }

    #[test]
    fn driver_writes_only_a_single_members_first_small_group() {
        use WalWriter::{Driver, WalThread};
        let cases = [
            // small, peers, commands, after an inline write
            (true, false, 8, false, Driver),
            (true, false, 9, false, WalThread),
            (true, false, 1, true, WalThread),
            (false, false, 1, false, WalThread),
            (true, true, 1, false, WalThread),
        ];
        for (is_small, has_peers, commands, wrote_inline, expected) in cases {
            let write = WalWrite {
                is_small,
                has_peers,
                is_awaited: true,
                commands_in_iteration: commands,
                wrote_inline,
            };
            assert_eq!(choose_wal_writer(write), expected, "{write:?}");
            let own = WalWrite {
                is_awaited: false,
                ..write
            };
            assert_eq!(choose_wal_writer(own), WalThread, "{own:?}");
        }
    }
}
