//! Writes the objects of a loss, phase by phase, while the controllers run.
//!
//! Every step begins with a fresh look and a fresh plan, and every write compares its key with that look. So no state
//! is kept between two steps, and a new run continues where a killed one has stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_cli::failure::INTERRUPTED;
use kvorum_cli::{CommandError, print_stderr};
use kvorum_client::Client;
use kvorum_client::bulk::{self, BulkError, KeyWrite, Oversized, WriteOutcome, WriteQueue};
use kvorum_kubernetes::undo::{Loss, Plan};

use super::arguments::Arguments;
use super::old_objects::OldObjects;
use super::reading::{Look, read_present};
use crate::failure::from_client_error;
use crate::output::undo_objects::{count_objects, describe_conflicts, list_keys};
use crate::run::revisions::addresses::write_bitmaps;
use crate::run::revisions::undo::from_undo_error;
use crate::signals::ShutdownSignal;

/// Nothing in etcd shows what the controllers and API servers have seen. They usually need milliseconds.
const PAUSE: Duration = Duration::from_secs(3);
/// The objects are watched for this many pauses after the last write.
const FINAL_PAUSES: u32 = 4;
/// How often the writes of a phase may meet a key that has changed since the look.
const LOST_RACES_MAX: usize = 50;

struct Undo<'a> {
    client: &'a Client,
    arguments: &'a Arguments,
    old: &'a OldObjects,
    loss: &'a Loss,
    written: BTreeSet<&'a [u8]>,
}

/// Returns the number of objects that it has written.
pub(super) async fn apply(
    client: &Client,
    arguments: &Arguments,
    old: &OldObjects,
    loss: &Loss,
) -> Result<usize, CommandError> {
    let mut stop = ShutdownSignal::new()?;
    let mut undo = Undo {
        client,
        arguments,
        old,
        loss,
        written: BTreeSet::new(),
    };
    let outcome = tokio::select! {
        outcome = undo.run() => outcome,
        () = stop.wait_for_signal() => Err(CommandError::new(INTERRUPTED, "interrupted")),
    };
    let written = undo.written.len();
    outcome.map(|()| written).map_err(|mut failure| {
        failure.text += &format!(
            "\nWrote {}. The same command finishes the undo.",
            count_objects(written)
        );
        failure
    })
}

impl<'a> Undo<'a> {
    async fn run(&mut self) -> Result<(), CommandError> {
        let (look, plan) = self.look().await?;
        let mut all = self.queue(plan.restores.iter().map(|key| self.put(key, &look)))?;
        bulk::check(self.client, &mut all)
            .await
            .map_err(from_bulk_error)?;

        // An object of an earlier phase stays due, because a running deletion may reach it late.
        let mut due = Vec::new();
        for phase in self.loss.phases() {
            due.extend(phase);
            self.write_phase(&due).await?;
        }
        print_stderr(&format!(
            "Watching the objects for {} s.",
            PAUSE.as_secs() * u64::from(FINAL_PAUSES)
        ));
        for _ in 0..FINAL_PAUSES {
            tokio::time::sleep(PAUSE).await;
            fail_if_deleted(&self.look().await?.1.restores)?;
        }
        Ok(())
    }

