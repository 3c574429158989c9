//! Why a value that begins like a Kubernetes object is none.

/// Maps and lists nest at most this deep in an object, which keeps the decoder's recursion far below a thread's stack.
/// A Deployment has about 15 levels, and the definition of a resource that embeds a Pod about 40.
pub const NESTING_MAX: usize = 120;

/// A stored value is damaged, or beyond a limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes break the rules of their format.
    #[error("damaged {format}: {cause}")]
    Damaged {
        /// Such as `protobuf`, `JSON` or `CBOR`.
        format: &'static str,
        /// The first fault. It never quotes the value, which may be a Secret's.
        cause: String,
    },
    /// The object exceeds [`NESTING_MAX`].
    #[error("the object nests deeper than {NESTING_MAX} levels")]
    TooDeep,
}

impl DecodeError {
    pub(crate) fn protobuf(cause: impl Into<String>) -> Self {
        Self::Damaged {
            format: "protobuf",
            cause: cause.into(),
        }
    }
}

/// Returns the depth of the parts of a value that is at `depth`.
pub(crate) fn descend(depth: usize) -> Result<usize, DecodeError> {
    match depth < NESTING_MAX {
        true => Ok(depth + 1),
        false => Err(DecodeError::TooDeep),
    }
}
