//! Settings that were removed before etcd 3.4.
//!
//! They linger in files and environments for years, so they are ignored, unless that would change the
//! member's security.
//!
//! Source: `server/embed/config.go`, `server/etcdmain/config.go` of 2.0 to 3.3.

use super::flags;

/// Removed flags, which were also configuration file keys.
pub(super) const FLAGS: [&str; 10] = [
    "addr",
    "bind-addr",
    "ca-file",
    "experimental-auto-compaction-retention",
    "peer-addr",
    "peer-bind-addr",
    "peer-ca-file",
    "peers",
    "peers-file",
    "snapshot",
];

/// Discovery client keys that are accepted but ignored.
pub(super) const WITHOUT_EFFECT: [&str; 4] = [
    "discovery-config.client.auth.token",
    "discovery-config.client.max-recv-bytes",
    "discovery-config.client.max-request-bytes",
    "discovery-config.client.secure.server-name",
];

/// Returns why a removed setting is an error, or `None` if it is safe to ignore.
pub(super) fn rejection_reason(key: &str, value: &str) -> Option<&'static str> {
    let name = key.rsplit_once('.').map_or(key, |(_, name)| name);
    match (name, value) {
        // A removed setting with an empty value is harmless: templates often list every key that way.
        (_, "") => None,
        ("ca-file" | "peer-ca-file", _) => Some("use trusted-ca-file and client-cert-auth"),
        _ => None,
    }
}

/// Says what to write instead of an unknown command-line flag, if an older release had it.
pub(super) fn replacement_hint(name: &str, value: &str) -> Option<String> {
    if let Some(flag) = name.strip_prefix("experimental-").and_then(flags::find) {
        return Some(format!("use --{}", flag.name));
    }
    let reason = rejection_reason(name, value)
        .unwrap_or("remove it, since etcd 3.4 and later do not have it");
    FLAGS.contains(&name).then(|| reason.to_owned())
}
