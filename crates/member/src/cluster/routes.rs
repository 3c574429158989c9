//! Decides which peers a member may send Raft messages to, and at which URLs.
//!
//! The member list alone is not enough. A member that was away while another one joined learns of it only from the
//! log, and the newcomer may be the leader that has to send that log, or the candidate that needs this member's vote.
//! So every Raft request names its sender's URLs, and an unlisted sender is answered there.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/transport.go` (`AddRemote`), `util.go` (`addRemoteFromRequest`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_proto::ids::MemberId;

use super::Membership;

/// Maximum number of unlisted peers that are answered. The one that has been silent for longest gives way.
pub const UNLISTED_PEERS_MAX: usize = 16;

/// How a member reaches a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// The peer is in the member list, with these URLs.
    Listed(&'a [String]),
    /// The peer has introduced itself with these URLs. It only gets answers.
    Unlisted(&'a [String]),
}

impl<'a> Route<'a> {
    /// The peer's URLs.
    pub fn urls(self) -> &'a [String] {
        match self {
            Self::Listed(urls) | Self::Unlisted(urls) => urls,
        }
    }
}

/// The peers of one member. The caller checks the cluster ID of a request before it reports the sender.
///
/// Invariants: neither the local member nor a removed one has a route; at most [`UNLISTED_PEERS_MAX`] routes are
/// unlisted.
#[derive(Debug)]
pub struct PeerRoutes {
    local: MemberId,
    /// The members that a joining member was told of. Its log does not have them yet.
    initial: BTreeMap<MemberId, Vec<String>>,
    listed: BTreeMap<MemberId, Vec<String>>,
    /// `None` while the log is replayed, when it is not known yet who was removed.
    removed: Option<BTreeSet<MemberId>>,
    /// The URLs that peers gave in their latest requests, most recent last.
    announced: VecDeque<(MemberId, Vec<String>)>,
}

impl PeerRoutes {
    /// The routes at the start of member `local`.
    pub fn new(local: MemberId, mut initial: BTreeMap<MemberId, Vec<String>>) -> Self {
        initial.remove(&local);
        Self {
            local,
            listed: initial.clone(),
            initial,
            removed: None,
            announced: VecDeque::new(),
        }
    }

    /// Follows the membership. Call it once the log is replayed, and after each change from then on.
    pub fn set_membership(&mut self, membership: &Membership) {
        self.initial.retain(|id, _| !membership.is_removed(*id));
        self.announced.retain(|(id, _)| !membership.is_removed(*id));
        self.listed = self.initial.clone();
        let peers = membership.members().filter(|it| it.id() != self.local);
        self.listed
            .extend(peers.map(|it| (it.id(), it.peer_urls.clone())));
        self.removed = Some(membership.removed_ids().collect());
    }

    /// Notes a Raft request whose sender is at `urls`. Returns whether the routes may have changed.
    pub fn on_request(&mut self, from: MemberId, urls: Vec<String>) -> bool {
        let is_present = self.removed.as_ref().is_some_and(|it| !it.contains(&from));
        if !is_present || from == self.local || from == MemberId(0) || urls.is_empty() {
            return false;
        }
        let position = self.announced.iter().position(|(id, _)| *id == from);
        let previous = position.and_then(|at| self.announced.remove(at));
        let is_news = previous.is_none_or(|(_, previous)| previous != urls);
        self.announced.push_back((from, urls));
        if self.unlisted().count() > UNLISTED_PEERS_MAX {
            let oldest = self.unlisted().next().map(|(id, _)| id);
            self.announced.retain(|(id, _)| Some(*id) != oldest);
        }
        // The route to a listed peer comes from the member list, whatever URLs it announces.
        is_news && !self.listed.contains_key(&from)
    }

