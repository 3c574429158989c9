//! Collects the commands of one connection turn.
//!
//! A turn reads everything the client has sent. Its proposals go to the core thread together, which costs one
//! queue push, at most one wakeup, and a single WAL group.
//!
//! The core thread returns the empty list afterwards ([`SpareLists`]), and a later turn reuses it.

use std::sync::{Mutex, TryLockError};

use kvorum_transport::Turn;

use super::command::Command;

/// The commands of a turn so far. [`Member::end_turn`](crate::Member::end_turn) sends them.
pub(super) fn commands_of(turn: &mut Turn) -> &mut Vec<Command> {
    turn.data()
}

/// Takes the turn's commands as one batch. `pool` provides the list for the next turn.
pub(super) fn take_commands(turn: &mut Turn, pool: &SpareLists) -> Option<Command> {
    let commands: &mut Vec<Command> = turn.existing_data()?;
    match commands.len() {
        0 | 1 => commands.pop(),
        _ => Some(Command::Many(std::mem::replace(commands, pool.take()))),
    }
}

/// Total capacity of all pooled lists, in commands.
const SPARE_COMMANDS_MAX: usize = 4096;

/// Reusable command lists. Never blocks: under contention, the caller allocates or frees a list instead.
#[derive(Default)]
pub(super) struct SpareLists(Mutex<Spare>);

/// Invariant: all lists are empty, and `total_capacity` is the sum of their capacities.
#[derive(Default)]
struct Spare {
    lists: Vec<Vec<Command>>,
    room: usize,
}

impl SpareLists {
    fn take(&self) -> Vec<Command> {
        let list = self.with(|pool| {
            let list = pool.lists.pop()?;
            pool.room -= list.capacity();
            Some(list)
        });
        list.flatten().unwrap_or_default()
    }

    pub(super) fn put_back(&self, mut list: Vec<Command>) {
        list.clear();
        self.with(|pool| {
            let capacity = pool.room + list.capacity();
            if capacity <= SPARE_COMMANDS_MAX {
                pool.room = capacity;
                pool.lists.push(list);
            }
        });
    }

    fn with<R>(&self, access: impl FnOnce(&mut Spare) -> R) -> Option<R> {
        match self.0.try_lock() {
            Ok(mut pool) => Some(access(&mut pool)),
            // A poisoned lock means a panic, which ends the process.
            Err(TryLockError::WouldBlock | TryLockError::Poisoned(_)) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_given_out_again_and_a_burst_of_them_is_not_kept() {
        let pool = SpareLists::default();
        let list = Vec::with_capacity(100);
        let pointer = list.as_ptr();
        pool.put_back(list);
        let (first, second) = (pool.take(), pool.take());
        assert_eq!((first.as_ptr(), second.capacity()), (pointer, 0));
        let list = || Vec::with_capacity(SPARE_COMMANDS_MAX / 4);
        (0..5).for_each(|_| pool.put_back(list()));
        let capacities = std::iter::repeat_with(|| pool.take().capacity()).take(5);
        assert_eq!(capacities.sum::<usize>(), SPARE_COMMANDS_MAX);
    }
}
