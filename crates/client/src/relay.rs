//! Forwards another client's calls with their metadata, without decoding the messages.

use bytes::Bytes;
use http::HeaderMap;

use crate::client::Client;
use crate::connection::{CallError, GrpcCall};
use crate::error::{Code, Status};

/// A forwarded gRPC call whose messages are not interpreted. Dropping it cancels the call.
pub struct RelayedCall(GrpcCall);

impl Client {
    /// Opens a call with `metadata` instead of this client's credentials. Waits until an endpoint can be reached.
    ///
    /// # Errors
    /// No connection accepts the call.
    pub async fn relay(
        &self,
        path: &'static str,
        metadata: &HeaderMap,
    ) -> Result<RelayedCall, Status> {
        let mut retries = self.pool.len();
        loop {
            let pooled = self.pool.get_connection().await;
            let failure = match pooled.connection.start_call(path, metadata).await {
                Ok(call) => return Ok(RelayedCall(call)),
                Err(failure) => failure,
            };
            self.pool.discard_connection(&pooled);
            retries = retries.checked_sub(1).ok_or(failure.into_status())?;
        }
    }
}

impl RelayedCall {
    /// Sends a request. If the call is already over, [`Self::receive`] reports why.
    ///
    /// # Errors
    /// The request is too large.
    pub fn send(&mut self, message: &[u8], is_last: bool) -> Result<(), Status> {
        match self
            .0
            .send_encoded(message, is_last)
            .map_err(CallError::into_status)
        {
            Err(status) if status.code == Code::UNAVAILABLE => Ok(()),
            sent => sent,
        }
    }

    /// Tells the server that no more requests follow.
    pub fn finish(&mut self) {
        self.0.close_send();
    }

    /// Returns the next response, or `None` at the end. Cancel safe.
    ///
    /// # Errors
    /// The server's status, or a broken connection.
    pub async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        self.0
            .receive_encoded()
            .await
            .map_err(CallError::into_status)
    }
}
