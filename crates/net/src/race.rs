//! Tries alternatives in order, without letting a silent one hold up the others.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

/// Returns the first success. Each attempt starts when an earlier one fails, or `head_start` after the previous
/// one, which keeps running.
///
/// # Errors
/// The errors of all attempts, in the order of the attempts.
pub async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    head_start: Duration,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        if let Some((position, attempt)) = waiting.next() {
            running.push(async move { (position, attempt.await) });
        }
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some((_, Ok(value))) => return Ok(value),
                Some((position, Err(error))) => errors.push((position, error)),
                None => break,
            },
            () = sleep(head_start), if waiting.len() > 0 => {}
        }
    }
    errors.sort_by_key(|(position, _)| *position);
    Err(errors.into_iter().map(|(_, error)| error).collect())
}
