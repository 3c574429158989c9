//! The JSON of the keys API, byte for byte as etcd writes it.
//!
//! It is written by hand because values need not be UTF-8, and a listing may be too deep for recursion.

use bytes::Bytes;
use kvorum_mvcc::View;
use kvorum_transport::answers::json_string;
use kvorum_v2_store::{Error, Event, NANOS_PER_SECOND, Node, Tree as _, format_time, path};

use crate::clock;

/// The response to a write or watch.
pub(crate) fn event(event: &Event) -> Bytes {
    let now = if event.time == 0 {
        clock::now()
    } else {
        event.time
    };
    let mut out = Output::for_action(event.action().name());
    for (name, node) in [
        ("node", Some(&event.node)),
        ("prevNode", event.previous.as_ref()),
    ] {
        if let Some(node) = node {
            out.field(name);
            out.open_node(&event.path, node, now);
            out.close_node(node);
        }
    }
    out.finish()
}

/// The response to a write with `noValueOnSuccess`.
pub(crate) fn action_only(event: &Event) -> Bytes {
    Output::for_action(event.action().name()).finish()
}

/// The response to a read of `node`.
pub(crate) fn listing(view: &View, path: &[u8], node: Node, is_recursive: bool) -> Bytes {
    let now = clock::now();
    let mut out = Output::for_action("get");
    out.field("node");
    out.open_node(path, &node, now);
    if !node.is_directory {
        out.close_node(&node);
        return out.finish();
    }
    let mut path = path.to_vec();
    let mut stack = vec![OpenDirectory::new(view, &path, node)];
    while let Some(directory) = stack.last_mut() {
        let Some((name, child)) = directory.children.find(|(name, _)| !name.starts_with(b"_"))
        else {
            if directory.has_listed_any {
                out.0.push(b']');
            }
            out.close_node(&directory.node);
            stack.pop();
            continue;
        };
        let is_first = !std::mem::replace(&mut directory.has_listed_any, true);
        out.raw(if is_first { ",\"nodes\":[" } else { "," });
        path.truncate(directory.path_length);
        path.push(b'/');
        path.extend_from_slice(&name);
        out.open_node(&path, &child, now);
        if child.is_directory && is_recursive {
            stack.push(OpenDirectory::new(view, &path, child));
        } else {
            out.close_node(&child);
        }
    }
    out.finish()
}

struct OpenDirectory {
    node: Node,
    path_length: usize,
    children: Box<dyn Iterator<Item = (Bytes, Node)>>,
    has_listed_any: bool,
}

impl OpenDirectory {
    fn new(view: &View, path: &[u8], node: Node) -> Self {
        Self {
            node,
            path_length: path.len(),
            children: view.children(path),
            has_listed_any: false,
        }
    }
}

pub(crate) fn error(error: &Error) -> Bytes {
    let mut out = Output::new();
    out.literal("errorCode", error.code as u16);
    out.string("message", error.code.message().as_bytes());
    if !error.cause.is_empty() {
        out.string("cause", &error.cause);
    }
    out.literal("index", error.index);
    out.finish()
}

/// One JSON object on a line. Writing to a `Vec` cannot fail.
struct Output(Vec<u8>);

impl Output {
    fn new() -> Self {
        const USUAL_BYTES: usize = 384;
        let mut out = Self(Vec::with_capacity(USUAL_BYTES));
        out.raw("{");
        out
    }

    fn for_action(action: &str) -> Self {
        let mut out = Self::new();
        out.string("action", action.as_bytes());
        out
    }

    fn finish(mut self) -> Bytes {
        self.raw("}\n");
        self.0.into()
    }

    /// Writes the fields that come before a directory's children.
    fn open_node(&mut self, path: &[u8], node: &Node, now: i64) {
        self.raw("{");
        if path != path::KEYS {
            self.string("key", path::external(path));
        }
        if let Some(value) = &node.value {
            self.string("value", value);
        }
        if node.is_directory {
            self.literal("dir", true);
        }
        if node.expiry != 0 {
            self.string("expiration", format_time(node.expiry).as_bytes());
            let remaining = node.expiry.saturating_sub(now);
            let ttl = remaining / NANOS_PER_SECOND + i64::from(remaining % NANOS_PER_SECOND > 0);
            if ttl != 0 {
                self.literal("ttl", ttl);
            }
        }
    }

    fn close_node(&mut self, node: &Node) {
        if node.modified != 0 {
            self.literal("modifiedIndex", node.modified);
            self.literal("createdIndex", node.created);
        }
        self.raw("}");
    }

    fn raw(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
    }

    fn field(&mut self, name: &str) {
        self.raw(if self.0.ends_with(b"{") { "\"" } else { ",\"" });
        self.raw(name);
        self.raw("\":");
    }

    fn literal(&mut self, name: &str, value: impl serde::Serialize) {
        self.field(name);
        let _ = serde_json::to_writer(&mut self.0, &value);
    }

    fn string(&mut self, name: &str, text: &[u8]) {
        let is_plain = |byte: &u8| {
            matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\' | b'<' | b'>' | b'&')
        };
        self.field(name);
        self.raw("\"");
        if text.iter().all(is_plain) {
            self.0.extend_from_slice(text);
        } else {
            for chunk in text.utf8_chunks() {
                let quoted = json_string(chunk.valid());
                self.raw(&quoted[1..quoted.len() - 1]);
                self.raw(&"\\ufffd".repeat(chunk.invalid().len()));
            }
        }
        self.raw("\"");
    }
}
