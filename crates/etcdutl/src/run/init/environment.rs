//! The environment files of members and clients. A member's file is valid both in a shell and for systemd.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::hosts::Member;

const COMPACT_WHEN_FULL: &str = "ETCD_KVORUM_COMPACT_WHEN_FULL=";

/// The line that lets history give way. A member that joins copies it from `founder_settings`, because one member
/// with that line compacts the history of all.
pub(super) fn compaction_setting(founder_settings: Option<&[u8]>) -> Vec<u8> {
    let Some(settings) = founder_settings else {
        return format!("{COMPACT_WHEN_FULL}5m\n").into();
    };
    let mut lines = settings
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii);
    let line = lines.rfind(|line| line.starts_with(COMPACT_WHEN_FULL.as_bytes()));
    line.map_or_else(Vec::new, |line| [line, b"\n"].concat())
}

/// `directory` is where the member finds its files. Without a `token`, it joins a running cluster.
pub(super) fn member_settings(
    member: &Member,
    cluster: &[Member],
    directory: &Path,
    token: Option<&str>,
) -> Vec<u8> {
    let peers: Vec<_> = cluster
        .iter()
        .map(|peer| format!("{}={}", peer.name, peer.url(peer.peer_port)))
        .collect();
    let mut file = b"# Every flag of etcd has a variable: --data-dir is ETCD_DATA_DIR.\n".to_vec();
    for (name, value) in [
        ("NAME", member.name.clone()),
        ("LISTEN_CLIENT_URLS", member.listen_url(member.client_port)),
        ("ADVERTISE_CLIENT_URLS", member.url(member.client_port)),
        ("LISTEN_PEER_URLS", member.listen_url(member.peer_port)),
        ("INITIAL_ADVERTISE_PEER_URLS", member.url(member.peer_port)),
        ("INITIAL_CLUSTER", peers.join(",")),
        match token {
            Some(token) => ("INITIAL_CLUSTER_TOKEN", token.to_owned()),
            None => ("INITIAL_CLUSTER_STATE", "existing".to_owned()),
        },
        ("KVORUM_REQUIRE_ALL_FOUNDERS", "true".to_owned()),
        ("CLIENT_CERT_AUTH", "true".to_owned()),
        ("PEER_CLIENT_CERT_AUTH", "true".to_owned()),
    ] {
        file.extend(assignment("ETCD_", name, value));
    }
    for (name, path) in [
        ("CERT_FILE", "server.pem"),
        ("KEY_FILE", "server.key"),
        ("TRUSTED_CA_FILE", "ca.pem"),
        ("PEER_CERT_FILE", "peer.pem"),
        ("PEER_KEY_FILE", "peer.key"),
        ("PEER_TRUSTED_CA_FILE", "peer-ca.pem"),
    ] {
        file.extend(assignment("ETCD_", name, directory.join(path)));
    }
    file
}

pub(super) fn client_settings(cluster: &[Member], directory: &Path) -> Vec<u8> {
    let endpoints: Vec<_> = cluster
        .iter()
        .map(|member| member.url(member.client_port))
        .collect();
    let mut file =
        b"# Source this file in a shell. If you move its directory, change the paths.\n".to_vec();
    file.extend(assignment(
        "export ETCDCTL_",
        "ENDPOINTS",
        endpoints.join(","),
    ));
    for (name, path) in [
        ("CACERT", "ca.pem"),
        ("CERT", "client.pem"),
        ("KEY", "client.key"),
    ] {
        file.extend(assignment("export ETCDCTL_", name, directory.join(path)));
    }
    file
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

fn assignment(prefix: &str, name: &str, value: impl AsRef<OsStr>) -> Vec<u8> {
    [
        format!("{prefix}{name}=").as_bytes(),
        &shell_word(value),
        b"\n",
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_member_compacts_only_if_the_founder_does() {
        assert_eq!(
            compaction_setting(None),
            b"ETCD_KVORUM_COMPACT_WHEN_FULL=5m\n"
        );
        let edited = b"ETCD_NAME=a\r\nETCD_KVORUM_COMPACT_WHEN_FULL=1h\r\n";
        assert_eq!(
            compaction_setting(Some(edited)),
            b"ETCD_KVORUM_COMPACT_WHEN_FULL=1h\n"
        );
        assert_eq!(
            compaction_setting(Some(b"#ETCD_KVORUM_COMPACT_WHEN_FULL=5m\n")),
            b""
        );
    }
}
