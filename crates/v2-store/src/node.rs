//! Nodes and events, which are stored as protobuf messages.

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};

/// Times are nanoseconds since the Unix epoch.
pub const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// A file or directory in the v2 tree.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct V2Node {
    /// The v2 index at which the node was created.
    #[prost(uint64, tag = "1")]
    pub created: u64,
    /// The v2 index of the node's last change.
    #[prost(uint64, tag = "2")]
    pub modified: u64,
    /// When the node expires; 0 for never.
    #[prost(int64, tag = "3")]
    pub expiry: i64,
    /// Whether the node is a directory.
    #[prost(bool, tag = "4")]
    pub is_directory: bool,
    /// The node's value; `None` for a directory and in a removal event.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub value: Option<Bytes>,
}

impl V2Node {
    pub(crate) fn directory(index: u64) -> Self {
        Self {
            created: index,
            modified: index,
            is_directory: true,
            ..Self::default()
        }
    }
}

/// The kind of a change to a v2 node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Action {
    /// Creates a v2 node, or replaces a file.
    Set = 0,
    /// Creates a v2 node that must not exist yet.
    Create = 1,
    /// Changes an existing v2 node.
    Update = 2,
    /// Changes a file if its value or index matches.
    CompareAndSwap = 3,
    /// Removes a v2 node.
    Delete = 4,
    /// Removes a file if its value or index matches.
    CompareAndDelete = 5,
    /// Removes a node whose TTL has expired.
    Expire = 6,
}

impl Action {
    /// All actions, in the order of their numbers.
    pub const ALL: [Self; 7] = [
        Self::Set,
        Self::Create,
        Self::Update,
        Self::CompareAndSwap,
        Self::Delete,
        Self::CompareAndDelete,
        Self::Expire,
    ];

    /// The action's name in v2 responses and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }

    /// Whether this action removes the v2 node.
    pub fn removes_node(self) -> bool {
        matches!(self, Self::Delete | Self::CompareAndDelete | Self::Expire)
    }
}

/// One change to the v2 tree.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct V2Event {
    /// The kind of change to the v2 node.
    #[prost(enumeration = "Action", tag = "1")]
    pub action: i32,
    /// The path of the node.
    #[prost(bytes = "bytes", tag = "2")]
    pub path: Bytes,
    /// The node after the change.
    #[prost(message, required, tag = "3")]
    pub node: V2Node,
    /// The node before the change.
    #[prost(message, optional, tag = "4")]
    pub previous: Option<V2Node>,
    /// Whether only the TTL was renewed. Watchers do not get such events.
    #[prost(bool, tag = "5")]
    pub is_refresh: bool,
    /// When the change was requested; 0 if that is unknown.
    #[prost(int64, tag = "6")]
    pub time: i64,
}

impl V2Event {
    /// The v2 index of the event.
    pub fn index(&self) -> u64 {
        self.node.modified
    }

    /// Whether a directory was removed, with all nodes below it.
    pub fn removes_directory(&self) -> bool {
        self.node.is_directory && self.action().removes_node()
    }
}

/// Formats a time as Go does: RFC 3339 in UTC, without trailing zeros.
pub fn format_time(time: i64) -> String {
    let text = DateTime::from_timestamp_nanos(time).to_rfc3339_opts(SecondsFormat::Nanos, true);
    format!(
        "{}Z",
        text.trim_end_matches(['Z', '0']).trim_end_matches('.')
    )
}

/// Parses RFC 3339. Go's zero time, which means "never", is out of range and becomes 0.
pub(crate) fn parse_time(text: &str) -> Result<i64, chrono::ParseError> {
    Ok(DateTime::parse_from_rfc3339(text)?
        .timestamp_nanos_opt()
        .unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_timestamps_are_formatted_without_trailing_zeros() {
        for text in [
            "2030-01-01T00:00:00Z",
            "2030-01-01T00:00:10.5Z",
            "2030-01-01T00:00:00.000000001Z",
        ] {
            assert_eq!(format_time(parse_time(text).unwrap()), text);
        }
    }
}
