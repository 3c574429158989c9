//! Collects the commands of one connection turn.
//!
//! A turn reads everything the client has sent. Its proposals go to the core thread together, which costs one
//! queue push, at most one wakeup, and a single WAL group.
//!
//! The core thread returns the empty list afterwards ([`CommandListPool`]), and a later turn reuses it.

use std::sync::Mutex;

use kvorum_transport::Turn;

use crate::commands::command::CoreCommand;

/// The commands of a turn so far. [`submit_turn_commands`](crate::MemberHandle::submit_turn_commands) sends
/// them.
pub(crate) fn pending_commands_mut(turn: &mut Turn) -> &mut Vec<CoreCommand> {
    turn.data_or_default()
}

/// Takes the turn's commands as one batch. `pool` provides the list for the next turn.
pub(crate) fn take_commands(turn: &mut Turn, pool: &CommandListPool) -> Option<CoreCommand> {
    let commands: &mut Vec<CoreCommand> = turn.existing_data()?;
    match commands.len() {
        // A single command needs no batch, and the turn keeps its list.
        0 | 1 => commands.pop(),
        _ => Some(CoreCommand::Batch(std::mem::replace(commands, pool.take()))),
    }
}

/// Total capacity of all pooled lists, in commands.
const POOL_CAPACITY_MAX: usize = 4096;

/// Reusable command lists. Never blocks: under contention, the caller allocates or frees a list instead.
#[derive(Default)]
pub(crate) struct CommandListPool(Mutex<PooledLists>);

/// Invariant: all lists are empty, and `total_capacity` is the sum of their capacities.
#[derive(Default)]
struct PooledLists {
    lists: Vec<Vec<CoreCommand>>,
    total_capacity: usize,
}

impl CommandListPool {
    fn take(&self) -> Vec<CoreCommand> {
        let Ok(mut pool) = self.0.try_lock() else {
            return Vec::new();
        };
        let list = pool.lists.pop().unwrap_or_default();
        pool.total_capacity -= list.capacity();
        list
    }

    pub(crate) fn put_back(&self, mut list: Vec<CoreCommand>) {
        list.clear();
        if let Ok(mut pool) = self.0.try_lock() {
            let capacity = pool.total_capacity + list.capacity();
            if capacity <= POOL_CAPACITY_MAX {
                pool.total_capacity = capacity;
                pool.lists.push(list);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_list_pool_reuses_lists_up_to_capacity_limit() {
        let pool = CommandListPool::default();
        let list = Vec::with_capacity(100);
        let pointer = list.as_ptr();
        pool.put_back(list);
        let (first, second) = (pool.take(), pool.take());
        assert_eq!((first.as_ptr(), second.capacity()), (pointer, 0));
        let list = || Vec::with_capacity(POOL_CAPACITY_MAX / 4);
        (0..5).for_each(|_| pool.put_back(list()));
        let capacities = std::iter::repeat_with(|| pool.take().capacity()).take(5);
        assert_eq!(capacities.sum::<usize>(), POOL_CAPACITY_MAX);
    }
}
