//! Attaches keys to leases, which are then renewed, revoked or left to expire.

use super::{ClientWorkload, UniqueValueGenerator, linearizable_read, numbered_key, prefix_range};
use crate::history::{ClientOperation, ClientRequest, KeySpan, RequestOutcome};
use crate::random::SimRng;

const KEYS: u64 = 6;
/// A client abandons its oldest lease when it has more than this.
const LEASES_MAX: usize = 3;
const TTL_SECONDS_MAX: u64 = 6;

#[derive(Default)]
pub(super) struct LeaseWorkload {
    own: Vec<i64>,
}

impl ClientWorkload for LeaseWorkload {
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest {
        if self.own.is_empty() {
            return values.grant_request(random, TTL_SECONDS_MAX);
        }
        match random.below(100) {
            0..16 => values.grant_request(random, TTL_SECONDS_MAX),
            // Keys move between leases and are sometimes detached.
            16..50 => ClientRequest::Put {
                key: numbered_key('l', random.below(KEYS)),
                value: values.random_value(random),
                lease: match random.below(6) {
                    0 => 0,
                    _ => *random.pick(&self.own),
                },
            },
            // A leader that lags is least likely to know the newest lease.
            50..56 => ClientRequest::TimeToLive {
                lease: self.own[self.own.len() - 1],
            },
            56..80 => ClientRequest::KeepAlive {
                lease: *random.pick(&self.own),
            },
            80..84 => ClientRequest::Revoke {
                lease: self.own.pop().unwrap_or_default(),
            },
            84..88 => {
                ClientRequest::Delete(KeySpan::single_key(numbered_key('l', random.below(KEYS))))
            }
            _ => linearizable_read(prefix_range("l")),
        }
    }

    fn record_outcome(&mut self, operation: &ClientOperation) {
        if let (ClientRequest::Grant { lease, .. }, RequestOutcome::Replied(_)) =
            (&operation.request, &operation.outcome)
        {
            self.own.push(*lease);
            if self.own.len() > LEASES_MAX {
                self.own.remove(0);
            }
        }
    }
}
