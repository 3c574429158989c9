//! A benchmark workload that mixes reads and writes on the same connections.

use anyhow::Result;

use super::{BenchWorkload, EncodedRequest, OperationProgress, PointReadWorkload, PutWorkload};
use crate::api;
use crate::keys::{KeySpace, XorshiftRng};

const PUT: usize = 0;
const RANGE: usize = 1;

/// Puts and reads of single random keys.
pub(crate) struct MixedWorkload {
    put: PutWorkload,
    range: PointReadWorkload,
    rng: XorshiftRng,
    read_percent: u64,
}

impl MixedWorkload {
    /// Creates a mixed read and write workload. Its keys must be preloaded.
    pub(crate) fn new(keys: KeySpace, read_percent: u64, serializable: bool, seed: u64) -> Self {
        Self {
            put: PutWorkload::random_keys(keys, seed),
            range: PointReadWorkload::new(keys, serializable, seed),
            rng: XorshiftRng::new(seed + (1 << 32)),
            read_percent,
        }
    }
}

impl BenchWorkload for MixedWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::PUT, api::RANGE]
    }

    fn request_bytes_max(&self) -> usize {
        let reads = self.range.request_bytes_max();
        self.put.request_bytes_max().max(reads)
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let (path, inner) = if self.rng.next_below(100) < self.read_percent {
            (RANGE, self.range.next_request())
        } else {
            (PUT, self.put.next_request())
        };
        // The lowest bit of the request number records which inner workload made the request.
        EncodedRequest {
            path,
            number: inner.number << 1 | path as u64,
            message: inner.message,
        }
    }

    fn check_response(&mut self, number: u64, response: &[u8]) -> Result<OperationProgress> {
        if number & 1 == RANGE as u64 {
            self.range.check_response(number >> 1, response)
        } else {
            self.put.check_response(number >> 1, response)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::BenchWorkload;
    use super::{MixedWorkload, RANGE};
    use crate::keys::KeySpace;

    #[test]
    fn mixed_workload_read_share_matches_configured_percentage() {
        for percent in [0, 2, 50, 98, 100] {
            let mut mixed = MixedWorkload::new(KeySpace::with_short_keys(10, 1), percent, false, 3);
            let reads = (0..10_000)
                .filter(|_| mixed.next_request().path == RANGE)
                .count();
            let off = (reads as i64 - percent as i64 * 100).abs();
            assert!(off < 200, "{reads} of 10000 for {percent} %");
        }
    }
}
