//! A member's record and its JSON encoding in configuration changes.

use kvorum_proto::etcdserverpb;
use kvorum_proto::ids::MemberId;
use serde::{Deserialize, Deserializer, Serialize};

/// A member's entry in the cluster membership.
///
/// The JSON encoding is stored in log entries and must match etcd's.
/// Source: etcd v3.7.1 server/etcdserver/api/membership/member.go (Member, ConfigChangeContext).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMember {
    /// The member ID; never 0 for an actual member.
    #[serde(default)]
    id: u64,
    /// Peer URLs, in the configured order.
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    pub peer_urls: Vec<String>,
    /// Whether the member is a non-voting learner.
    #[serde(
        rename = "isLearner",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_learner: bool,
    /// The member's name; empty until it has published its attributes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Client URLs; empty until the member has published its attributes.
    #[serde(
        rename = "clientURLs",
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "null_is_empty"
    )]
    pub client_urls: Vec<String>,
}

impl ClusterMember {
    /// Creates a member without a name or client URLs.
    pub fn new(id: MemberId, peer_urls: Vec<String>, is_learner: bool) -> Self {
        Self {
            id: id.0,
            peer_urls,
            is_learner,
            ..Self::default()
        }
    }

    /// The same member with this name.
    #[must_use]
    pub fn with_name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// The member ID.
    pub fn id(&self) -> MemberId {
        MemberId(self.id)
    }

    /// Whether the member has started at least once and published its name and client URLs.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether the member has published its client URLs, which implies that it had a WAL.
    pub fn has_published(&self) -> bool {
        !self.client_urls.is_empty()
    }

    /// The context of a configuration change that adds this member at bootstrap or updates it.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a cluster member must serialize to JSON")
    }

    /// The context of a configuration change that adds this member to a running cluster, or
    /// promotes it.
    pub fn conf_change_context(&self, is_promote: bool) -> Vec<u8> {
        let context = ConfChangeContext {
            member: self.clone(),
            is_promote: Some(is_promote),
        };
        serde_json::to_vec(&context).expect("a cluster member must serialize to JSON")
    }

    /// Converts the member to the client API's protobuf message.
    pub fn to_wire(&self) -> etcdserverpb::Member {
        etcdserverpb::Member {
            id: self.id,
            name: self.name.clone(),
            peer_ur_ls: self.peer_urls.clone(),
            client_ur_ls: self.client_urls.clone(),
            is_learner: self.is_learner,
        }
    }
}

/// The JSON in `ConfChange::context`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ConfChangeContext {
    #[serde(flatten)]
    pub(super) member: ClusterMember,
    /// etcd leaves this out of an addition, and every release of Kvorum has written it.
    #[serde(rename = "isPromote", default)]
    pub(super) is_promote: Option<bool>,
}

/// Deserializes JSON `null`, which Go writes for a nil slice, as an empty list.
fn null_is_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
