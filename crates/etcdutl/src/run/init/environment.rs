//! The environment files of members and clients. A member's file is valid both in a shell and for systemd.

use std::collections::BTreeSet;
use std::path::Path;

use super::hosts::Member;
use crate::settings_file::{self, Settings, assignment, is_for_one_use};

const ACCEPT_JOINS: &str = "ETCD_KVORUM_ACCEPT_JOINS";
const REPLACE_LOST: &str = "ETCD_KVORUM_REPLACE_LOST";
const INITIAL_CLUSTER: &str = "ETCD_INITIAL_CLUSTER=";
const SERVE_AS_LEARNER: &str = "ETCD_KVORUM_SERVE_AS_LEARNER=";
const JOIN: &str = "ETCD_KVORUM_JOIN=";
const ENDPOINTS: &str = "export ETCDCTL_ENDPOINTS=";
const CERTIFICATE_FILES: [(&str, &str); 6] = [
    ("ETCD_CERT_FILE=", "server.pem"),
    ("ETCD_KEY_FILE=", "server.key"),
    ("ETCD_TRUSTED_CA_FILE=", "ca.pem"),
    ("ETCD_PEER_CERT_FILE=", "peer.pem"),
    ("ETCD_PEER_KEY_FILE=", "peer.key"),
    ("ETCD_PEER_TRUSTED_CA_FILE=", "peer-ca.pem"),
];

