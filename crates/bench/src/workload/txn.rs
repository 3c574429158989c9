//! A benchmark workload of compare-and-put transactions.

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::request_op;
use kvorum_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use prost::Message;

use super::{BenchWorkload, EncodedRequest, OperationProgress, put};
use crate::api;
use crate::fields::ProtobufFields;
use crate::keys::{KeySpace, MessageTemplate, XorshiftRng};

/// Puts a key if it exists. All keys are preloaded, so every transaction must succeed.
pub(crate) struct CompareAndPutWorkload {
    template: MessageTemplate,
    rng: XorshiftRng,
    keys: u64,
}

impl CompareAndPutWorkload {
    pub(crate) fn new(keys: KeySpace, seed: u64) -> Self {
        let compare = Compare {
            result: CompareResult::Greater.into(),
            target: CompareTarget::Create.into(),
            key: keys.key(0).into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };
        let put = RequestOp {
            request: Some(request_op::Request::RequestPut(put::first_key_put_request(
                keys,
            ))),
        };
        let request = TxnRequest {
            compare: vec![compare],
            success: vec![put],
            failure: Vec::new(),
        };
        Self {
            template: MessageTemplate::new(request.encode_to_vec(), keys),
            rng: XorshiftRng::new(seed),
            keys: keys.count,
        }
    }
}

impl BenchWorkload for CompareAndPutWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        &[api::TXN]
    }

    fn request_bytes_max(&self) -> usize {
        self.template.len()
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        let number = self.rng.next_below(self.keys);
        EncodedRequest {
            path: 0,
            number,
            message: self.template.with_key_number(number),
        }
    }

    fn check_response(&mut self, _number: u64, response: &[u8]) -> Result<OperationProgress> {
        let (succeeded, responses) = parse_txn_response(response)?;
        ensure!(
            succeeded && responses == 1,
            "unexpected result of a compare-and-put transaction: succeeded {succeeded}, {responses} responses; expected success with 1 response"
        );
        Ok(OperationProgress::Done)
    }
}

/// Returns whether the transaction succeeded, and its number of responses.
pub(super) fn parse_txn_response(response: &[u8]) -> Result<(bool, usize)> {
    const SUCCEEDED: u64 = 2;
    const RESPONSES: u64 = 3;
    let (mut succeeded, mut responses) = (false, 0);
    let mut fields = ProtobufFields(response);
    while let Some((number, value)) = fields.next()? {
        match number {
            SUCCEEDED => succeeded = value.as_number() != 0,
            RESPONSES => responses += 1,
            _ => {}
        }
    }
    Ok((succeeded, responses))
}
