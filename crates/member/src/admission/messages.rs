//! The requests of an applicant and their answers. They travel as JSON, also between releases.

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterMember;
use crate::history::HistoryStamp;

/// The default of `--initial-cluster-token`. A member that was added later often has it by omission.
pub const DEFAULT_TOKEN: &str = "etcd-cluster";

/// A request to the leader. It can be repeated any number of times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The applicant's new ID, name and peer URLs.
    pub member: ClusterMember,
    /// The ID of the applicant's cluster, if it knows it.
    pub cluster: Option<u64>,
    /// The applicant's cluster token, if its flags state one.
    pub token: Option<String>,
    /// The history of the data that the applicant would set aside.
    #[serde(default)]
    pub history: HistoryStamp,
    /// The ID of the member that wrote this data.
    #[serde(default)]
    pub former_id: Option<u64>,
    /// The step that the applicant asks for.
    pub step: JoinStep,
}

/// The steps of an admission, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinStep {
    /// Asks for an offer, and changes nothing.
    Inquire,
    /// Asks to be added as a learner.
    Enter {
        /// The only member that this request may remove, however late it arrives.
        replaces: Option<u64>,
    },
    /// Asks to become a voter. A member that is to stay a learner leaves this step out.
    Promote,
}

/// A member's answer to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinAnswer {
    /// Holds the leader's peer URLs, if there is a leader.
    NotLeader(Vec<String>),
    /// The leader would take the next step now.
    Offer {
        /// The cluster ID.
        cluster: u64,
        /// The members, including any predecessor.
        members: Vec<ClusterMember>,
    },
    /// The step is complete. Holds the members, including the applicant.
    Done(Vec<ClusterMember>),
    /// Holds a reason that may pass by itself.
    Wait(String),
    /// Holds a reason that needs an operator.
    Refused(String),
    /// The applicant's new ID has been removed.
    Removed,
}

impl JoinRequest {
    /// Whether `other` has one of the applicant's peer URLs.
    pub fn shares_url_with(&self, other: &ClusterMember) -> bool {
        let own = &self.member.peer_urls;
        other.peer_urls.iter().any(|url| own.contains(url))
    }
}
