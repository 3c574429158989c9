//! The put workload.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::PutRequest;
use prost::Message;

use super::{BenchWorkload, EncodedRequest, OperationProgress};
use crate::api;
use crate::fields::{ProtobufFields, header_revision};
use crate::keys::{KeySpace, MessageTemplate, XorshiftRng};

/// Puts varying keys, by default with the same value.
pub(crate) struct PutWorkload {
    template: MessageTemplate,
    keys: u64,
    order: KeyOrder,
    /// The source and the length of distinct values.
    values: Option<(XorshiftRng, usize)>,
}

enum KeyOrder {
    Random(XorshiftRng),
    /// Keys in ascending order, from a counter shared by all connections.
    Ascending(Arc<AtomicU64>),
    /// One put in ten creates key `new`, which then advances by `step`.
    Growing {
        rng: XorshiftRng,
        new: u64,
        step: u64,
    },
}

impl PutWorkload {
    pub(crate) fn random_keys(keys: KeySpace, seed: u64) -> Self {
        Self::new(keys, KeyOrder::Random(XorshiftRng::new(seed)))
    }

    /// Cycles through the keys. Connections that share `put_count` split the work.
    pub(crate) fn sequential_keys(keys: KeySpace, put_count: Arc<AtomicU64>) -> Self {
        Self::new(keys, KeyOrder::Ascending(put_count))
    }

    /// Overwrites a key nine times in ten, and otherwise creates `new`, `new + step`, and so on.
    pub(crate) fn churn(keys: KeySpace, seed: u64, new: u64, step: u64) -> Self {
        let rng = XorshiftRng::new(seed);
        Self::new(keys, KeyOrder::Growing { rng, new, step })
    }

    pub(crate) fn with_distinct_values(mut self, keys: KeySpace, seed: u64) -> Self {
        self.values = Some((XorshiftRng::new(seed), keys.value_bytes));
        self
    }

    fn new(keys: KeySpace, order: KeyOrder) -> Self {
        Self {
            template: MessageTemplate::new(first_key_put_request(keys).encode_to_vec(), keys),
            keys: keys.count,
            order,
            values: None,
        }
    }
}

pub(super) fn first_key_put_request(keys: KeySpace) -> PutRequest {
    PutRequest {
        key: keys.key(0).into(),
        value: keys.value().into(),
        ..PutRequest::default()
    }
}

impl BenchWorkload for PutWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::PUT]
    }

    fn request_bytes_max(&self) -> usize {
        self.template.len()
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let number = match &mut self.order {
            KeyOrder::Random(rng) => rng.next_below(self.keys),
            KeyOrder::Ascending(put_count) => put_count.fetch_add(1, Ordering::Relaxed) % self.keys,
            KeyOrder::Growing { rng, new, step } => {
                if rng.next_below(10) == 0 {
                    *new += *step;
                    *new - *step
                } else {
                    rng.next_below(self.keys)
                }
            }
        };
        if let Some((rng, value_bytes)) = &mut self.values {
            self.template.randomize_end(*value_bytes, rng);
        }
        EncodedRequest {
            path: 0,
            number,
            message: self.template.with_key_number(number),
        }
    }

    fn check_response(&mut self, _number: u64, response: &[u8]) -> Result<OperationProgress> {
        let mut revision = 0;
        let mut fields = ProtobufFields(response);
        while let Some((number, value)) = fields.next()? {
            if number == 1 {
                revision = header_revision(value)?;
            }
        }
        ensure!(
            revision > 1,
            "the server answered a put with revision {revision}, expected at least 2"
        );
        Ok(OperationProgress::Done)
    }
}
