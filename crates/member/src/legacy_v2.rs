//! Keeps a [`LegacyStore`] equal to the v2 store of the cluster's members of etcd 3.4 and 3.5.
//!
//! They also keep the membership in that store, so membership changes use up v2 indexes. Those must be counted exactly,
//! because the names of in-order keys and the results of `prevIndex` depend on them.

use std::sync::Arc;

use kvorum_proto::etcdserverpb::InternalRaftRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{Entry, EntryType};
use kvorum_v2_store::{Action, LegacyStore, V2Tree as _, V2Write};
use prost::Message as _;

use crate::cluster::{Membership, MembershipChange, Version};

/// Whether a cluster of this version may have members that serve v2 from a store of their own.
pub(crate) fn has_v2_store(cluster: Option<Version>) -> bool {
    cluster.is_none_or(|version| (version.major, version.minor) < (3, 6))
}

/// What a log entry does to the v2 store.
pub(crate) enum V2Effect {
    /// A client's v2 write, which changes only the v2 store.
    Write(V2Write),
    /// Removes the v2 nodes that have expired by this time.
    Expire(i64),
    /// Skips this many v2 indexes, which etcd spends on membership records.
    Skip(u64),
}

impl V2Effect {
    /// Determines a log entry's effect on the v2 store. `membership` is the state before the entry.
    pub(crate) fn from_entry(entry: &Entry, membership: &Membership) -> Option<Self> {
        if entry.r#type() == EntryType::EntryConfChange {
            let change = MembershipChange::from_entry(entry)?;
            // A change that is rejected writes no membership record, and so uses no v2 index.
            membership.check_change(&change).ok()?;
            // Removing a member deletes one v2 record and creates another.
            return Some(Self::Skip(
                1 + u64::from(matches!(change, MembershipChange::Remove(_))),
            ));
        }
        let publish = |id| membership.member(MemberId(id)).map(|_| Self::Skip(1));
        let write = match InternalRaftRequest::decode(entry.data.clone()?) {
            Ok(request) => match request.payload? {
                Payload::ClusterMemberAttrSet(request) => return publish(request.member_id),
                Payload::ClusterVersionSet(_) => return Some(Self::Skip(1)),
                Payload::V2(request) => V2Write::decode(&request.encode_to_vec()[..]).ok()?,
                _ => return None,
            },
            Err(_) => V2Write::decode(entry.data()).ok()?,
        };
        if let Some(member) = write.path.strip_prefix(b"/0/members/") {
            let id = str::from_utf8(member).ok()?.strip_suffix("/attributes")?;
            return publish(u64::from_str_radix(id, 16).ok()?);
        }
        match write.method.as_str() {
            "SYNC" => Some(Self::Expire(write.time)),
            "PUT" if write.path == "/0/version" => Some(Self::Skip(1)),
            "PUT" | "POST" | "DELETE" => Some(Self::Write(write)),
            _ => None,
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Write(_))
    }

    pub(crate) fn apply(self, store: &mut Arc<LegacyStore>, cluster: Option<Version>) {
        let store = Arc::make_mut(store);
        match self {
            Self::Expire(time) => store.expire(time),
            Self::Skip(count) => store.skip_indexes(count),
            Self::Write(write) => {
                // etcd 3.5 fails to update the TTL of a directory.
                let has_failed = cluster.is_some_and(|version| version.minor == 5)
                    && write.action() == Action::Update
                    && store
                        .pairs()
                        .node(&write.path)
                        .is_some_and(|node| node.is_directory);
                if !has_failed {
                    store.apply(write);
                }
            }
        }
    }
}
