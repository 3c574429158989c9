//! Lets a member without `--kvorum-quota-file` borrow the limits of a peer that has one.
//!
//! Each member checks the writes of its own clients, so one that lacks the flag would let them pass every limit. Only a
//! member's own file is passed on. So the limits end once no member has the flag.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::reconfiguration::Contact;
use kvorum_proto::ids::MemberId;
use kvorum_proto::kvorumpb::PrefixQuota;
use prost::Message as _;

use super::{LocalMemberContext, PeerLinks, PeerRequest};

pub(crate) const PATH: &str = "/kvorum/prefix-limits";

const TIMEOUT: Duration = Duration::from_secs(1);

/// The rows of a quota file, without their use.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PrefixLimits {
    #[prost(message, repeated, tag = "1")]
    pub(crate) rows: Vec<PrefixQuota>,
}

/// The last answer of each peer.
#[derive(Default)]
pub(crate) struct Lenders(BTreeMap<MemberId, Answer>);

enum Answer {
    Limits(Vec<PrefixQuota>),
    /// The peer had no file at this time, and gets none without a restart.
    NoFile(Instant),
}

impl Lenders {
    /// Asks the peers that may have a file, and returns the limits of the first that has one. Those of a peer that is down
    /// stay in force.
    pub(crate) async fn refresh(&mut self, links: &PeerLinks) -> Vec<PrefixQuota> {
        let (local, contacts) = (links.local_context(), links.contacts());
        let cluster = local.published.read_view().cluster;
        self.0
            .retain(|id, _| cluster.membership.member(*id).is_some());
        let is_due =
            |peer: &&ClusterMember| match (contacts.get(&peer.id()), self.0.get(&peer.id())) {
                (Some(Contact::Connected(time)), Some(Answer::NoFile(at))) => *time < at.elapsed(),
                (contact, _) => matches!(contact, Some(Contact::Connected(_))),
            };
        let peers = cluster.membership.members().filter(is_due);
        let requests = Vec::from_iter(peers.map(|peer| ask(local, peer)));
        self.0
            .extend(join_all(requests).await.into_iter().flatten());
        let limits = self.0.values().find_map(|answer| match answer {
            Answer::Limits(rows) => Some(rows.clone()),
            Answer::NoFile(_) => None,
        });
        limits.unwrap_or_default()
    }
}

async fn ask(local: &LocalMemberContext, peer: &ClusterMember) -> Option<(MemberId, Answer)> {
    let (request, asked_at) = (PeerRequest::get(PATH), Instant::now());
    for url in &peer.peer_urls {
        let Ok(response) = request.send(&local.dialer, url, TIMEOUT).await else {
            continue;
        };
        let answer = match response.status {
            200 => Answer::Limits(PrefixLimits::decode(response.body).ok()?.rows),
            404 => Answer::NoFile(asked_at),
            _ => return None,
        };
        return Some((peer.id(), answer));
    }
    None
}
