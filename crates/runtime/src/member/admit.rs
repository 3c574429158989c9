//! The checks that a client's write passes before it is proposed, whichever API it came through.
//!
//! Callers check permissions first. The store's quota and the size of the encoded entry are checked when an [`Admitted`]
//! write is proposed, because etcd reports them in that order.

use kvorum_member::apply::RequestError;
use kvorum_member::quota::copied_value_bytes;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_transport::Status;

use super::MemberHandle;
use crate::errors::to_grpc_status;
use crate::memory::write_cost;

/// A write that [`MemberHandle::admit`] has accepted. A client's proposal requires one.
#[derive(Debug)]
pub struct Admitted<'a>(pub(super) &'a Payload);

impl MemberHandle {
    /// Checks a client's write against the limits on size, memory and prefixes. Waits if memory is short.
    ///
    /// # Errors
    /// The write exceeds a limit.
    pub async fn admit<'a>(&self, write: &'a Payload) -> Result<Admitted<'a>, Status> {
        let cost = write_cost(write) + self.copied_bytes(write)?;
        let has_memory = self.memory().wait_to_write(|| self.condition(), cost).await;
        has_memory.map_err(to_grpc_status)?;
        self.admit_with_memory(write)
    }

    /// Like [`admit`](Self::admit), but returns `None` instead of waiting.
    ///
    /// # Errors
    /// The write exceeds a limit.
    #[inline]
    pub fn try_admit<'a>(&self, write: &'a Payload) -> Result<Option<Admitted<'a>>, Status> {
        let copied = self.copied_bytes(write)?;
        let has_memory = self
            .memory()
            .admits_write(self.condition(), || write_cost(write) + copied);
        has_memory
            .then(|| self.admit_with_memory(write))
            .transpose()
    }

    #[inline]
    fn admit_with_memory<'a>(&self, write: &'a Payload) -> Result<Admitted<'a>, Status> {
        // This check comes last, because it counts the write as done.
        self.admit_to_prefix_quotas(write)?;
        Ok(Admitted(write))
    }

    /// The size of the values that a transaction writes again without sending them.
    #[inline]
    fn copied_bytes(&self, write: &Payload) -> Result<u64, Status> {
        let Payload::Txn(txn) = write else {
            return Ok(0);
        };
        let copied = copied_value_bytes(txn, &|key| {
            let pair = self.with_read_view(|view| view.keys.key_metadata(key));
            pair.map_or(0, |pair| pair.stored_bytes())
        });
        // One revision stays in memory until it is complete, however small its request was.
        // A client could have sent as much as the request limit, so only more than that can be refused.
        if copied > self.0.settings.request_bytes_max as u64
            && copied > self.memory().plan().copied_bytes_max()
        {
            return Err(to_grpc_status(RequestError::RequestTooLarge));
        }
        Ok(copied)
    }
}
