//! Puts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::PutRequest;
use prost::Message;

use super::{Request, Step, Workload};
use crate::api;
use crate::fields::{Fields, header_revision};
use crate::keys::{Dice, KeySpace, Template};

/// Puts the same value under varying keys.
pub(crate) struct Put {
    template: Template,
    keys: u64,
    order: Order,
}

enum Order {
    Random(Dice),
    /// A counter shared by all connections.
    Ascending(Arc<AtomicU64>),
    /// One put in ten creates key `new`, which then advances by `step`.
    Growing {
        dice: Dice,
        new: u64,
        step: u64,
    },
}

impl Put {
    pub(crate) fn random(keys: KeySpace, seed: u64) -> Self {
        Self::new(keys, Order::Random(Dice::new(seed)))
    }

    /// Cycles through the keys. Connections that share `put_count` split the work.
    pub(crate) fn in_order(keys: KeySpace, put_count: Arc<AtomicU64>) -> Self {
        Self::new(keys, Order::Ascending(put_count))
    }

    /// Overwrites a key nine times in ten, and otherwise creates `new`, `new + step`, and so on.
    pub(crate) fn churn(keys: KeySpace, seed: u64, new: u64, step: u64) -> Self {
        let rng = Dice::new(seed);
        Self::new(keys, Order::Growing { dice: rng, new, step })
    }

    fn new(keys: KeySpace, order: Order) -> Self {
        Self {
            template: Template::new(request(keys).encode_to_vec(), keys),
            keys: keys.count,
            order,
        }
    }
}

pub(super) fn request(keys: KeySpace) -> PutRequest {
    PutRequest {
        key: keys.key(0).into(),
        value: keys.value().into(),
        ..PutRequest::default()
    }
}

impl Workload for Put {
    fn paths(&self) -> &'static [&'static str] {
        &[api::PUT]
    }

    fn request_bytes_max(&self) -> usize {
        self.template.len()
    }

    fn next(&mut self) -> Request<'_> {
        let number = match &mut self.order {
            Order::Random(rng) => rng.below(self.keys),
            Order::Ascending(put_count) => put_count.fetch_add(1, Ordering::Relaxed) % self.keys,
            Order::Growing { dice: rng, new, step } => {
                if rng.below(10) == 0 {
                    *new += *step;
                    *new - *step
                } else {
                    rng.below(self.keys)
                }
            }
        };
        Request {
            path: 0,
            number,
            message: self.template.with(number),
        }
    }

    fn check(&mut self, _number: u64, response: &[u8]) -> Result<Step> {
        let mut revision = 0;
        let mut fields = Fields(response);
        while let Some((number, value)) = fields.next()? {
            if number == 1 {
                revision = header_revision(value)?;
            }
        }
        ensure!(revision > 1, "put response has invalid revision {revision}");
        Ok(Step::Done)
    }
}
