//! Errors of the v2 keys API.

/// The `errorCode` of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // `message` describes each code.
pub enum V2ErrorCode {
    KeyNotFound = 100,
    CompareFailed = 101,
    NotFile = 102,
    NotDirectory = 104,
    NodeExists = 105,
    RootReadOnly = 107,
    DirectoryNotEmpty = 108,
    Unauthorized = 110,
    PrevValueRequired = 201,
    InvalidTtl = 202,
    InvalidIndex = 203,
    InvalidField = 209,
    InvalidForm = 210,
    RefreshWithValue = 211,
    RefreshWithoutTtl = 212,
    Internal = 300,
    HistoryCleared = 401,
}

impl V2ErrorCode {
    /// etcd's message for the v2 error code.
    pub fn message(self) -> &'static str {
        match self {
            Self::KeyNotFound => "Key not found",
            Self::CompareFailed => "Compare failed",
            Self::NotFile => "Not a file",
            Self::NotDirectory => "Not a directory",
            Self::NodeExists => "Key already exists",
            Self::RootReadOnly => "Root is read only",
            Self::DirectoryNotEmpty => "Directory not empty",
            Self::Unauthorized => "The request requires user authentication",
            Self::PrevValueRequired => "PrevValue is Required in POST form",
            Self::InvalidTtl => "The given TTL in POST form is not a number",
            Self::InvalidIndex => "The given index in POST form is not a number",
            Self::InvalidField => "Invalid field",
            Self::InvalidForm => "Invalid POST form",
            Self::RefreshWithValue => "Value provided on refresh",
            Self::RefreshWithoutTtl => "A TTL must be provided on refresh",
            Self::Internal => "Raft Internal Error",
            Self::HistoryCleared => "The event in requested index is outdated and cleared",
        }
    }

    /// Creates a v2 error with this code and no store index.
    pub fn with_cause(self, cause: impl Into<Vec<u8>>) -> Error {
        Error {
            code: self,
            cause: cause.into(),
            index: 0,
        }
    }

    /// An error about the node at `path`.
    pub(crate) fn with_path(self, path: &[u8]) -> Error {
        self.with_cause(crate::path::to_client_path(path))
    }
}

/// An error response of the v2 keys API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The v2 error code.
    pub code: V2ErrorCode,
    /// The path or parameter that caused the v2 error.
    pub cause: Vec<u8>,
    /// The v2 store index when the error occurred; 0 if the request never reached the store.
    pub index: u64,
}

impl Error {
    /// Sets the v2 store index that the error reports.
    pub fn with_index(self, index: u64) -> Self {
        Self { index, ..self }
    }
}
