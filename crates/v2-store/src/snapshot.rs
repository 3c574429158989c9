//! Clients' data in the JSON of etcd's raft snapshots. The membership, below `/0`, is left to the caller.
//!
//! Source: etcd v3.4.23, `etcdserver/api/v2store/store.go` (`Save`, `Recovery`).

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::{Error, Map, Value, json};

use crate::legacy::LegacyStore;
use crate::node::{Action, V2Event, V2Node, format_time, parse_time};
use crate::tree::V2Tree;
use crate::{layout, path};

/// The expiry time that etcd saves for a v2 node without a TTL: Go's zero time.
pub const NEVER: &str = "0001-01-01T00:00:00Z";

const MEMBERSHIP: &str = "/0";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedStore {
    root: SavedNode,
    current_index: u64,
    watcher_hub: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedNode {
    path: String,
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    value: String,
    children: Option<BTreeMap<String, SavedNode>>,
}

/// Reads the nodes, event history and index from the JSON of etcd's v2 store.
///
/// # Errors
/// If the JSON is not a valid v2 store.
pub fn decode(json: &[u8]) -> Result<LegacyStore, Error> {
    let store: SavedStore = serde_json::from_slice(json)?;
    let mut pairs = BTreeMap::from([(
        Bytes::from(layout::INDEX),
        layout::encode_u64(store.current_index),
    )]);
    let top = store.root.children.unwrap_or_default().into_values();
    let mut remaining: Vec<_> = top.filter(|node| node.path != MEMBERSHIP).collect();
    while let Some(saved) = remaining.pop() {
        let node = V2Node {
            created: saved.created_index,
            modified: saved.modified_index,
            expiry: parse_time(&saved.expire_time).map_err(Error::custom)?,
            is_directory: saved.children.is_some(),
            value: saved.children.is_none().then(|| saved.value.into()),
        };
        if saved.path.as_bytes() != path::KEYS {
            pairs.insert(
                layout::node_key(saved.path.as_bytes()),
                node.encode_to_vec().into(),
            );
        }
        remaining.extend(saved.children.unwrap_or_default().into_values());
    }
    let events = store.watcher_hub["EventHistory"]["Queue"]["Events"].as_array();
    for event in events.into_iter().flatten().filter_map(decode_event) {
        pairs.insert(
            layout::event_key(event.index()),
            event.encode_to_vec().into(),
        );
    }
    Ok(LegacyStore::from_pairs(pairs))
}

/// Decodes a saved v2 event. Returns `None` for an empty history slot and for membership events.
fn decode_event(saved: &Value) -> Option<V2Event> {
    let node = |saved: &Value| {
        Some(V2Node {
            created: saved["createdIndex"].as_u64()?,
            modified: saved["modifiedIndex"].as_u64()?,
            expiry: parse_time(saved["expiration"].as_str().unwrap_or(NEVER)).ok()?,
            is_directory: saved["dir"] == true,
            value: saved["value"].as_str().map(|value| value.to_owned().into()),
        })
    };
    let path = saved["node"]["key"]
        .as_str()
        .filter(|path| !path.starts_with(MEMBERSHIP))?;
    let action = Action::ALL
        .into_iter()
        .find(|action| saved["action"] == action.name())?;
    Some(V2Event {
        action: action.into(),
        path: path.to_owned().into(),
        node: node(&saved["node"])?,
        previous: node(&saved["prevNode"]),
        is_refresh: saved["refresh"] == true,
        time: 0,
    })
}

/// Adds clients' v2 data to the JSON of a store that has only the membership.
pub fn add_client_data_to_store_json(store: &mut Value, tree: &impl V2Tree) {
    let top = &mut store["Root"]["Children"];
    top["1"]["Children"] = encode_children(tree, path::KEYS).into();
    for (name, node) in encode_children(tree, b"") {
        top[name] = node;
    }
    let (oldest, index) = (tree.oldest_index(), tree.index());
    let mut events: Vec<Value> = (oldest..=index)
        .map(|index| encode_event(tree, index))
        .collect();
    let (size, capacity) = (events.len(), layout::HISTORY_EVENTS as usize);
    events.resize(capacity, Value::Null);
    store["CurrentIndex"] = index.into();
    store["WatcherHub"]["EventHistory"] = json!({
        "Queue": { "Events": events, "Size": size, "Front": 0, "Back": size % capacity, "Capacity": capacity },
        "StartIndex": oldest,
        "LastIndex": index,
    });
}

fn encode_children(tree: &impl V2Tree, directory: &[u8]) -> Map<String, Value> {
    let mut children = Map::new();
    for (name, node) in tree.children(directory) {
        let path = path::join(directory, &name);
        let mut saved = encode_node(&path, &node);
        if node.is_directory {
            saved["Children"] = encode_children(tree, &path).into();
        }
        children.insert(String::from_utf8_lossy(&name).into_owned(), saved);
    }
    children
}

fn encode_node(path: &[u8], node: &V2Node) -> Value {
    json!({
        "Path": String::from_utf8_lossy(path),
        "CreatedIndex": node.created,
        "ModifiedIndex": node.modified,
        "ExpireTime": format_expiration(node).as_deref().unwrap_or(NEVER),
        "Value": String::from_utf8_lossy(node.value.as_deref().unwrap_or_default()),
        "Children": null,
    })
}

fn encode_event(tree: &impl V2Tree, index: u64) -> Value {
    // etcd finds events by their position, so the history must not have gaps.
    let filler = || V2Event {
        path: MEMBERSHIP.into(),
        node: V2Node::directory(index),
        ..V2Event::default()
    };
    let event = tree.event(index).unwrap_or_else(filler);
    let node = |node: &V2Node| {
        json!({
            "key": String::from_utf8_lossy(&event.path),
            "value": node.value.as_deref().map(String::from_utf8_lossy),
            "dir": node.is_directory,
            "expiration": format_expiration(node),
            "modifiedIndex": node.modified,
            "createdIndex": node.created,
        })
    };
    json!({
        "action": event.action().name(),
        "node": node(&event.node),
        "prevNode": event.previous.as_ref().map(node),
        "refresh": event.is_refresh,
    })
}

fn format_expiration(node: &V2Node) -> Option<String> {
    (node.expiry != 0).then(|| format_time(node.expiry))
}
