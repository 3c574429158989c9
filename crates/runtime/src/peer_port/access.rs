//! Decides who may read log entries and flags on the peer port.
//!
//! An open peer port accepts Raft messages from anyone. Still, a single HTTP request must not bypass the protection of
//! the client port. The cluster ID is no secret and `--peer-auto-tls` identifies nobody, so only a verified
//! certificate shows that a caller is a peer.

use std::net::IpAddr;

use kvorum_config::{Config, Url};
use kvorum_proto::ids::LogIndex;
use kvorum_transport::{HttpRequest, HttpResponse, http_responses};
use kvorum_v2_store::{V2Tree, path};

use crate::MemberHandle;

const REFUSAL: &str = "this path needs a peer certificate while the client port is protected; use https peer \
    URLs and --peer-trusted-ca-file on all members";

/// Guards the routes of the peer port that show more than an anonymous client may see.
#[derive(Clone, Copy, Debug)]
pub struct PeerPortGuard {
    /// Whether the flags keep some callers of the peer port out of the client port.
    restricts_clients: bool,
}

/// What the replicated state says about users.
#[derive(Clone, Copy, Debug)]
struct UserState {
    applied: LogIndex,
    has_users: bool,
    /// The entry that enabled authentication may be yet to come.
    is_replaying: bool,
}

/// Who can connect to a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    SocketFile,
    Machine,
    Network,
}

impl PeerPortGuard {
    /// The guard for a member with these flags.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let reach = |urls: &[Url]| urls.iter().map(Reach::of).max();
        Self {
            restricts_clients: config.requires_client_certificates()
                || reach(&config.listen_client_urls) < reach(&config.listen_peer_urls),
        }
    }

    /// Admits a caller that has a verified peer certificate, or could read everything on the client port anyway.
    /// Returns the last log entry that it may read.
    ///
    /// # Errors
    /// The response with status 403.
    pub async fn check_caller(
        self,
        member: &MemberHandle,
        request: &HttpRequest,
    ) -> Result<LogIndex, HttpResponse> {
        let users = query_users(member).await;
        self.last_readable_entry(request.peer.certificate_name.is_some(), users)
            .ok_or_else(|| http_responses::error(403, REFUSAL))
    }

    /// For a member that verifies no peer certificates: warns if it would therefore refuse to repair its peers.
    pub async fn warn_if_repairs_are_refused(self, member: MemberHandle) {
        member.wait_for_replay().await;
        let users = query_users(&member).await;
        let has_peers = member.read_view().cluster.membership.members().count() > 1;
        if has_peers && users.is_some() && self.last_readable_entry(false, users).is_none() {
            tracing::warn!(
                "peers cannot repair themselves from this member: its client port is protected, and --peer-trusted-ca-file is not set"
            );
        }
    }

    /// `users` is `None` if the member is stopping.
    fn last_readable_entry(
        self,
        has_certificate: bool,
        users: Option<UserState>,
    ) -> Option<LogIndex> {
        if has_certificate {
            return Some(LogIndex(u64::MAX));
        }
        let users = users?;
        let is_open = !(self.restricts_clients || users.has_users || users.is_replaying);
        // A later entry may follow one that enables authentication.
        is_open.then_some(users.applied)
    }
}

async fn query_users(member: &MemberHandle) -> Option<UserState> {
    let users = member.query_core(|core| {
        let view = core.applied_state().read_view();
        UserState {
            applied: view.applied,
            has_users: has_users(
                view.cluster.auth.status().enabled,
                &view.keys,
                view.unimported_v2().map(|store| store.pairs()),
            ),
            is_replaying: core.replay_progress().is_some(),
        }
    });
    users.await
}

/// v2 users count even before they are in force, because their entries hold password hashes.
fn has_users(is_v3_enabled: bool, v2: &impl V2Tree, unimported_v2: Option<&impl V2Tree>) -> bool {
    let folder = path::USERS.as_bytes();
    is_v3_enabled
        || v2.has_children(folder)
        || unimported_v2.is_some_and(|v2| v2.has_children(folder))
}