    /// The route to a peer. Without one, messages to it are dropped.
    pub fn route(&self, peer: MemberId) -> Option<Route<'_>> {
        let listed = self.listed.get(&peer).map(|urls| Route::Listed(urls));
        listed.or_else(|| self.announced_urls(peer).map(Route::Unlisted))
    }

    /// The URLs in a peer's latest request. A listed peer may have moved there without this member's knowledge.
    pub fn announced_urls(&self, peer: MemberId) -> Option<&[String]> {
        let (_, urls) = self.announced.iter().find(|(id, _)| *id == peer)?;
        Some(urls)
    }

    /// All routes, the listed ones first.
    pub fn iter(&self) -> impl Iterator<Item = (MemberId, Route<'_>)> {
        let listed = self.listed.iter();
        let listed = listed.map(|(id, urls)| (*id, Route::Listed(urls)));
        listed.chain(self.unlisted())
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self) {
        for (id, _) in self.iter() {
            assert_ne!(id, self.local, "a member has a route to itself");
            assert!(
                self.removed.as_ref().is_none_or(|it| !it.contains(&id)),
                "a removed member has a route"
            );
        }
        assert!(
            self.unlisted().count() <= UNLISTED_PEERS_MAX,
            "more than UNLISTED_PEERS_MAX unlisted peers have a route"
        );
    }

    fn unlisted(&self) -> impl Iterator<Item = (MemberId, Route<'_>)> {
        let announced = self.announced.iter();
        announced
            .filter(|(id, _)| !self.listed.contains_key(id))
            .map(|(id, urls)| (*id, Route::Unlisted(urls)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{ClusterMember, MembershipChange};

    fn urls(host: &str) -> Vec<String> {
        vec![format!("http://{host}:2380")]
    }

    fn membership(present: &[u64], removed: &[u64]) -> Membership {
        let mut membership = Membership::new();
        for &id in present {
            let member = ClusterMember::new(MemberId(id), urls("listed"), false);
            membership.apply(MembershipChange::Add(member));
        }
        for &id in removed {
            membership.apply(MembershipChange::Remove(MemberId(id)));
        }
        membership
    }

    /// Member 1 with peer 2, after the removal of member 3.
    fn routes() -> PeerRoutes {
        let mut routes = PeerRoutes::new(MemberId(1), BTreeMap::new());
        routes.set_membership(&membership(&[1, 2], &[3]));
        routes
    }

    fn ids(routes: &PeerRoutes) -> Vec<u64> {
        routes.check_invariants();
        routes.iter().map(|(id, _)| id.0).collect()
    }

    #[test]
    fn unlisted_peer_is_answered_until_the_log_lists_or_removes_it() {
        let (mut routes, peer) = (routes(), MemberId(4));
        assert_eq!(routes.route(peer), None);
        for (host, is_news) in [("a", true), ("a", false), ("b", true)] {
            assert_eq!(routes.on_request(peer, urls(host)), is_news);
            assert_eq!(routes.route(peer), Some(Route::Unlisted(&urls(host))));
        }
        routes.set_membership(&membership(&[1, 2, 4], &[3]));
        assert!(!routes.on_request(peer, urls("c")));
        assert_eq!(routes.route(peer), Some(Route::Listed(&urls("listed"))));
        assert_eq!(routes.announced_urls(peer), Some(&urls("c")[..]));
        routes.set_membership(&membership(&[1, 2], &[3, 4]));
        assert_eq!(ids(&routes), [2]);
    }

    #[test]
    fn removed_members_and_invalid_senders_get_no_route() {
        let mut routes = routes();
        for (id, urls) in [(3, urls("a")), (1, urls("a")), (0, urls("a")), (4, vec![])] {
            assert!(!routes.on_request(MemberId(id), urls), "{id}");
        }
        assert_eq!(ids(&routes), [2]);
    }

    #[test]
    fn only_initial_peers_have_a_route_during_replay() {
        let initial = [1, 2, 3].map(|id| (MemberId(id), urls("initial")));
        let mut routes = PeerRoutes::new(MemberId(1), initial.into());
        assert!(!routes.on_request(MemberId(4), urls("a")));
        assert_eq!(ids(&routes), [2, 3]);
        routes.set_membership(&membership(&[5], &[3]));
        assert_eq!(ids(&routes), [2, 5]);
    }

    #[test]
    fn longest_silent_unlisted_peer_gives_way() {
        let (mut routes, leader) = (routes(), MemberId(4));
        routes.on_request(MemberId(2), urls("moved"));
        for id in 100..200 {
            routes.on_request(leader, urls("leader"));
            routes.on_request(MemberId(id), urls("a"));
            assert!(routes.route(leader).is_some());
        }
        assert_eq!(ids(&routes).len(), 1 + UNLISTED_PEERS_MAX);
        assert_eq!(routes.route(MemberId(100)), None);
        assert!(routes.announced_urls(MemberId(2)).is_some());
    }
}