    /// Waits until a whole pause has passed in which Kubernetes has deleted nothing more. Then writes what is missing.
    async fn write_phase(&mut self, due: &[&'a [u8]]) -> Result<(), CommandError> {
        let (mut missing_before_pause, mut lost_races) = (BTreeSet::new(), 0);
        while lost_races < LOST_RACES_MAX {
            let (look, plan) = self.look().await?;
            let keys = Vec::from_iter(due.iter().copied().filter(|it| plan.restores.contains(it)));
            if !plan.stuck.is_empty() {
                let removals = plan.stuck.iter().map(|key| KeyWrite {
                    value: None,
                    ..self.put(key, &look)
                });
                let removed = write(self.client, self.queue(removals)?, |_| {}).await?;
                lost_races += usize::from(!removed);
                missing_before_pause.clear();
            } else if keys.is_empty() {
                return Ok(());
            } else if !plan.restores.is_subset(&missing_before_pause) {
                if !missing_before_pause.is_empty() {
                    print_stderr("Kubernetes is still deleting objects. Waiting for it to stop.");
                }
                missing_before_pause = plan.restores;
                tokio::time::sleep(PAUSE).await;
            } else if !self.reserve_addresses(&keys, &look).await? {
                lost_races += 1;
            } else {
                let queue = self.queue(keys.iter().map(|key| self.put(key, &look)))?;
                let mut unwritten = keys.into_iter();
                let report = |count| self.written.extend(unwritten.by_ref().take(count));
                if write(self.client, queue, report).await? {
                    print_stderr(&format!(
                        "Wrote {} so far.",
                        count_objects(self.written.len())
                    ));
                    return Ok(());
                }
                lost_races += 1;
            }
        }
        Err(CommandError::error(
            "a controller keeps changing the objects that are being deleted; stop it first",
        ))
    }

    /// Returns `false` if an API server has allocated or released an address since the look.
    async fn reserve_addresses(&self, keys: &[&[u8]], look: &Look) -> Result<bool, CommandError> {
        let bitmaps = self.loss.reservations(&look.objects, keys);
        write_bitmaps(self.client, bitmaps)
            .await
            .map_err(from_client_error)
    }

    /// Fails if nothing may be written any more.
    async fn look(&self) -> Result<(Look, Plan<'a>), CommandError> {
        let look = read_present(self.client, self.loss).await?;
        let plan = self.loss.plan(&look.objects, &self.arguments.excluded);
        if !plan.conflicts.is_empty() {
            let text = describe_conflicts(&plan, &self.arguments.target, self.old.revision);
            return Err(CommandError::error(text));
        }
        let is_lost = |key: &&[u8]| !plan.kept.contains(key) || plan.replaced.contains(key);
        fail_if_deleted(&self.written.iter().copied().filter(is_lost).collect())?;
        Ok((look, plan))
    }

    fn put(&self, key: &[u8], look: &Look) -> KeyWrite {
        let (pair, guard) = (self.old.pair(key), look.mod_revision(key));
        KeyWrite {
            key: pair.key.clone(),
            value: Some(pair.value.clone()),
            guard: Some(guard),
            is_new: guard == 0,
        }
    }

    fn queue(&self, writes: impl Iterator<Item = KeyWrite>) -> Result<WriteQueue, CommandError> {
        let mut queue = self.arguments.options.new_queue();
        for write in writes {
            queue
                .push(&write)
                .map_err(|error| from_bulk_error(error.into()))?;
        }
        Ok(queue)
    }
}

/// Reports the number of keys in each transaction. Returns `false` if it has stopped at a key that has changed.
async fn write(
    client: &Client,
    mut queue: WriteQueue,
    mut report: impl FnMut(usize),
) -> Result<bool, CommandError> {
    loop {
        match bulk::write_front(client, &mut queue, Oversized::Split)
            .await
            .map_err(from_bulk_error)?
        {
            Some(WriteOutcome::Written { keys, .. }) => report(keys),
            Some(WriteOutcome::Conflict) => return Ok(false),
            None => return Ok(true),
        }
    }
}

fn fail_if_deleted(keys: &BTreeSet<&[u8]>) -> Result<(), CommandError> {
    if keys.is_empty() {
        return Ok(());
    }
    Err(CommandError::error(format!(
        "Kubernetes has deleted {} again:\n{}\
         If it is right to, as for a Job that has expired, plan anew with their keys in --except.",
        count_objects(keys.len()),
        list_keys(keys.iter().copied())
    )))
}

fn from_bulk_error(error: BulkError) -> CommandError {
    from_undo_error(error.into())
}
