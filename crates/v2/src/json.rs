//! The JSON of the keys API, byte for byte as etcd writes it.
//!
//! It is written by hand because values need not be UTF-8, and a listing may be too deep for recursion.

use bytes::Bytes;
use kvorum_mvcc::View;
use kvorum_transport::http_responses::json_string;
use kvorum_v2_store::{
    Error, NANOS_PER_SECOND, V2Event, V2Node, children_lazily, format_time, path,
};

use crate::clock;

/// A chunk of a listing ends at this size, or after visiting this many nodes.
const CHUNK_BYTES: usize = 128 << 10;
const CHUNK_NODES_MAX: usize = 1000;

/// The size of a response without long keys or values.
const USUAL_BYTES: usize = 384;

/// Encodes the JSON response to a v2 write or watch.
pub(crate) fn encode_event(event: &V2Event) -> Bytes {
    let now = if event.time == 0 {
        clock::now()
    } else {
        event.time
    };
    let mut out = JsonLineWriter::for_action(event.action().name());
    let values = [&event.node]
        .into_iter()
        .chain(&event.previous)
        .flat_map(|it| &it.value);
    // A small event must still fit into the first allocation.
    out.0
        .reserve(USUAL_BYTES / 2 + values.map(Bytes::len).sum::<usize>());
    for (name, node) in [
        ("node", Some(&event.node)),
        ("prevNode", event.previous.as_ref()),
    ] {
        if let Some(node) = node {
            out.write_field_name(name);
            out.write_node_start(&event.path, node, now);
            out.write_node_end(node);
        }
    }
    out.finish()
}

/// The response to a write with `noValueOnSuccess`.
pub(crate) fn encode_action_only(event: &V2Event) -> Bytes {
    JsonLineWriter::for_action(event.action().name()).finish()
}

/// Encodes the JSON response to a v2 read, chunk by chunk.
pub(crate) struct ListingEncoder {
    view: View,
    is_recursive: bool,
    now: i64,
    path: Vec<u8>,
    /// The directories that are being listed, outermost first.
    stack: Vec<DirectoryCursor>,
    out: JsonLineWriter,
}

impl ListingEncoder {
    pub(crate) fn new(view: View, path: &[u8], node: V2Node, is_recursive: bool) -> Self {
        let mut out = JsonLineWriter::for_action("get");
        out.write_field_name("node");
        let mut encoder = Self {
            view,
            is_recursive,
            now: clock::now(),
            path: path.to_vec(),
            stack: Vec::new(),
            out,
        };
        encoder.write_node(node, true);
        encoder
    }

    /// Whether the latest chunk was the last.
    pub(crate) fn is_finished(&self) -> bool {
        self.stack.is_empty()
    }

    /// Returns the next chunk, which is empty if all its nodes are hidden.
    pub(crate) fn next_chunk(&mut self) -> Bytes {
        for _ in 0..CHUNK_NODES_MAX {
            let Some(directory) = self
                .stack
                .last_mut()
                .filter(|_| self.out.0.len() < CHUNK_BYTES)
            else {
                break;
            };
            match directory.children.next() {
                Some((name, _)) if name.starts_with(b"_") => {}
                Some((name, child)) => {
                    let is_first = !std::mem::replace(&mut directory.has_listed_any, true);
                    self.out
                        .write_raw(if is_first { ",\"nodes\":[" } else { "," });
                    self.path.truncate(directory.path_length);
                    self.path.push(b'/');
                    self.path.extend_from_slice(&name);
                    self.write_node(child, self.is_recursive);
                }
                None => {
                    if directory.has_listed_any {
                        self.out.write_raw("]");
                    }
                    self.out.write_node_end(&directory.node);
                    self.stack.pop();
                }
            }
        }
        let out = JsonLineWriter(std::mem::take(&mut self.out.0));
        if self.is_finished() {
            out.finish()
        } else {
            out.0.into()
        }
    }

