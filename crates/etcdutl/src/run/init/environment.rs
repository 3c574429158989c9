//! The environment files of members and clients. A member's file is valid both in a shell and for systemd.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::hosts::Member;

const ACCEPT_JOINS: &str = "ETCD_KVORUM_ACCEPT_JOINS=";
const REPLACE_LOST: &str = "ETCD_KVORUM_REPLACE_LOST=";
const INITIAL_CLUSTER: &str = "ETCD_INITIAL_CLUSTER=";
const SERVE_AS_LEARNER: &str = "ETCD_KVORUM_SERVE_AS_LEARNER=";
const JOIN: &str = "ETCD_KVORUM_JOIN=";
const ENDPOINTS: &str = "export ETCDCTL_ENDPOINTS=";
/// A new member copies the lines that begin like this from an old one, because they concern the whole cluster.
const SHARED: [&str; 6] = [
    "ETCD_INITIAL_CLUSTER_TOKEN=",
    "ETCD_KVORUM_COMPACT_WHEN_FULL=",
    ACCEPT_JOINS,
    REPLACE_LOST,
    "ETCD_KVORUM_BACKUP_",
    "AWS_",
];

/// The lines that all members of a cluster have.
pub(super) struct SharedSettings(Vec<u8>);

impl SharedSettings {
    pub(super) fn for_new_cluster(token: &str, backup_url: &str, replaces_lost: bool) -> Self {
        let settings = [
            (SHARED[0], token),
            (SHARED[1], "5m"),
            (ACCEPT_JOINS, "true"),
            (REPLACE_LOST, if replaces_lost { "true" } else { "" }),
            ("ETCD_KVORUM_BACKUP_URL=", backup_url),
        ];
        let wanted = settings.into_iter().filter(|(_, value)| !value.is_empty());
        Self(
            wanted
                .flat_map(|(name, value)| assignment(name, value))
                .collect(),
        )
    }

    pub(super) fn from_member(settings: &[u8]) -> Self {
        let lines = settings
            .split(|byte| *byte == b'\n')
            .map(<[u8]>::trim_ascii);
        let shared = lines.filter(|line| SHARED.iter().any(|it| line.starts_with(it.as_bytes())));
        Self(shared.flat_map(|line| [line, b"\n"].concat()).collect())
    }

    /// Whether a new member can add itself.
    pub(super) fn accepts_joins(&self) -> bool {
        let text = String::from_utf8_lossy(&self.0).replace(['"', '\''], "");
        text.lines().any(|line| {
            [ACCEPT_JOINS, REPLACE_LOST]
                .iter()
                .any(|it| line.strip_prefix(it) == Some("true"))
        })
    }

    pub(super) fn has_credentials(&self) -> bool {
        self.0
            .split(|byte| *byte == b'\n')
            .any(|line| line.starts_with(b"AWS_"))
    }
}

/// `directory` is where the member finds its files.
pub(super) fn member_settings(
    member: &Member,
    (cluster, shared): (&[Member], &SharedSettings),
    directory: &Path,
    is_founder: bool,
) -> Vec<u8> {
    let mut file = b"# Every flag of etcd has a variable: --data-dir is ETCD_DATA_DIR.\n".to_vec();
    let joins = !is_founder && shared.accepts_joins();
    let only_if = |is_wanted: bool, value: String| if is_wanted { value } else { String::new() };
    let settings = [
        ("ETCD_NAME=", member.name.clone()),
        ("ETCD_LISTEN_CLIENT_URLS=", member.client_listen_urls()),
        (
            "ETCD_ADVERTISE_CLIENT_URLS=",
            member.url(member.client_port),
        ),
        (
            "ETCD_LISTEN_PEER_URLS=",
            member.listen_url(member.peer_port),
        ),
        (
            "ETCD_INITIAL_ADVERTISE_PEER_URLS=",
            member.url(member.peer_port),
        ),
        ("ETCD_LISTEN_METRICS_URLS=", member.metrics_listen_url()),
        (
            INITIAL_CLUSTER,
            only_if(!member.is_replica, initial_cluster(cluster)),
        ),
        (
            "ETCD_INITIAL_CLUSTER_STATE=",
            only_if(!is_founder, "existing".to_owned()),
        ),
        (
            JOIN,
            only_if(joins || member.is_replica, join_urls(member, cluster)),
        ),
        (
            SERVE_AS_LEARNER,
            only_if(member.is_replica, "true".to_owned()),
        ),
        ("ETCD_KVORUM_REQUIRE_ALL_FOUNDERS=", "true".to_owned()),
        ("ETCD_CLIENT_CERT_AUTH=", "true".to_owned()),
        ("ETCD_PEER_CLIENT_CERT_AUTH=", "true".to_owned()),
    ];
    for (name, value) in settings.into_iter().filter(|(_, value)| !value.is_empty()) {
        file.extend(assignment(name, value));
    }
    for (name, path) in [
        ("ETCD_CERT_FILE=", "server.pem"),
        ("ETCD_KEY_FILE=", "server.key"),
        ("ETCD_TRUSTED_CA_FILE=", "ca.pem"),
        ("ETCD_PEER_CERT_FILE=", "peer.pem"),
        ("ETCD_PEER_KEY_FILE=", "peer.key"),
        ("ETCD_PEER_TRUSTED_CA_FILE=", "peer-ca.pem"),
    ] {
        file.extend(assignment(name, directory.join(path)));
    }
    file.extend(&shared.0);
    file
}

