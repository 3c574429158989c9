//! Settings that were removed before etcd 3.7.
//!
//! They linger in files and environments for years, so they are ignored, unless that would change the
//! member's security.
//!
//! Source: `server/embed/config.go`, `server/etcdmain/config.go` of 3.4 to 3.6.

use super::flags;

/// Removed flags, which were also configuration file keys.
pub(super) const FLAGS: [&str; 40] = [
    "addr",
    "bind-addr",
    "ca-file",
    "debug",
    "experimental-auto-compaction-retention",
    "experimental-backend-bbolt-freelist-type",
    "experimental-bootstrap-defrag-threshold-megabytes",
    "experimental-compact-hash-check-enabled",
    "experimental-compact-hash-check-time",
    "experimental-compaction-batch-limit",
    "experimental-compaction-sleep-interval",
    "experimental-corrupt-check-time",
    "experimental-distributed-tracing-address",
    "experimental-distributed-tracing-instance-id",
    "experimental-distributed-tracing-sampling-rate",
    "experimental-distributed-tracing-service-name",
    "experimental-downgrade-check-time",
    "experimental-enable-distributed-tracing",
    "experimental-enable-lease-checkpoint",
    "experimental-enable-lease-checkpoint-persist",
    "experimental-enable-v2v3",
    "experimental-initial-corrupt-check",
    "experimental-memory-mlock",
    "experimental-peer-skip-client-san-verification",
    "experimental-snapshot-catch-up-entries",
    "experimental-snapshot-catchup-entries",
    "experimental-stop-grpc-service-on-defrag",
    "experimental-txn-mode-write-with-shared-buffer",
    "experimental-warning-apply-duration",
    "experimental-warning-unary-request-duration",
    "experimental-watch-progress-notify-interval",
    "log-output",
    "log-package-levels",
    "next-cluster-version-compatible",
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
    let gate = |gate| format!("feature-gates={gate}={value}");
    let replacement = match name.strip_prefix("experimental-").unwrap_or(name) {
        "compact-hash-check-enabled" => gate("CompactHashCheck"),
        "enable-lease-checkpoint" => gate("LeaseCheckpoint"),
        "enable-lease-checkpoint-persist" => gate("LeaseCheckpointPersist"),
        "initial-corrupt-check" => gate("InitialCorruptCheck"),
        "stop-grpc-service-on-defrag" => gate("StopGRPCServiceOnDefrag"),
        "txn-mode-write-with-shared-buffer" => gate("TxnModeWriteWithSharedBuffer"),
        "debug" => "log-level".to_owned(),
        "log-output" => "log-outputs".to_owned(),
        "snapshot-catch-up-entries" => "snapshot-catchup-entries".to_owned(),
        stable if flags::find(stable).is_some() => stable.to_owned(),
        _ => {
            let reason =
                rejection_reason(name, value).unwrap_or("etcd 3.7 no longer has this flag");
            return FLAGS.contains(&name).then(|| reason.to_owned());
        }
    };
    Some(format!("use --{replacement}"))
}
