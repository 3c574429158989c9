//! Transcodes between protobuf bytes and their JSON form (the proto3 JSON mapping).

mod decode;
mod encode;
mod parser;
mod scalars;
mod split;
#[cfg(test)]
mod tests;

pub use decode::decode;
pub(crate) use encode::ChunkedJsonEncoder;
pub use encode::{EncodeError, encode};
pub use parser::DecodeError;
pub(crate) use scalars::decode_base64;
pub use split::JsonObjectSplitter;
