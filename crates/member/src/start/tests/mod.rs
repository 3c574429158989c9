//! The member `b` of the cluster `a`, `b`, `c`, and what its peers may answer.

mod files;
mod peers;
mod table;

use kvorum_proto::ids::{ClusterId, MemberId};

use super::PeerAnswers;
use crate::cluster::identity::{cluster_id, initial_member_id};
use crate::cluster::{ClusterMember, PeerMemberList};
use crate::history::HistoryStamp;

const TOKEN: &str = "token";

fn url(name: &str) -> String {
    format!("http://{name}:2380")
}

fn founder(name: &str) -> ClusterMember {
    let mut member = added(initial_member_id(&[url(name)], TOKEN).0, name);
    name.clone_into(&mut member.name);
    member
}

fn founders() -> Vec<ClusterMember> {
    ["a", "b", "c"].map(founder).to_vec()
}

fn own_cluster() -> ClusterId {
    cluster_id(founders().iter().map(ClusterMember::id))
}

/// A member that `member add` has created on the host `name`.
fn added(id: u64, name: &str) -> ClusterMember {
    ClusterMember::new(MemberId(id), vec![url(name)], false)
}

fn published(mut member: ClusterMember) -> ClusterMember {
    member.name = member.peer_urls[0]["http://".len()..][..1].to_owned();
    member.client_urls = vec!["http://clients".to_owned()];
    member
}

/// The list that `a` shows.
fn list(cluster: ClusterId, members: &[ClusterMember]) -> PeerMemberList {
    PeerMemberList {
        url: url("a"),
        cluster,
        history: HistoryStamp::Unnamed,
        members: members.to_vec(),
        founding_revision: None,
    }
}

/// The list of the running cluster, in which `b` is this.
fn list_with(b: ClusterMember) -> PeerMemberList {
    list(
        own_cluster(),
        &[published(founder("a")), b, published(founder("c"))],
    )
}

fn answers(lists: &[PeerMemberList]) -> PeerAnswers {
    PeerAnswers {
        founders: founders(),
        token: TOKEN.to_owned(),
        lists: lists.to_vec(),
        ..PeerAnswers::default()
    }
}
