//! Software transactional memory: read a key, then write it if it is unchanged.

use anyhow::{Context, Result, ensure};
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::request_op;
use kvorum_proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};
use prost::Message;

use super::range::RangeResponseSummary;
use super::{BenchWorkload, EncodedRequest, OperationProgress, put, txn};
use crate::api;
use crate::fields::ProtobufFields;
use crate::keys::{KeySpace, XorshiftRng};

const RANGE: usize = 0;
const TXN: usize = 1;

/// An operation reads and writes, retrying on conflict. Request numbers are indexes into `open`.
///
/// The write depends on the revision that was read, so requests cannot be pre-encoded.
pub(crate) struct StmWorkload {
    keys: KeySpace,
    rng: XorshiftRng,
    open: Vec<StmAttempt>,
    free: Vec<usize>,
    txn: TxnRequest,
    message: Vec<u8>,
}

#[derive(Clone, Copy, Default)]
struct StmAttempt {
    key: u64,
    /// The key's mod revision, or 0 if it has yet to be read.
    revision: u64,
}

impl StmWorkload {
    /// The keys must be preloaded. Fewer keys and more concurrency cause more conflicts.
    pub(crate) fn new(keys: KeySpace, seed: u64) -> Self {
        let put = RequestOp {
            request: Some(request_op::Request::RequestPut(put::first_key_put_request(
                keys,
            ))),
        };
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            ..Compare::default()
        };
        Self {
            keys,
            rng: XorshiftRng::new(seed),
            open: Vec::new(),
            free: Vec::new(),
            txn: TxnRequest {
                compare: vec![compare],
                success: vec![put],
                failure: Vec::new(),
            },
            message: Vec::new(),
        }
    }

    fn encode_request(&mut self, index: usize) -> EncodedRequest<'_> {
        let StmAttempt { key, revision } = self.open[index];
        self.message.clear();
        let key = self.keys.key(key);
        let path = if revision == 0 {
            let read = RangeRequest {
                key: key.into(),
                ..RangeRequest::default()
            };
            self.message.extend(read.encode_to_vec());
            RANGE
        } else {
            if let Some(compare) = self.txn.compare.first_mut() {
                compare.key = key.clone().into();
                compare.target_union = Some(TargetUnion::ModRevision(revision as i64));
            }
            if let Some(RequestOp {
                request: Some(request_op::Request::RequestPut(put)),
            }) = self.txn.success.first_mut()
            {
                put.key = key.into();
            }
            self.message.extend(self.txn.encode_to_vec());
            TXN
        };
        EncodedRequest {
            path,
            number: index as u64,
            message: &self.message,
        }
    }
}

impl BenchWorkload for StmWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::RANGE, api::TXN]
    }

    fn request_bytes_max(&self) -> usize {
        const REVISION_BYTES_MAX: usize = 10;
        self.txn.encoded_len() + self.keys.key_bytes + REVISION_BYTES_MAX
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let index = self.free.pop().unwrap_or_else(|| {
            self.open.push(StmAttempt::default());
            self.open.len() - 1
        });
        self.open[index] = StmAttempt {
            key: self.rng.next_below(self.keys.count),
            revision: 0,
        };
        self.encode_request(index)
    }

    fn check_response(&mut self, number: u64, response: &[u8]) -> Result<OperationProgress> {
        const MOD_REVISION: u64 = 3;
        let index = number as usize;
        let attempt = self.open.get_mut(index).context(
            "received a response for a read-modify-write (STM) operation that is not in progress",
        )?;
        if attempt.revision == 0 {
            let mut fields = ProtobufFields(RangeResponseSummary::parse(response)?.last);
            while let Some((field, value)) = fields.next()? {
                if field == MOD_REVISION {
                    attempt.revision = value.as_number();
                }
            }
            ensure!(
                attempt.revision > 0,
                "the read-modify-write (STM) load cannot read benchmark key number {}: it does not exist",
                attempt.key
            );
            return Ok(OperationProgress::Continue);
        }
        attempt.revision = 0;
        let (succeeded, responses) = txn::parse_txn_response(response)?;
        if !succeeded {
            ensure!(
                responses == 0,
                "transaction whose comparison failed returned {responses} responses, expected 0"
            );
            return Ok(OperationProgress::Retry);
        }
        ensure!(
            responses == 1,
            "successful transaction returned {responses} responses, expected 1"
        );
        self.free.push(index);
        Ok(OperationProgress::Done)
    }

    fn follow_up_request(&mut self, number: u64) -> EncodedRequest<'_> {
        self.encode_request(number as usize)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::etcdserverpb::{RangeResponse, ResponseOp, TxnRequest, TxnResponse};
    use kvorum_proto::mvccpb::KeyValue;
    use prost::Message;

    use super::super::{BenchWorkload, OperationProgress};
    use super::{RANGE, StmWorkload, TXN};
    use crate::keys::KeySpace;

    #[test]
    fn stm_retries_from_the_read_after_a_conflict() {
        let mut stm = StmWorkload::new(KeySpace::with_short_keys(1, 5), 1);
        let found = RangeResponse {
            kvs: vec![KeyValue {
                mod_revision: 300,
                ..KeyValue::default()
            }],
            count: 1,
            ..RangeResponse::default()
        };
        let lost = TxnResponse::default();
        let won = TxnResponse {
            succeeded: true,
            responses: vec![ResponseOp::default()],
            ..TxnResponse::default()
        };
        let number = stm.next_request().number;
        assert_eq!(
            stm.check_response(number, &found.encode_to_vec()).unwrap(),
            OperationProgress::Continue
        );
        let request = stm.follow_up_request(number);
        assert_eq!(request.path, TXN);
        let sent = TxnRequest::decode(request.message).unwrap();
        assert_eq!(sent.compare[0].key, sent_key(&sent));
        assert_eq!(
            stm.check_response(number, &lost.encode_to_vec()).unwrap(),
            OperationProgress::Retry
        );
        assert_eq!(stm.follow_up_request(number).path, RANGE);
        assert_eq!(
            stm.check_response(number, &found.encode_to_vec()).unwrap(),
            OperationProgress::Continue
        );
        assert_eq!(
            stm.check_response(number, &won.encode_to_vec()).unwrap(),
            OperationProgress::Done
        );
        // The finished operation's request number is reused.
        assert_eq!(stm.next_request().number, number);
        assert!(
            stm.check_response(number, &RangeResponse::default().encode_to_vec())
                .is_err()
        );
    }

    fn sent_key(sent: &TxnRequest) -> Vec<u8> {
        match &sent.success[0].request {
            Some(super::request_op::Request::RequestPut(put)) => put.key.to_vec(),
            other => panic!("{other:?}"),
        }
    }
}
