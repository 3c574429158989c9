//! Benchmark workloads that read single keys, lists and pages.

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::RangeRequest;
use prost::Message;

use super::{BenchWorkload, EncodedRequest, OperationProgress};
use crate::api;
use crate::fields::ProtobufFields;
use crate::keys::{self, KeySpace, MessageTemplate, XorshiftRng};

/// Reads single random keys.
pub(crate) struct PointReadWorkload {
    template: MessageTemplate,
    expected: MessageTemplate,
    rng: XorshiftRng,
    keys: KeySpace,
}

impl PointReadWorkload {
    /// Creates a workload of single-key reads. Its keys must be preloaded.
    pub(crate) fn new(keys: KeySpace, serializable: bool, seed: u64) -> Self {
        let request = RangeRequest {
            key: keys.key(0).into(),
            serializable,
            ..RangeRequest::default()
        };
        Self {
            template: MessageTemplate::new(request.encode_to_vec(), keys),
            expected: MessageTemplate::new(keys.key(0), keys),
            rng: XorshiftRng::new(seed),
            keys,
        }
    }
}

impl BenchWorkload for PointReadWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::RANGE]
    }

    fn request_bytes_max(&self) -> usize {
        self.template.len()
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let number = self.rng.next_below(self.keys.count);
        EncodedRequest {
            path: 0,
            number,
            message: self.template.with_key_number(number),
        }
    }

    fn check_response(&mut self, number: u64, response: &[u8]) -> Result<OperationProgress> {
        let found = RangeResponseSummary::parse(response)?;
        ensure!(
            found.listed == 1 && found.count == 1,
            "wrong range response: expected one key, got {} with count {}",
            found.listed,
            found.count
        );
        let (key, value_bytes) = parse_key_and_value_length(found.last)?;
        let expected_key = self.expected.with_key_number(number);
        ensure!(
            key == expected_key && value_bytes == self.keys.value_bytes,
            "wrong range response: expected key {} with a value of {} bytes, got key {} with {value_bytes} bytes",
            String::from_utf8_lossy(expected_key),
            self.keys.value_bytes,
            String::from_utf8_lossy(key)
        );
        Ok(OperationProgress::Done)
    }
}

/// Reads the first keys of the key space in one request.
pub(crate) struct ListWorkload {
    request: Vec<u8>,
    listed: u64,
    count: u64,
}

impl ListWorkload {
    /// A `limit` of 0 lists all keys.
    pub(crate) fn new(keys: KeySpace, limit: u64, serializable: bool) -> Self {
        let request = RangeRequest {
            key: keys::PREFIX.as_bytes().to_vec().into(),
            range_end: keys::range_end().into(),
            limit: limit as i64,
            serializable,
            ..RangeRequest::default()
        };
        let listed = if limit == 0 {
            keys.count
        } else {
            limit.min(keys.count)
        };
        Self {
            request: request.encode_to_vec(),
            listed,
            count: keys.count,
        }
    }
}

impl BenchWorkload for ListWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::RANGE]
    }

    fn request_bytes_max(&self) -> usize {
        self.request.len()
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        EncodedRequest {
            path: 0,
            number: 0,
            message: &self.request,
        }
    }

    fn check_response(&mut self, _number: u64, response: &[u8]) -> Result<OperationProgress> {
        RangeResponseSummary::parse(response)?.ensure_counts(self.listed, self.count)?;
        Ok(OperationProgress::Done)
    }
}

/// Reads all keys page by page. Each response also counts the remaining keys.
pub(crate) struct PaginatedListWorkload {
    template: MessageTemplate,
    keys: u64,
    limit: u64,
    next: u64,
}

impl PaginatedListWorkload {
    /// Starts at page `first`, with `limit` keys per page.
    pub(crate) fn new(keys: KeySpace, limit: u64, serializable: bool, first: u64) -> Self {
        let limit = limit.clamp(1, keys.count.max(1));
        let request = RangeRequest {
            key: keys.key(0).into(),
            range_end: keys::range_end().into(),
            limit: limit as i64,
            serializable,
            ..RangeRequest::default()
        };
        Self {
            template: MessageTemplate::new(request.encode_to_vec(), keys),
            keys: keys.count,
            limit,
            next: first * limit % keys.count.max(1),
        }
    }
}

impl BenchWorkload for PaginatedListWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::RANGE]
    }

    fn request_bytes_max(&self) -> usize {
        self.template.len()
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let number = self.next;
        self.next += self.limit;
        if self.next >= self.keys {
            self.next = 0;
        }
        EncodedRequest {
            path: 0,
            number,
            message: self.template.with_key_number(number),
        }
    }

    fn check_response(&mut self, number: u64, response: &[u8]) -> Result<OperationProgress> {
        let left = self.keys - number;
        RangeResponseSummary::parse(response)?.ensure_counts(self.limit.min(left), left)?;
        Ok(OperationProgress::Done)
    }
}

