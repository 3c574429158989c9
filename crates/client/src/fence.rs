//! Writes that take effect only while a lock is held.
//!
//! A holder can be paused past its lease and then continue as if it still had the lock. No check before the write
//! can prevent that, so the server has to check in the same transaction. One comparison is enough: later
//! contenders get higher create revisions, so a key that was once the oldest stays so until it is deleted.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::compare::CompareResult;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, ResponseHeader,
};

use crate::client::Client;
use crate::error::Error;
use crate::txn::{Operation, Txn, compare_create_revision};

const WRONG_RESPONSE: Error = Error::Protocol("the txn response does not match its operation");

/// Guards writes with one acquisition of a lock, or one term as the leader of an election.
///
/// ```no_run
/// # use kvorum_client::{Client, FenceError, Mutex, Session};
/// # use kvorum_proto::etcdserverpb::PutRequest;
/// # async fn example(client: &Client, put: PutRequest) -> Result<(), FenceError> {
/// let session = Session::open(client, 10).await?;
/// let lock = Mutex::lock(&session, "jobs/backup").await?;
/// lock.fence().put(client, put).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    pub(crate) key: Bytes,
    pub(crate) create_revision: i64,
}

/// Why a guarded write failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum FenceError {
    /// The lock is not held, so the server did not execute the write.
    #[error("the lock is not held")]
    NotHeld,
    /// The call failed; see [`Client::put`].
    #[error(transparent)]
    Client(#[from] Error),
}

impl Fence {
    /// The holder's key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// A condition for any transaction, which is true only while the lock is held.
    pub fn condition(&self) -> Compare {
        compare_create_revision(self.key.clone(), CompareResult::Equal, self.create_revision)
    }

    /// Writes a key if the lock is still held.
    ///
    /// # Errors
    /// The lock is lost, or the call fails.
    pub async fn put(
        &self,
        client: &Client,
        request: PutRequest,
    ) -> Result<PutResponse, FenceError> {
        match self.execute(client, request.into()).await? {
            (header, Response::ResponsePut(put)) => Ok(PutResponse { header, ..put }),
            _ => Err(WRONG_RESPONSE.into()),
        }
    }

    /// Deletes keys if the lock is still held.
    ///
    /// # Errors
    /// The lock is lost, or the call fails.
    pub async fn delete(
        &self,
        client: &Client,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, FenceError> {
        match self.execute(client, request.into()).await? {
            (header, Response::ResponseDeleteRange(delete)) => {
                Ok(DeleteRangeResponse { header, ..delete })
            }
            _ => Err(WRONG_RESPONSE.into()),
        }
    }

    /// Also returns the transaction's header, because that of an operation has only the revision.
    async fn execute(
        &self,
        client: &Client,
        write: Operation,
    ) -> Result<(Option<ResponseHeader>, Response), FenceError> {
        let txn = Txn::new().when(self.condition()).and_then(write).build();
        let mut reply = client.txn(&txn).await?;
        if !reply.succeeded {
            return Err(FenceError::NotHeld);
        }
        let response = reply.responses.pop().and_then(|only| only.response);
        Ok((reply.header, response.ok_or(WRONG_RESPONSE)?))
    }
}
