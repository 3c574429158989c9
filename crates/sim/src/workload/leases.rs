//! Attaches keys to leases, which are then renewed, revoked or left to expire.

use super::{Pen, Workload, numbered, prefix, read};
use crate::history::{Keys, Operation, Outcome, Request};
use crate::random::Random;

const KEYS: u64 = 6;
/// A client abandons its oldest lease when it has more than this.
const LEASES_MAX: usize = 3;
const TTL_SECONDS_MAX: u64 = 6;

#[derive(Default)]
pub(super) struct Leases {
    own: Vec<i64>,
}

impl Workload for Leases {
    fn next(&mut self, values: &mut Pen, random: &mut Random) -> Request {
        if self.own.is_empty() {
            return values.grant(random, TTL_SECONDS_MAX);
        }
        match random.below(100) {
            0..16 => values.grant(random, TTL_SECONDS_MAX),
            // Keys move between leases and are sometimes detached.
            16..50 => Request::Put {
                key: numbered('l', random.below(KEYS)),
                value: values.value(random),
                lease: match random.below(6) {
                    0 => 0,
                    _ => *random.pick(&self.own),
                },
            },
            50..80 => Request::KeepAlive {
                lease: *random.pick(&self.own),
            },
            80..84 => Request::Revoke {
                lease: self.own.pop().unwrap_or_default(),
            },
            84..88 => Request::Delete(Keys::one(numbered('l', random.below(KEYS)))),
            _ => read(prefix("l")),
        }
    }

    fn learn(&mut self, operation: &Operation) {
        if let (Request::Grant { lease, .. }, Outcome::Replied(_)) =
            (&operation.request, &operation.outcome)
        {
            self.own.push(*lease);
            if self.own.len() > LEASES_MAX {
                self.own.remove(0);
            }
        }
    }
}
