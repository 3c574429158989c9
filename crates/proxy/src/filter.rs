//! Applies the namespace and request logging to every message from and to a client.

use bytes::Bytes;
use kvorum_client::key_prefix::KeyPrefix;
use kvorum_transport::Status;
use tracing::info;

use crate::namespace;

#[derive(Clone)]
pub(crate) struct NamespaceAndLogFilter {
    pub(crate) namespace: Option<KeyPrefix>,
    /// Whether to log each message's method and size. Contents are never logged, because they include
    /// passwords and tokens.
    pub(crate) logs_messages: bool,
}

impl NamespaceAndLogFilter {
    pub(crate) fn log_request_and_add_namespace(
        &self,
        path: &str,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        if self.logs_messages {
            info!(
                method = path,
                size = request.len(),
                "gRPC proxy request received"
            );
        }
        match &self.namespace {
            Some(prefix) => namespace::add_to_request(prefix, path, request),
            None => Ok(request),
        }
    }

    pub(crate) fn log_response_and_strip_namespace(
        &self,
        path: &str,
        result: Result<Bytes, Status>,
    ) -> Result<Bytes, Status> {
        if self.logs_messages {
            match &result {
                Ok(response) => info!(
                    method = path,
                    size = response.len(),
                    "gRPC proxy response sent"
                ),
                Err(error) => info!(method = path, %error, "gRPC proxy call failed"),
            }
        }
        match &self.namespace {
            Some(prefix) => namespace::strip_from_response(prefix, path, result?),
            None => result,
        }
    }
}
