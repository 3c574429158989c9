//! Parses the bodies of API calls.

use kvorum_transport::{Code, Status};
use serde::de::DeserializeOwned;

pub(crate) fn parse_json_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(invalid_argument)
}

pub(crate) fn invalid_argument(error: impl ToString) -> Status {
    Status::new(Code::InvalidArgument, error.to_string())
}