fn parse_key_and_value_length(pair: &[u8]) -> Result<(&[u8], usize)> {
    const KEY: u64 = 1;
    const VALUE: u64 = 5;
    let (mut key, mut value_bytes) = (&[][..], 0);
    let mut fields = ProtobufFields(pair);
    while let Some((field, value)) = fields.next()? {
        match field {
            KEY => key = value.as_bytes(),
            VALUE => value_bytes = value.as_bytes().len(),
            _ => {}
        }
    }
    Ok((key, value_bytes))
}

pub(super) struct RangeResponseSummary<'a> {
    listed: u64,
    count: u64,
    /// The last `KeyValue`, still encoded.
    pub(super) last: &'a [u8],
}

impl<'a> RangeResponseSummary<'a> {
    fn ensure_counts(&self, listed: u64, count: u64) -> Result<()> {
        ensure!(
            self.listed == listed && self.count == count,
            "listing the benchmark keys returned {} of {} keys, expected {listed} of {count}",
            self.listed,
            self.count
        );
        Ok(())
    }

    pub(super) fn parse(response: &'a [u8]) -> Result<Self> {
        const KVS: u64 = 2;
        const COUNT: u64 = 4;
        let mut found = Self {
            listed: 0,
            count: 0,
            last: &[],
        };
        let mut fields = ProtobufFields(response);
        while let Some((number, value)) = fields.next()? {
            match number {
                KVS => {
                    found.listed += 1;
                    found.last = value.as_bytes();
                }
                COUNT => found.count = value.as_number(),
                _ => {}
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::RangeResponse;
    use kvorum_proto::mvccpb::KeyValue;
    use prost::Message;

    use super::super::BenchWorkload;
    use super::{ListWorkload, PaginatedListWorkload, PointReadWorkload};
    use crate::keys::KeySpace;

    fn encoded_range_response(
        numbers: std::ops::Range<u64>,
        count: i64,
        value_bytes: usize,
    ) -> Vec<u8> {
        let kvs = numbers.map(|number| KeyValue {
            key: KeySpace::with_short_keys(1, 1).key(number).into(),
            value: vec![0; value_bytes].into(),
            ..KeyValue::default()
        });
        let response = RangeResponse {
            kvs: kvs.collect(),
            count,
            ..RangeResponse::default()
        };
        response.encode_to_vec()
    }

    #[test]
    fn read_workload_rejects_wrong_key_value_or_count() {
        let mut range = PointReadWorkload::new(KeySpace::with_short_keys(10, 3), false, 1);
        assert!(
            range
                .check_response(4, &encoded_range_response(4..5, 1, 3))
                .is_ok()
        );
        assert!(
            range
                .check_response(4, &encoded_range_response(4..5, 1, 2))
                .is_err()
        );
        assert!(
            range
                .check_response(4, &encoded_range_response(5..6, 1, 3))
                .is_err()
        );
        assert!(
            range
                .check_response(4, &encoded_range_response(4..6, 2, 3))
                .is_err()
        );
        assert!(
            range
                .check_response(4, &encoded_range_response(4..4, 0, 3))
                .is_err()
        );
    }

    #[test]
    fn list_workload_rejects_response_with_wrong_key_count() {
        let keys = KeySpace::with_short_keys(5, 1);
        let mut list = ListWorkload::new(keys, 3, false);
        assert!(
            list.check_response(0, &encoded_range_response(0..3, 5, 1))
                .is_ok()
        );
        assert!(
            list.check_response(0, &encoded_range_response(0..2, 5, 1))
                .is_err()
        );
        assert!(
            list.check_response(0, &encoded_range_response(0..3, 3, 1))
                .is_err()
        );
        let mut all = ListWorkload::new(keys, 0, false);
        assert!(
            all.check_response(0, &encoded_range_response(0..5, 5, 1))
                .is_ok()
        );
    }

    #[test]
    fn pagination_covers_all_keys_and_wraps_around() {
        let mut pages = PaginatedListWorkload::new(KeySpace::with_short_keys(5, 1), 2, false, 1);
        let starts: Vec<u64> = (0..4).map(|_| pages.next_request().number).collect();
        assert_eq!(starts, [2, 4, 0, 2]);
        assert!(
            pages
                .check_response(2, &encoded_range_response(2..4, 3, 1))
                .is_ok()
        );
        assert!(
            pages
                .check_response(4, &encoded_range_response(4..5, 1, 1))
                .is_ok()
        );
        assert!(
            pages
                .check_response(2, &encoded_range_response(2..4, 5, 1))
                .is_err()
        );
        assert!(
            pages
                .check_response(2, &encoded_range_response(2..3, 3, 1))
                .is_err()
        );
    }
}
