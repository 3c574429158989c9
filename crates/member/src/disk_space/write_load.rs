//! Tells light writes from heavy ones.
//!
//! A member stops well before its disk is full, because heavy writes could fill what is left between two measurements. Most
//! clusters write little, and often it is another program that has filled the disk. They can go on for a long time.

use kvorum_proto::ids::Moment;

/// Writes are heavy once they are this far ahead of the light rate.
const BURST_BYTES_MAX: u64 = 4 << 20;
/// The light rate is one burst in this many milliseconds.
const BURST_MILLIS: u64 = 4_000;

/// A leaky bucket of the bytes that the WAL has written.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteLoad {
    level_bytes: u64,
    written_bytes: u64,
    measured_at: Moment,
}

impl WriteLoad {
    /// Takes the bytes that the WAL has written since the start. A burst is no larger than a run of `run_bytes`, because
    /// only a few runs can wait for their files.
    pub fn is_light(&mut self, now: Moment, written_bytes: u64, run_bytes: u64) -> bool {
        let burst = BURST_BYTES_MAX.min(run_bytes);
        let millis = now.since(self.measured_at).as_millis() as u64;
        let added = written_bytes.saturating_sub(self.written_bytes);
        let level = (self.level_bytes + added).saturating_sub(burst * millis / BURST_MILLIS);
        *self = Self {
            // However long the writes were heavy, they count as light again soon after their end.
            level_bytes: level.min(2 * burst),
            written_bytes,
            measured_at: now,
        };
        level <= burst
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn writes_are_heavy_from_a_burst_until_soon_after_it() {
        let (mut load, mut written) = (WriteLoad::default(), 0);
        let mebibytes_per_second = [1, 1, 1, 1, 1, 1, 5, 2, 900, 0, 0, 0, 0];
        let verdicts = (1..).zip(mebibytes_per_second).map(|(second, mebibytes)| {
            written += mebibytes << 20;
            match load.is_light(Moment(Duration::from_secs(second)), written, 8 << 20) {
                true => '.',
                false => '#',
            }
        });
        assert_eq!(String::from_iter(verdicts), ".......#####.");
        let second = Moment(Duration::from_secs(1));
        assert!(!WriteLoad::default().is_light(second, 2 << 20, 1 << 20));
    }
}
