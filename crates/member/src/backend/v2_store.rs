//! Encodes the membership as a v2 store.
//!
//! Official members up to 3.7 read this store from the snapshots that they receive and from their
//! own `.snap` files. Releases before 3.6 take the members from it and not from the database, and
//! all of them panic if it is missing.
//!
//! Source: etcd v3.6.14, `server/etcdserver/api/membership/storev2.go`,
//! `server/etcdserver/api/v2store/store.go` (`Save`, `Recovery`).

use std::collections::BTreeMap;

use kvorum_proto::ids::MemberId;
use kvorum_v2_store::snapshot::NEVER;
use serde_json::{Map, Value, json};

use crate::cluster::{ClusterMember, Membership, MembershipChange, Version};

/// Capacity of the v2 store's event history, whose empty slots are part of the JSON.
const EVENT_HISTORY_CAPACITY: usize = 1000;

/// Builds a v2 store without client keys or events.
pub(crate) fn encode_membership(membership: &Membership, version: Option<Version>) -> Value {
    let mut member_nodes = BTreeMap::new();
    for member in membership.members() {
        let path = format!("/0/members/{:x}", member.id().0);
        let mut raft = json!({ "peerURLs": member.peer_urls });
        if member.is_learner {
            raft["isLearner"] = true.into();
        }
        let mut leaves = BTreeMap::new();
        leaves.insert("raftAttributes", json_leaf(&path, "raftAttributes", raft));
        if member.is_started() {
            let attributes = json!({ "name": member.name, "clientURLs": member.client_urls });
            leaves.insert("attributes", json_leaf(&path, "attributes", attributes));
        }
        member_nodes.insert(
            format!("{:x}", member.id().0),
            build_node_json(&path, json!(leaves)),
        );
    }
    let mut cluster_nodes = BTreeMap::from([(
        "members",
        build_node_json("/0/members", json!(member_nodes)),
    )]);
    if let Some(version) = version {
        let version = text_leaf("/0/version", version.to_string());
        cluster_nodes.insert("version", version);
    }
    let mut removed = BTreeMap::new();
    for id in membership.removed_ids() {
        let id = format!("{:x}", id.0);
        let path = format!("/0/removed_members/{id}");
        removed.insert(id, text_leaf(&path, String::new()));
    }
    if !removed.is_empty() {
        cluster_nodes.insert(
            "removed_members",
            build_node_json("/0/removed_members", json!(removed)),
        );
    }
    let root = json!({ "0": build_node_json("/0", json!(cluster_nodes)), "1": build_node_json("/1", json!({})) });
    json!({
        "Root": build_node_json("/", root),
        "WatcherHub": { "EventHistory": {
            "Queue": { "Events": vec![(); EVENT_HISTORY_CAPACITY], "Size": 0, "Front": 0, "Back": 0, "Capacity": EVENT_HISTORY_CAPACITY },
            "StartIndex": 0, "LastIndex": 0,
        } },
        "CurrentIndex": 0,
        "Stats": {},
        "CurrentVersion": 2,
    })
}

/// Reasons a v2 store cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum V2StoreError {
    /// The store or a member's attributes are invalid JSON.
    #[error("invalid v2 store: {0}")]
    Json(#[from] serde_json::Error),
    /// A member ID is not a hexadecimal number.
    #[error("invalid v2 store: cannot parse member ID {0:?}")]
    Id(String),
}

/// Decodes the members and removed IDs from a v2 store written by [`encode_membership`] or etcd.
///
/// # Errors
///
/// [`V2StoreError`].
pub(crate) fn decode_membership(store: &[u8]) -> Result<Membership, V2StoreError> {
    let store: Value = serde_json::from_slice(store)?;
    let cluster = &store["Root"]["Children"]["0"]["Children"];
    let children = |name: &str| cluster[name]["Children"].as_object().into_iter().flatten();
    let mut membership = Membership::new();
    for (id, member) in children("members") {
        let mut fields = Map::from_iter([("id".to_owned(), decode_id(id)?.into())]);
        for leaf in ["raftAttributes", "attributes"] {
            if let Some(text) = member["Children"][leaf]["Value"].as_str() {
                fields.extend(serde_json::from_str::<Map<String, Value>>(text)?);
            }
        }
        let member: ClusterMember = serde_json::from_value(fields.into())?;
        membership.apply(MembershipChange::Add(member));
    }
    for (id, _) in children("removed_members") {
        membership.apply(MembershipChange::Remove(MemberId(decode_id(id)?)));
    }
    Ok(membership)
}

fn decode_id(text: &str) -> Result<u64, V2StoreError> {
    u64::from_str_radix(text, 16).map_err(|_| V2StoreError::Id(text.to_owned()))
}

fn json_leaf(parent: &str, name: &str, value: Value) -> Value {
    text_leaf(&format!("{parent}/{name}"), value.to_string())
}

fn text_leaf(path: &str, value: String) -> Value {
    let mut leaf = build_node_json(path, Value::Null);
    leaf["Value"] = value.into();
    leaf
}

fn build_node_json(path: &str, children: Value) -> Value {
    json!({
        "Path": path, "CreatedIndex": 0, "ModifiedIndex": 0, "ExpireTime": NEVER, "Value": "",
        "Children": children,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_at_path<'a>(store: &'a Value, path: &str) -> &'a str {
        let at = path.split('/').skip(1);
        let node = at.fold(&store["Root"], |node, name| &node["Children"][name]);
        assert_eq!(node["Path"], path);
        node["Value"].as_str().expect("every node has a value")
    }

    #[test]
    fn encoded_v2_store_has_members_but_no_client_keys() {
        let mut membership = Membership::new();
        for (id, is_learner) in [(0xab, false), (0xc, true), (0xd, false)] {
            let url = format!("http://p:{id}");
            let mut member = ClusterMember::new(MemberId(id), vec![url], is_learner);
            if id == 0xab {
                member.name = "m".to_owned();
                member.client_urls = vec!["http://c:1".to_owned()];
            }
            membership.apply(MembershipChange::Add(member));
        }
        membership.apply(MembershipChange::Remove(MemberId(0xd)));
        let version = Version {
            major: 3,
            minor: 5,
            patch: 0,
        };
        let store = encode_membership(&membership, Some(version));
        assert_eq!(
            decode_membership(store.to_string().as_bytes()).unwrap(),
            membership
        );
        for (path, expected) in [
            (
                "/0/members/ab/raftAttributes",
                r#"{"peerURLs":["http://p:171"]}"#,
            ),
            (
                "/0/members/ab/attributes",
                r#"{"clientURLs":["http://c:1"],"name":"m"}"#,
            ),
            (
                "/0/members/c/raftAttributes",
                r#"{"isLearner":true,"peerURLs":["http://p:12"]}"#,
            ),
            ("/0/removed_members/d", ""),
            ("/0/version", "3.5.0"),
        ] {
            assert_eq!(value_at_path(&store, path), expected, "{path}");
        }
        let zero = &store["Root"]["Children"]["0"]["Children"];
        assert_eq!(zero["members"]["Children"].as_object().unwrap().len(), 2);
        let learner = &zero["members"]["Children"]["c"]["Children"];
        assert_eq!(
            learner.as_object().unwrap().len(),
            1,
            "an unstarted member has no attributes"
        );
        assert_eq!(store["Root"]["Children"]["1"]["Children"], json!({}));
    }
}