pub(super) fn client_settings(
    owner: Option<&Member>,
    cluster: &[Member],
    directory: &Path,
) -> Vec<u8> {
    let mut file =
        b"# Source this file in a shell. If you move its directory, change the paths.\n".to_vec();
    file.extend(assignment(ENDPOINTS, endpoints(owner, cluster)));
    for (name, path) in [
        ("export ETCDCTL_CACERT=", "ca.pem"),
        ("export ETCDCTL_CERT=", "client.pem"),
        ("export ETCDCTL_KEY=", "client.key"),
    ] {
        file.extend(assignment(name, directory.join(path)));
    }
    file.extend(
        b"# Flags override these variables, and `snapshot save` picks one of the endpoints.\n",
    );
    file.extend(assignment("export KVORUM_ETCDCTL_DEFAULTS=", "true"));
    file
}

/// Rewrites the lines that list the members, and leaves the user's other changes alone. A client's file has no `owner`.
pub(super) fn with_members(file: &[u8], owner: Option<&Member>, cluster: &[Member]) -> Vec<u8> {
    let values = [
        (INITIAL_CLUSTER, initial_cluster(cluster)),
        (
            JOIN,
            owner.map(|it| join_urls(it, cluster)).unwrap_or_default(),
        ),
        (ENDPOINTS, endpoints(owner, cluster)),
    ];
    let rewrite = |line: &[u8]| {
        // A former replica has to be a founder in the next restore.
        if owner.is_some_and(|it| !it.is_replica) && line.starts_with(SERVE_AS_LEARNER.as_bytes()) {
            return assignment(INITIAL_CLUSTER, &values[0].1);
        }
        let found = values
            .iter()
            .find(|(name, _)| line.trim_ascii_start().starts_with(name.as_bytes()));
        found.map_or_else(|| line.to_vec(), |(name, value)| assignment(name, value))
    };
    file.split_inclusive(|byte| *byte == b'\n')
        .flat_map(rewrite)
        .collect()
}

fn initial_cluster(cluster: &[Member]) -> String {
    let voters = cluster.iter().filter(|it| !it.is_replica);
    Vec::from_iter(voters.map(|it| format!("{}={}", it.name, it.url(it.peer_port)))).join(",")
}

/// Includes replicas, because one of them is the only voter after a failover.
fn join_urls(member: &Member, cluster: &[Member]) -> String {
    let others = cluster.iter().filter(|it| it.name != member.name);
    Vec::from_iter(others.map(|it| it.url(it.peer_port))).join(",")
}

/// On a replica's host, the tools must work when the voters are gone.
fn endpoints(owner: Option<&Member>, cluster: &[Member]) -> String {
    let listed = cluster
        .iter()
        .filter(|it| !it.is_replica || owner.is_some_and(|owner| owner.name == it.name));
    Vec::from_iter(listed.map(|it| it.url(it.client_port))).join(",")
}

/// Quotes only if necessary, because `docker run --env-file` takes quotes literally.
pub(super) fn shell_word(text: impl AsRef<OsStr>) -> Vec<u8> {
    let bytes = text.as_ref().as_bytes();
    if bytes
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/.,:=@_-".contains(byte))
    {
        return bytes.to_vec();
    }
    let parts: Vec<_> = bytes.split(|&byte| byte == b'\'').collect();
    [b"'", &parts.join(&br#"'"'"'"#[..])[..], b"'"].concat()
}

/// `name` ends with the equals sign.
fn assignment(name: &str, value: impl AsRef<OsStr>) -> Vec<u8> {
    [name.as_bytes(), &shell_word(value), b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_member_copies_only_the_settings_of_the_cluster() {
        let edited =
            b"ETCD_NAME=a\r\nETCD_KVORUM_COMPACT_WHEN_FULL=1h\r\n#ETCD_KVORUM_ACCEPT_JOINS=true\n";
        let shared = SharedSettings::from_member(edited);
        assert_eq!(shared.0, b"ETCD_KVORUM_COMPACT_WHEN_FULL=1h\n");
        assert!(!shared.accepts_joins());
        assert!(SharedSettings::from_member(b"ETCD_KVORUM_REPLACE_LOST=\"true\"").accepts_joins());
    }
}
