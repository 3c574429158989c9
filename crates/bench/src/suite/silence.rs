//! Measures for how long a process leaves the operator without output.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `task`. Also returns the longest time in which `log` has not grown.
pub(super) fn longest_silence_during<T>(log: &Path, task: impl FnOnce() -> T) -> (T, Duration) {
    std::thread::scope(|scope| {
        let (running, task_state) = mpsc::channel::<()>();
        let sampler = scope.spawn(move || {
            let sample = || (Instant::now(), log.metadata().map_or(0, |it| it.len()));
            let mut samples = vec![sample()];
            while task_state.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                samples.push(sample());
            }
            samples.push(sample());
            longest_silence(&samples)
        });
        let result = task();
        drop(running);
        (result, sampler.join().expect("the sampler does not panic"))
    })
}

fn longest_silence(lengths: &[(Instant, u64)]) -> Duration {
    let runs = lengths.chunk_by(|one, next| one.1 == next.1);
    let silences = runs.map(|run| run[run.len() - 1].0 - run[0].0);
    silences.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_at_the_start_in_the_middle_and_at_the_end() {
        let start = Instant::now();
        for lengths in [[0, 0, 0, 1, 1], [0, 1, 1, 1, 2], [0, 0, 1, 1, 1]] {
            let times = (0..).map(|it| start + Duration::from_secs(it));
            let samples = Vec::from_iter(times.zip(lengths));
            assert_eq!(longest_silence(&samples), Duration::from_secs(2));
        }
    }
}