    fn write_node(&mut self, node: V2Node, lists_children: bool) {
        self.out.write_node_start(&self.path, &node, self.now);
        if node.is_directory && lists_children {
            self.stack.push(DirectoryCursor {
                node,
                path_length: self.path.len(),
                children: Box::new(children_lazily(&self.view, &self.path)),
                has_listed_any: false,
            });
        } else {
            self.out.write_node_end(&node);
        }
    }
}

struct DirectoryCursor {
    node: V2Node,
    path_length: usize,
    children: Box<dyn Iterator<Item = (Bytes, V2Node)> + Send>,
    has_listed_any: bool,
}

pub(crate) fn encode_error(error: &Error) -> Bytes {
    let mut out = JsonLineWriter::new();
    out.write_literal_field("errorCode", error.code as u16);
    out.write_string_field("message", error.code.message().as_bytes());
    if !error.cause.is_empty() {
        out.write_string_field("cause", &error.cause);
    }
    out.write_literal_field("index", error.index);
    out.finish()
}

/// Builds one JSON object, ending in a newline, in memory. Writing to a `Vec` cannot fail.
struct JsonLineWriter(Vec<u8>);

impl JsonLineWriter {
    fn new() -> Self {
        let mut out = Self(Vec::with_capacity(USUAL_BYTES));
        out.write_raw("{");
        out
    }

    fn for_action(action: &str) -> Self {
        let mut out = Self::new();
        out.write_string_field("action", action.as_bytes());
        out
    }

    fn finish(mut self) -> Bytes {
        self.write_raw("}\n");
        self.0.into()
    }

    /// Starts a v2 node's JSON object, with the fields that come before a directory's children.
    fn write_node_start(&mut self, path: &[u8], node: &V2Node, now: i64) {
        self.write_raw("{");
        if path != path::KEYS {
            self.write_string_field("key", path::to_client_path(path));
        }
        if let Some(value) = &node.value {
            self.write_string_field("value", value);
        }
        if node.is_directory {
            self.write_literal_field("dir", true);
        }
        if node.expiry != 0 {
            self.write_string_field("expiration", format_time(node.expiry).as_bytes());
            let remaining = node.expiry.saturating_sub(now);
            let ttl = remaining / NANOS_PER_SECOND + i64::from(remaining % NANOS_PER_SECOND > 0);
            if ttl != 0 {
                self.write_literal_field("ttl", ttl);
            }
        }
    }

    fn write_node_end(&mut self, node: &V2Node) {
        if node.modified != 0 {
            self.write_literal_field("modifiedIndex", node.modified);
            self.write_literal_field("createdIndex", node.created);
        }
        self.write_raw("}");
    }

    fn write_raw(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
    }

    fn write_field_name(&mut self, name: &str) {
        self.write_raw(if self.0.ends_with(b"{") { "\"" } else { ",\"" });
        self.write_raw(name);
        self.write_raw("\":");
    }

    fn write_literal_field(&mut self, name: &str, value: impl serde::Serialize) {
        self.write_field_name(name);
        let _ = serde_json::to_writer(&mut self.0, &value);
    }

    fn write_string_field(&mut self, name: &str, text: &[u8]) {
        let is_plain = |byte: &u8| {
            let is_escaped = b"\"\\<>&".iter().fold(false, |any, it| any | (it == byte));
            matches!(byte, b' '..=b'~') & !is_escaped
        };
        self.write_field_name(name);
        self.write_raw("\"");
        // A loop without branches takes many bytes at a time.
        if text.iter().fold(true, |all, byte| all & is_plain(byte)) {
            self.0.extend_from_slice(text);
        } else {
            for chunk in text.utf8_chunks() {
                let quoted = json_string(chunk.valid());
                self.write_raw(&quoted[1..quoted.len() - 1]);
                self.write_raw(&"\\ufffd".repeat(chunk.invalid().len()));
            }
        }
        self.write_raw("\"");
    }
}
