//! Member and cluster IDs. They are hashes, so members with the same configuration compute them
//! independently.
//!
//! Source: etcd v3.7.1 server/etcdserver/api/membership/member.go (computeMemberID), cluster.go
//! (genID).

use kvorum_proto::ids::{ClusterId, MemberId};
use sha1::{Digest, Sha1};

/// The ID of an initial member: a hash of its sorted peer URLs and the cluster token.
pub fn initial_member_id(peer_urls: &[String], cluster_token: &str) -> MemberId {
    member_id(peer_urls, cluster_token, "")
}

/// The ID of a member added to a running cluster at the given Unix time.
pub fn added_member_id(peer_urls: &[String], unix_seconds: i64) -> MemberId {
    member_id(peer_urls, "", &unix_seconds.to_string())
}

/// The ID of a cluster with these initial members.
pub fn cluster_id(members: impl IntoIterator<Item = MemberId>) -> ClusterId {
    let mut ids: Vec<u64> = members.into_iter().map(|id| id.0).collect();
    ids.sort_unstable();
    let bytes = Vec::from_iter(ids.into_iter().flat_map(u64::to_be_bytes));
    ClusterId(short_hash(bytes))
}

fn member_id(peer_urls: &[String], cluster_token: &str, time: &str) -> MemberId {
    let mut urls = peer_urls.to_vec();
    urls.sort_unstable();
    MemberId(short_hash(urls.concat() + cluster_token + time))
}

fn short_hash(bytes: impl AsRef<[u8]>) -> u64 {
    Sha1::digest(bytes)
        .iter()
        .take(8)
        .fold(0, |id, byte| id << 8 | u64::from(*byte))
}