impl Reach {
    fn of(url: &Url) -> Self {
        let host = url.host();
        let address = host.parse::<IpAddr>();
        if url.is_unix() {
            Self::SocketFile
        } else if host.eq_ignore_ascii_case("localhost")
            || address.is_ok_and(|address| address.to_canonical().is_loopback())
        {
            Self::Machine
        } else {
            Self::Network
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_v2_store::{LegacyStore, V2Write};

    use super::{Config, LogIndex, PeerPortGuard, Url, UserState, has_users};

    #[test]
    fn users_of_v3_and_v2_count_but_v2_keys_do_not() {
        let [keys, users] = ["/1/users/ann", "/2/users/ann"].map(|path| {
            let mut store = LegacyStore::default();
            store.apply(V2Write::new("PUT", path));
            store.pairs().clone()
        });
        assert!(!has_users(false, &keys, Some(&keys)));
        assert!(has_users(true, &keys, Some(&keys)));
        assert!(has_users(false, &users, Some(&keys)));
        assert!(has_users(false, &keys, Some(&users)));
    }

    #[test]
    fn callers_without_a_certificate_read_only_applied_entries_of_an_open_cluster() {
        for facts in 0..16 {
            let [has_certificate, restricts_clients, has_users, is_replaying] =
                [1, 2, 4, 8].map(|bit| facts & bit != 0);
            let users = UserState {
                applied: LogIndex(7),
                has_users,
                is_replaying,
            };
            let guard = PeerPortGuard { restricts_clients };
            let everything = has_certificate.then_some(LogIndex(u64::MAX));
            let expected = if facts == 0 {
                Some(LogIndex(7))
            } else {
                everything
            };
            assert_eq!(
                guard.last_readable_entry(has_certificate, Some(users)),
                expected,
                "{facts:04b}"
            );
            assert_eq!(guard.last_readable_entry(has_certificate, None), everything);
        }
    }

    #[test]
    fn clients_are_restricted_by_certificates_or_a_narrower_listener() {
        for (clients, peers, flag, is_restricted) in [
            ("http://localhost:1", "http://127.0.0.1:2", "", false),
            ("http://127.0.0.1:1", "http://localhost:2", "", false),
            ("http://0.0.0.0:1", "http://192.0.2.1:2", "", false),
            (
                "http://127.0.0.1:1,http://192.0.2.1:1",
                "http://[::]:2",
                "",
                false,
            ),
            ("http://127.0.0.1:1", "unix://peer:2", "", false),
            ("https://192.0.2.1:1", "http://192.0.2.1:2", "", false),
            ("http://192.0.2.1:1", "http://192.0.2.1:2", "auth", false),
            ("https://192.0.2.1:1", "http://192.0.2.1:2", "auth", true),
            ("https://192.0.2.1:1", "http://192.0.2.1:2", "ca", true),
            (
                "https://[::1]:1,http://[::1]:3",
                "http://[::1]:2",
                "ca",
                true,
            ),
            ("http://localhost:1", "http://0.0.0.0:2", "", true),
            (
                "http://[::1]:1",
                "http://[::1]:2,http://192.0.2.1:2",
                "",
                true,
            ),
            (
                "http://[::ffff:127.0.0.1]:1",
                "http://192.0.2.1:2",
                "",
                true,
            ),
            ("unix://client:1", "http://127.0.0.1:2", "", true),
        ] {
            let mut config = Config::defaults();
            config.listen_client_urls = Url::parse_list(clients).unwrap();
            config.listen_peer_urls = Url::parse_list(peers).unwrap();
            config.client_tls.client_cert_auth = flag == "auth";
            config.client_tls.trusted_ca_file = if flag == "ca" { "ca.pem" } else { "" }.into();
            let guard = PeerPortGuard::new(&config);
            assert_eq!(
                guard.restricts_clients, is_restricted,
                "{clients} {peers} {flag}"
            );
        }
    }
}