pub(super) fn settings_of_new_cluster(
    token: &str,
    backup_url: &str,
    replaces_lost: bool,
) -> Settings {
    let settings = [
        ("ETCD_INITIAL_CLUSTER_TOKEN", token),
        ("ETCD_KVORUM_COMPACT_WHEN_FULL", "5m"),
        (ACCEPT_JOINS, "true"),
        (REPLACE_LOST, if replaces_lost { "true" } else { "" }),
        ("ETCD_KVORUM_BACKUP_URL", backup_url),
    ];
    let wanted = settings.into_iter().filter(|(_, value)| !value.is_empty());
    wanted
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

/// Whether this setting says which member a file is for.
pub(crate) fn is_identity(name: &str) -> bool {
    let own = [
        "ETCD_NAME=",
        "ETCD_INITIAL_CLUSTER_STATE=",
        INITIAL_CLUSTER,
        JOIN,
        SERVE_AS_LEARNER,
    ];
    name.contains("ADVERTISE_") || own.contains(&&*format!("{name}="))
}

/// Whether `init` writes this setting, and etcd's default in its place would cut the member off or let anyone in.
pub(crate) fn is_essential(name: &str) -> bool {
    let is_certificate = |it: &(&str, &str)| it.0.trim_end_matches('=') == name;
    name.starts_with("ETCD_LISTEN_")
        || name.ends_with("_CLIENT_CERT_AUTH")
        || CERTIFICATE_FILES.iter().any(is_certificate)
}

/// Returns the settings that a new member takes from the `others`, and the names of those that it leaves out.
pub(super) fn inherit(others: &[Settings], shares_host: bool) -> (Settings, BTreeSet<String>) {
    let (mut inherited, mut left_out) = (Settings::new(), BTreeSet::new());
    for (name, value) in others.iter().flatten() {
        let is_certificate = CERTIFICATE_FILES
            .iter()
            .any(|it| it.0.trim_end_matches('=') == name);
        if is_identity(name) || is_certificate || name.starts_with("ETCD_LISTEN_") {
            continue;
        }
        let has = |parts: &[&str]| parts.iter().any(|it| name.contains(it));
        let is_personal = is_for_one_use(name)
            || has(&["_PRIORITY"])
            || shares_host && has(&["_DIR", "_AUDIT_LOG", "_OUTPUTS"]);
        // Only some members need to upload a backup, and only the leader needs to accept joins.
        let is_common = has(&["_BACKUP_", "AWS_", "_TOKEN", ACCEPT_JOINS])
            && others[0].contains_key(name)
            || others.iter().all(|it| it.get(name) == Some(value));
        match is_common && !is_personal {
            true => _ = inherited.entry(name.clone()).or_insert(value.clone()),
            false => _ = left_out.insert(name.clone()),
        }
    }
    (inherited, left_out)
}

/// Whether a new member can add itself.
pub(super) fn accepts_joins(settings: &Settings) -> bool {
    let is_on = |name| settings.get(name).is_some_and(|it| it == "true");
    is_on(ACCEPT_JOINS) || is_on(REPLACE_LOST)
}

/// The settings that follow from a member's address.
pub(super) fn address_settings(member: &Member) -> [(&'static str, String); 5] {
    [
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
    ]
}

/// `directory` is where the member finds its files.
pub(super) fn member_settings(
    member: &Member,
    (cluster, shared): (&[Member], &Settings),
    directory: &Path,
    is_founder: bool,
    joins: bool,
) -> Vec<u8> {
    let mut file = b"# Every flag of etcd has a variable: --data-dir is ETCD_DATA_DIR.\n".to_vec();
    let only_if = |is_wanted: bool, value: String| if is_wanted { value } else { String::new() };
    let settings = [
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
    file.extend(assignment("ETCD_NAME=", &member.name));
    for (name, value) in address_settings(member).into_iter().chain(settings) {
        if !value.is_empty() && !shared.contains_key(name.trim_end_matches('=')) {
            file.extend(assignment(name, value));
        }
    }
    for (name, path) in CERTIFICATE_FILES {
        file.extend(assignment(name, directory.join(path)));
    }
    file.extend(settings_file::format(shared));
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
    let mut text = file.to_vec();
    let mut replace = |old: &str, new: &str, value: String| {
        // The last member has no other to join, and would warn of the empty variable.
        let line = match value.is_empty() {
            true => Vec::new(),
            false => assignment(new, value),
        };
        let name = old.trim_start_matches("export ").trim_end_matches('=');
        settings_file::replace(&mut text, name, &line);
    };
    replace(INITIAL_CLUSTER, INITIAL_CLUSTER, initial_cluster(cluster));
    // A former replica has to be a founder in the next restore.
    if owner.is_some_and(|it| !it.is_replica) {
        replace(SERVE_AS_LEARNER, INITIAL_CLUSTER, initial_cluster(cluster));
    }
    let others = owner.map(|it| join_urls(it, cluster));
    replace(JOIN, JOIN, others.unwrap_or_default());
    replace(ENDPOINTS, ENDPOINTS, endpoints(owner, cluster));
    text
}

fn initial_cluster(cluster: &[Member]) -> String {
    let voters = cluster.iter().filter(|it| !it.is_replica);
    Vec::from_iter(voters.map(|it| format!("{}={}", it.name, it.url(it.peer_port)))).join(",")
}

/// Includes replicas, because one of them is the only voter after a failover.
pub(crate) fn join_urls(member: &Member, cluster: &[Member]) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A list that stayed old would give the hosts different founders in the next restore.
    #[test]
    fn member_lists_are_updated_however_their_lines_are_written() {
        let cluster = super::super::hosts::parse_members("a=10.0.0.1,b=10.0.0.2").unwrap();
        let list = "ETCD_INITIAL_CLUSTER=a=https://10.0.0.1:2380,b=https://10.0.0.2:2380\n";
        let endpoints = "export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379,https://10.0.0.2:2379\n";
        for (old, new) in [
            ("ETCD_INITIAL_CLUSTER = old\r", list),
            ("\tETCD_INITIAL_CLUSTER=\"old,\\\nolder\"\r\n", list),
            (" ETCD_KVORUM_SERVE_AS_LEARNER = true\n", list),
            ("export\t ETCDCTL_ENDPOINTS='old'\r\n", endpoints),
            ("ETCDCTL_ENDPOINTS=old\n", endpoints),
        ] {
            let file = format!("A=1\r{old}B=2");
            let file = with_members(file.as_bytes(), Some(&cluster[0]), &cluster);
            assert_eq!(str::from_utf8(&file), Ok(&*format!("A=1\r{new}B=2")));
        }
    }

    #[test]
    fn added_member_inherits_common_settings_and_names_the_others() {
        let common =
            "ETCD_NAME=a\nETCD_QUOTA_BACKEND_BYTES=9\nETCD_DATA_DIR=/d\nETCD_KVORUM_RECOVER=t\n";
        let others = ["AWS_REGION=r\nETCD_LOG_LEVEL=warn", "ETCD_LOG_LEVEL=debug"]
            .map(|own| settings_file::in_effect(format!("{common}{own}").as_bytes()));
        let (inherited, left_out) = inherit(&others, false);
        assert_eq!(
            settings_file::format(&inherited),
            b"AWS_REGION=r\nETCD_DATA_DIR=/d\nETCD_QUOTA_BACKEND_BYTES=9\n"
        );
        assert_eq!(
            Vec::from_iter(left_out),
            ["ETCD_KVORUM_RECOVER", "ETCD_LOG_LEVEL"]
        );
        assert!(inherit(&others, true).1.contains("ETCD_DATA_DIR"));
    }
}
