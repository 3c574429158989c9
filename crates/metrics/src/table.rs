//! The metric table: field, type, name and help text.
//!
//! Names, types, labels and buckets match etcd 3.7.1, including its gauges that end in `_total` and counters
//! that do not.

use super::family::MetricFamily;
use super::text::PrometheusTextWriter;
use super::value::{Counter, ExponentialBuckets, Gauge, Histogram};

const fn exponential_buckets(first: f64, factor: f64, count: usize) -> ExponentialBuckets {
    ExponentialBuckets {
        first,
        factor,
        count,
    }
}

/// Histogram buckets from 1 ms to 8 s.
const BUCKETS_FROM_1_MS: ExponentialBuckets = exponential_buckets(0.001, 2.0, 14);

/// Histogram buckets from 0.1 ms to 52 s.
const BUCKETS_FROM_100_US: ExponentialBuckets = exponential_buckets(0.0001, 2.0, 20);

macro_rules! metrics {
    ($( $field:ident : $kind:ident $([$($label:literal),+])? $(in $buckets:expr)? => $name:literal, $help:literal; )+) => {
        /// The metrics of a member, one field each.
        #[derive(Debug)]
        pub struct Table {
            $( #[doc = concat!("`", $name, "`: ", $help)] pub $field: metrics!(@type $kind $([$($label),+])?), )+
        }

        /// The name, type, labels and help text of each metric.
        #[cfg(test)]
        pub(super) const DESCRIPTIONS: &[(&str, &str, &[&str], &str)] =
            &[$( ($name, stringify!($kind), &[$($($label),+)?], $help), )+];

        impl Table {
            pub(super) fn new() -> Self {
                Self { $( $field: metrics!(@new $kind $([$($label),+])? $(in $buckets)?), )+ }
            }

            pub(super) fn write(&self, writer: &mut PrometheusTextWriter) {
                $( writer.add_metric($name, $help, &self.$field); )+
            }
        }
    };
    (@type $kind:ident) => { $kind };
    (@type $kind:ident [$($label:literal),+]) => { MetricFamily<$kind> };
    (@new Histogram in $buckets:expr) => { Histogram::new($buckets) };
    (@new $kind:ident) => { $kind::default() };
    (@new $kind:ident [$($label:literal),+]) => { MetricFamily::new(&[$($label),+], $kind::default) };
    (@new $kind:ident [$($label:literal),+] in $buckets:expr) => { MetricFamily::new(&[$($label),+], || Histogram::new($buckets)) };
}

#[rustfmt::skip]
metrics! {
    cluster_version: Gauge["cluster_version"] => "etcd_cluster_version", "Always 1; the label holds the cluster version.";
    auth_revision: Gauge => "etcd_debugging_auth_revision", "Revision of the user and role store.";
    backend_rebalance: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_disk_backend_commit_rebalance_duration_seconds", "Rebalance part of a backend commit; always empty here.";
    backend_spill: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_disk_backend_commit_spill_duration_seconds", "Spill part of a backend commit; always empty here.";
    backend_write: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_disk_backend_commit_write_duration_seconds", "Write part of a backend commit; always empty here.";
    lease_granted: Counter => "etcd_debugging_lease_granted_total", "Leases granted.";
    lease_renewed: Counter => "etcd_debugging_lease_renewed_total", "Renewals seen by the leader.";
    lease_revoked: Counter => "etcd_debugging_lease_revoked_total", "Leases revoked.";
    lease_ttl: Histogram in exponential_buckets(1.0, 2.0, 24) => "etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds.";
    compact_revision: Gauge => "etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.";
    current_revision: Gauge => "etcd_debugging_mvcc_current_revision", "Revision of the store.";
    compaction_keys: Counter => "etcd_debugging_mvcc_db_compaction_keys_total", "Revisions removed by compaction.";
    compaction_last: Gauge => "etcd_debugging_mvcc_db_compaction_last", "Unix time of the last compaction, 0 before the first.";
    compaction_pause: Histogram in exponential_buckets(1.0, 2.0, 13) => "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", "Pause caused by one step of a compaction.";
    compaction_duration: Histogram in exponential_buckets(100.0, 2.0, 14) => "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "Total duration of a compaction.";
    events: Counter => "etcd_debugging_mvcc_events_total", "Watch events sent.";
    index_compaction_pause: Histogram in exponential_buckets(0.5, 2.0, 14) => "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", "Pause caused by a compaction of the index.";
    keys: Gauge => "etcd_debugging_mvcc_keys_total", "Keys in the index.";
    pending_events: Gauge => "etcd_debugging_mvcc_pending_events_total", "Events waiting to be sent.";
    slow_watchers: Gauge => "etcd_debugging_mvcc_slow_watcher_total", "Watchers that read history to catch up.";
    put_bytes: Gauge => "etcd_debugging_mvcc_total_put_size_in_bytes", "Total size of puts, in bytes.";
    watch_streams: Gauge => "etcd_debugging_mvcc_watch_stream_total", "Open watch streams.";
    watchers: Gauge => "etcd_debugging_mvcc_watcher_total", "Watchers.";
    alarms: Gauge["alarm_type", "server_id"] => "etcd_debugging_server_alarms", "1 for each active alarm.";
    lease_expired: Counter => "etcd_debugging_server_lease_expired_total", "Leases expired.";
    watch_control: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", "Time to send a control response on a watch stream.";
    watch_progress: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_server_watch_send_loop_progress_duration_seconds", "Time to send a progress notification.";
    watch_per_event: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", "Time to send watch events, per event.";
    watch_events: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", "Time to send one batch of watch events.";
    snap_marshal: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_snap_save_marshalling_duration_seconds", "Time to encode a raft snapshot.";
    snap_save: Histogram in BUCKETS_FROM_1_MS => "etcd_debugging_snap_save_total_duration_seconds", "Time to save a raft snapshot.";
    store_expires: Counter => "etcd_debugging_store_expires_total", "Expired keys of the v2 store.";
    store_reads_failed: Counter["action"] => "etcd_debugging_store_reads_failed_total", "Failed reads of the v2 store.";
    store_reads: Counter["action"] => "etcd_debugging_store_reads_total", "Reads of the v2 store.";
    store_writes_failed: Counter["action"] => "etcd_debugging_store_writes_failed_total", "Failed writes of the v2 store.";
    store_writes: Counter["action"] => "etcd_debugging_store_writes_total", "Writes of the v2 store.";
    store_watch_requests: Counter => "etcd_debugging_store_watch_requests_total", "Watch requests to the v2 store.";
    store_watchers: Gauge => "etcd_debugging_store_watchers", "Watchers of the v2 store.";
    backend_commit: Histogram in BUCKETS_FROM_1_MS => "etcd_disk_backend_commit_duration_seconds", "Time to make the manifest of a checkpoint durable.";
    backend_defrag: Histogram in exponential_buckets(0.1, 2.0, 13) => "etcd_disk_backend_defrag_duration_seconds", "Duration of a defragmentation.";
    backend_snapshot: Histogram in exponential_buckets(0.01, 2.0, 17) => "etcd_disk_backend_snapshot_duration_seconds", "Time to send a snapshot of the state.";
    defrag_inflight: Gauge => "etcd_disk_defrag_inflight", "1 while a defragmentation runs.";
    wal_fsync: Histogram in BUCKETS_FROM_1_MS => "etcd_disk_wal_fsync_duration_seconds", "Time to make written log entries durable.";
    wal_write_bytes: Gauge => "etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.";
    wal_write: Histogram in BUCKETS_FROM_1_MS => "etcd_disk_wal_write_duration_seconds", "Time to write log entries, without the sync.";
    proxy_cache_hits: Gauge => "etcd_grpc_proxy_cache_hits_total", "Cache hits of a gRPC proxy; always 0 in a server.";
    proxy_cache_keys: Gauge => "etcd_grpc_proxy_cache_keys_total", "Cached ranges of a gRPC proxy; always 0 in a server.";
    proxy_cache_misses: Gauge => "etcd_grpc_proxy_cache_misses_total", "Cache misses of a gRPC proxy; always 0 in a server.";
    proxy_events: Counter => "etcd_grpc_proxy_events_coalescing_total", "Events coalesced by a gRPC proxy; always 0 in a server.";
    proxy_watchers: Gauge => "etcd_grpc_proxy_watchers_coalescing_total", "Watchers coalesced by a gRPC proxy; always 0 in a server.";
    open_read_transactions: Gauge => "etcd_mvcc_db_open_read_transactions", "Read views in use.";
    total_size: Gauge => "etcd_mvcc_db_total_size_in_bytes", "Database size, in bytes.";
    size_in_use: Gauge => "etcd_mvcc_db_total_size_in_use_in_bytes", "Database size in use, in bytes.";
    deletes: Counter => "etcd_mvcc_delete_total", "Deletes.";
    hash: Histogram in exponential_buckets(0.01, 2.0, 15) => "etcd_mvcc_hash_duration_seconds", "Time to hash the whole database.";
    hash_revision: Histogram in exponential_buckets(0.01, 2.0, 15) => "etcd_mvcc_hash_rev_duration_seconds", "Time to hash the keys at a revision.";
    puts: Counter => "etcd_mvcc_put_total", "Puts.";
    ranges: Counter => "etcd_mvcc_range_total", "Ranges.";
    txns: Counter => "etcd_mvcc_txn_total", "Transactions.";
    stream_failures: Counter["API", "Type"] => "etcd_network_server_stream_failures_total", "Failed streams of clients.";
    apply_duration: Histogram["op", "success", "version"] in BUCKETS_FROM_100_US => "etcd_server_apply_duration_seconds", "Time to apply a committed request.";
    client_requests: Counter["client_api_version", "type"] => "etcd_server_client_requests_total", "Requests by the API version of the client.";
    feature_enabled: Gauge["name", "stage"] => "etcd_server_feature_enabled", "1 for each feature gate that is on, 0 for the others.";
    go_version: Gauge["server_go_version"] => "etcd_server_go_version", "Always 1; the label holds the language runtime version.";
    has_leader: Gauge => "etcd_server_has_leader", "1 if a leader is known.";
    health_failures: Counter => "etcd_server_health_failures", "Failed /health checks.";
    health_success: Counter => "etcd_server_health_success", "Successful /health checks.";
    healthcheck: Gauge["name", "type"] => "etcd_server_healthcheck", "Last result of a livez or readyz check, 1 is good.";
    healthchecks: Counter["name", "status", "type"] => "etcd_server_healthchecks_total", "Checks of livez and readyz by result.";
    active_peers: Gauge["Local", "Remote"] => "etcd_network_active_peers", "1 for each connected peer.";
    disconnected_peers: Counter["Local", "Remote"] => "etcd_network_disconnected_peers_total", "Connections to peers that were lost.";
    known_peers: Gauge["Local", "Remote"] => "etcd_network_known_peers", "1 for each peer that is known.";
    audit_lost: Counter => "kvorum_audit_log_lost_total", "Log entries and calls missing from the audit log because its file was too slow or could not be written.";
    appends_received: Counter => "kvorum_raft_appends_received_total", "Append messages received from leaders.";
    appends_sent: Counter => "kvorum_raft_appends_sent_total", "Append messages sent to followers.";
    raft_log_entries: Gauge => "kvorum_raft_log_entries", "Log entries in memory. A follower that is further behind is served from the WAL.";
    peer_received_bytes: Counter["From"] => "etcd_network_peer_received_bytes_total", "Bytes received from peers.";
    peer_received_failures: Counter["From"] => "etcd_network_peer_received_failures_total", "Failed requests from peers.";
    peer_round_trip: Histogram["To"] in exponential_buckets(0.0001, 2.0, 16) => "etcd_network_peer_round_trip_time_seconds", "Round-trip time to a peer.";
    peer_sent_bytes: Counter["To"] => "etcd_network_peer_sent_bytes_total", "Bytes sent to peers.";
    peer_sent_failures: Counter["To"] => "etcd_network_peer_sent_failures_total", "Messages to peers that were lost.";
    snapshot_received_bytes: Gauge => "kvorum_snapshot_received_bytes", "Bytes that have arrived of the snapshot that this member is receiving; 0 without one.";
    snapshot_receive_failures: Counter["From"] => "etcd_network_snapshot_receive_failures", "Failed attempts to receive a snapshot.";
    snapshot_receive_inflights: Gauge["From"] => "etcd_network_snapshot_receive_inflights_total", "Snapshots being received from peers.";
    snapshot_receive_success: Counter["From"] => "etcd_network_snapshot_receive_success", "Snapshots received from peers.";
    snapshot_receive_duration: Histogram["From"] in exponential_buckets(0.1, 2.0, 10) => "etcd_network_snapshot_receive_total_duration_seconds", "Time to receive a snapshot from a peer.";
    snapshot_send_failures: Counter["To"] => "etcd_network_snapshot_send_failures", "Snapshots to peers that failed.";
    snapshot_send_inflights: Gauge["To"] => "etcd_network_snapshot_send_inflights_total", "Snapshots being sent to peers.";
    snapshot_send_success: Counter["To"] => "etcd_network_snapshot_send_success", "Snapshots sent to peers.";
    snapshot_send_duration: Histogram["To"] in exponential_buckets(0.1, 2.0, 10) => "etcd_network_snapshot_send_total_duration_seconds", "Time to send a snapshot to a peer.";
    heartbeat_failures: Counter => "etcd_server_heartbeat_send_failures_total", "Heartbeats that the leader sent late.";
    id: Gauge["server_id"] => "etcd_server_id", "Always 1; the label holds the member ID in hex.";
    is_leader: Gauge => "etcd_server_is_leader", "1 if this member is the leader.";
    is_learner: Gauge => "etcd_server_is_learner", "1 if this member is a learner.";
    leader_changes: Counter => "etcd_server_leader_changes_seen_total", "Changes of leader seen.";
    promote_failures: Counter["Reason"] => "etcd_server_learner_promote_failures", "Failed promotions of learners.";
    promote_successes: Counter => "etcd_server_learner_promote_successes", "Promotions of learners.";
    proposals_applied: Gauge => "etcd_server_proposals_applied_total", "Index of the last entry applied.";
    proposals_committed: Gauge => "etcd_server_proposals_committed_total", "Index of the last entry committed.";
    proposals_failed: Counter => "etcd_server_proposals_failed_total", "Failed proposals.";
    proposals_pending: Gauge => "etcd_server_proposals_pending", "Proposals waiting for commit.";
    quota: Gauge => "etcd_server_quota_backend_bytes", "Database quota, in bytes.";
    range_duration: Histogram["success"] in BUCKETS_FROM_100_US => "etcd_server_range_duration_seconds", "Time to execute a range.";
    read_indexes_failed: Counter => "etcd_server_read_indexes_failed_total", "Failed read index requests.";
    request_duration: Histogram["success", "type"] in BUCKETS_FROM_1_MS => "etcd_server_request_duration_seconds", "Time to handle a request.";
    slow_apply: Counter => "etcd_server_slow_apply_total", "Applies slower than the warning limit.";
    slow_read_indexes: Counter => "etcd_server_slow_read_indexes_total", "Read index requests that were slow or timed out.";
    snapshot_applying: Gauge => "etcd_server_snapshot_apply_in_progress_total", "1 while a received snapshot is installed.";
    version: Gauge["server_version"] => "etcd_server_version", "Always 1; the label holds the server version.";
    snap_db_fsync: Histogram in BUCKETS_FROM_1_MS => "etcd_snap_db_fsync_duration_seconds", "Time to sync a received snapshot.";
    snap_db_save: Histogram in exponential_buckets(0.1, 2.0, 10) => "etcd_snap_db_save_total_duration_seconds", "Time to save a received snapshot.";
    snap_fsync: Histogram in BUCKETS_FROM_1_MS => "etcd_snap_fsync_duration_seconds", "Time to sync a raft snapshot file.";
    admission_changes: Counter["change"] => "kvorum_admission_changes_total", "Members that this leader removed, added or promoted at the request of a joining member.";
    is_replica: Gauge => "kvorum_is_replica", "1 if this member is a read replica.";
    replica_serving: Gauge => "kvorum_replica_serving", "1 while this member accepts clients as a read replica.";
    known_replicas: Gauge => "kvorum_known_replicas", "Learners that this member knows to be read replicas.";
    trial: Gauge => "kvorum_trial_active", "1 if this member is a learner on trial beside etcd.";
    trial_first_match: Gauge => "kvorum_trial_first_match_timestamp_seconds", "Unix time at which the hash of this member on trial first matched etcd's.";
    trial_last_match: Gauge => "kvorum_trial_last_match_timestamp_seconds", "Unix time of the trial's last match.";
    trial_comparisons: Gauge => "kvorum_trial_matched_comparisons", "Comparisons with etcd that have matched during the trial, across restarts.";
    trial_entries: Gauge => "kvorum_trial_matched_entries", "Log entries that this member has applied and a match with etcd covers, across restarts.";
    trial_writes: Gauge => "kvorum_trial_matched_writes", "Revisions that this member has written and a match with etcd covers, across restarts.";
    trial_seconds: Gauge => "kvorum_trial_matched_seconds", "Time in which this member has run and matched etcd at least hourly, across restarts.";
    trial_revision: Gauge => "kvorum_trial_matched_revision", "Newest revision that has matched during the trial.";
    trial_mismatch: Gauge => "kvorum_trial_mismatch_revision", "Revision at which this member on trial has differed from the voters, or 0.";
    admission_pending: Gauge => "kvorum_admission_pending", "1 while this member waits to be added or promoted.";
    admission_time: Gauge["kind"] => "kvorum_admission_timestamp_seconds", "Unix time at which this member joined the cluster or replaced a member.";
    append_round_trip: Histogram["To"] in BUCKETS_FROM_100_US => "kvorum_append_round_trip_seconds", "Time from sending entries to a follower until it acknowledges them; sampled on the leader.";
    password_hashes: Counter => "kvorum_auth_password_hashes_total", "Passwords hashed or checked with bcrypt; cached logins do not count.";
    wal_entries_read: Counter => "kvorum_wal_entries_read_total", "Entries that this member, as the leader, has read back from its WAL for a follower that lags.";
    backup_age: Gauge => "kvorum_backup_age_seconds", "Writes that were acknowledged longer ago than this can be restored. Without a base, it counts from when the backup was turned on.";
    backup_base_age: Gauge => "kvorum_backup_base_age_seconds", "Age of the newest base snapshot in this member's backup.";
    backup_earlier_cluster: Gauge => "kvorum_backup_earlier_cluster", "1 if this cluster was founded empty, and the backup has the data of an earlier one with its ID.";
    backup_enabled: Gauge => "kvorum_backup_enabled", "1 if --kvorum-backup-url is set.";
    backup_failing: Gauge["cause", "request"] => "kvorum_backup_failing_seconds", "For how long this kind of backup request has been failing, and why.";
    backup_failures: Counter => "kvorum_backup_failures_total", "Failed uploads, listings, reads and deletions of the backup.";
    backup_gaps: Counter => "kvorum_backup_gaps_total", "Times that this member could not continue its backup chain and needed a new one.";
    backup_kept_chains: Gauge => "kvorum_backup_kept_chains", "Backup chains that never expire, because they may have the only copy of writes.";
    backup_loss_time: Gauge => "kvorum_backup_loss_timestamp_seconds", "Unix time at which this member last found that its chain had lost objects or had a second writer; 0 if it never has.";
    backup_other_clusters_chains: Gauge => "kvorum_backup_other_clusters_chains", "Chains of other clusters under this member's backup URL, without those that have this cluster's past.";
    backup_private: Gauge => "kvorum_backup_private", "1 if other user IDs may write to the backup's folder, but cannot restore from this member's chain.";
    backup_read_bytes: Counter => "kvorum_backup_read_bytes_total", "Bytes that this member has read back from its backup, to compare them with its uploads.";
    backup_revision: Gauge => "kvorum_backup_revision", "Newest revision that this member's backup can restore; 0 until that is known.";
    backup_unreadable_chains: Gauge => "kvorum_backup_unreadable_chains", "Chains in the backup's folder that this member's user ID cannot read.";
    backup_unverified: Gauge => "kvorum_backup_unverified", "1 if this member's credentials may not read the backup, so that it cannot notice damage.";
    certificate_expiry: Gauge["file"] => "kvorum_certificate_expiry_days", "Days until the first certificate in a file expires; negative afterwards.";
    checkpoint_age: Gauge => "kvorum_checkpoint_age_seconds", "Time since the last checkpoint was durable, or since the start.";
    checkpoint_index: Gauge => "kvorum_checkpoint_index", "Log index from which a restart would replay.";
    commit: Histogram in BUCKETS_FROM_100_US => "kvorum_commit_seconds", "Time from appending an entry until it is committed; sampled on the leader.";
    copied_bytes: Counter => "kvorum_copier_bytes_total", "Bytes written by segment merges.";
    copier_speed: Gauge => "kvorum_copier_speed_bytes_per_second", "Current rate limit of segment merges.";
    inline_iterations: Counter => "kvorum_core_inline_iterations_total", "Runs of the state machines on the thread that had work for them.";
    inline_wal_writes: Counter => "kvorum_core_inline_wal_writes_total", "WAL writes that bypassed the WAL thread.";
    core_thread_iterations: Counter => "kvorum_core_thread_iterations_total", "Runs of the state machines on the core thread.";
    corruption_checks: Counter["check", "result"] => "kvorum_corruption_checks_total", "Comparisons of hashes with the peers, by check and result.";
    data_defect: Gauge["kind"] => "kvorum_data_defect", "1 while this member's data differs from a peer's (differs), has damage that was not repaired (damaged), lacks a file for its next start (missing), is a copy from before its latest start (old-copy), or lies beneath the mount point of a missing volume (unmounted).";
    diverged_index: Gauge => "kvorum_digest_diverged_index", "Log index at which this member diverged from the majority; 0 if it has not.";
    digest_verified: Gauge => "kvorum_digest_verified_index", "Newest log index for which a peer had the same digest.";
    disk_free: Gauge => "kvorum_disk_free_bytes", "Free disk space excluding the reserve; the smaller value if the WAL has its own disk.";
    disk_full: Gauge => "kvorum_disk_full", "1 while this member lacks the disk space or inodes for more data.";
    disk_refusals: Counter => "kvorum_disk_refusals_total", "Attempts to write the WAL, a segment or a received snapshot that failed for lack of disk space.";
    disk_reserve: Gauge => "kvorum_disk_reserve_bytes", "Disk space reserved for recovering from a full disk; 0 while released.";
    disk_stalled: Gauge => "kvorum_disk_stalled", "1 while a WAL write has been running for twice --kvorum-disk-timeout, or nothing could be applied for six times as long, unless a full disk explains that.";
    disk_stalls: Counter => "kvorum_disk_stalls_total", "Times that kvorum_disk_stalled has become 1.";
    stepped_aside: Gauge["cause"] => "kvorum_stepped_aside", "1 while this member refuses clients and falls behind, because its disk is hung or full, or its memory is full.";
    heartbeat_round_trip: Histogram["To"] in BUCKETS_FROM_100_US => "kvorum_heartbeat_round_trip_seconds", "Time from sending a heartbeat until the follower responds; sampled on the leader.";
    heavy_reads: Counter => "kvorum_heavy_reads_total", "Reads that were too large for a connection's task and went to the pool.";
    memory_limit: Gauge => "kvorum_memory_limit_bytes", "The memory limit in effect; 0 if there is none.";
    memory_pool: Gauge["pool"] => "kvorum_memory_pool_bytes", "Memory reserved for heavy reads and large requests, and held by unsent replies and by the sockets of clients.";
    memory_used: Gauge => "kvorum_memory_used_bytes", "Resident and swapped memory of the process without mapped files, plus its socket buffers and its files on a tmpfs.";
    memory_reserved: Gauge => "kvorum_memory_reserved_bytes", "Memory that is kept free, so that all data can be deleted, compacted or replaced by a snapshot.";
    memory_full: Gauge => "kvorum_memory_full_seconds", "How long writes that add data have been held back for lack of memory; 0 if they are not.";
    condition: Gauge["data", "disk", "memory", "quorum", "role", "space"] => "kvorum_condition", "Always 1. The labels are the aspects of this member's condition.";
    snapshot_missing: Gauge => "kvorum_snapshot_missing_bytes", "About how much disk space or memory this member lacks for the snapshot that it has refused; 0 if that is unknown.";
    commits_stalled: Gauge => "kvorum_commits_stalled", "1 while entries have waited two election timeouts for a quorum to store them.";
    full_compactions: Counter["cause"] => "kvorum_compact_when_full_total", "Compactions that this member proposed because its quota, memory or disk was nearly full.";
    full_compaction_time: Gauge["cause"] => "kvorum_compact_when_full_timestamp_seconds", "Unix time of the last such compaction.";
    prefix_quota_used: Gauge["prefix", "resource"] => "kvorum_prefix_quota_used", "Bytes or keys in use below a prefix of the quota file.";
    prefix_quota_limit: Gauge["prefix", "resource"] => "kvorum_prefix_quota_limit", "The limit on the bytes or keys below a prefix.";
    prefix_quota_refused: Counter => "kvorum_prefix_quota_refused_total", "Writes refused because of the limit of a prefix.";
    quota_file_invalid: Gauge => "kvorum_quota_file_invalid", "1 while the quota file cannot be reloaded, so that its previous limits apply.";
    watchers_refused: Counter => "kvorum_watchers_refused_total", "Watchers refused for lack of memory.";
    overload_refused: Counter => "kvorum_overload_refused_total", "Requests refused for lack of memory.";
    overload_stalled: Counter => "kvorum_overload_stalled_calls_total", "Calls ended because their client stopped reading or sending while memory was short.";
    overload_waiting: Gauge["pool"] => "kvorum_overload_waiting", "Requests that wait for memory or a thread.";
    recovery_last: Gauge => "kvorum_recovery_last_timestamp_seconds", "Unix time at which the cluster was recovered from this member after a lost quorum; 0 if never.";
    repair_last: Gauge["cause"] => "kvorum_repair_last_timestamp_seconds", "Unix time at which this member last replaced its checkpoint with the data of a peer, after damage or divergence.";
    scrub_bytes: Counter => "kvorum_scrub_bytes_total", "Bytes of checkpoint files checked for corruption.";
    scrub_damages: Counter => "kvorum_scrub_damages_total", "Corrupt files found; a corrupt segment stops the member.";
    scrub_last: Gauge => "kvorum_scrub_last_round_timestamp_seconds", "Unix time at which the last scrub completed; 0 before the first.";
    scrub_rounds: Counter => "kvorum_scrub_rounds_total", "Completed scrubs of all checkpoint files.";
    segments: Gauge => "kvorum_segments", "Segment files that hold the history.";
    segment_bytes: Gauge => "kvorum_segment_bytes", "Bytes of records in segment files.";
    segment_live_ratio: Gauge => "kvorum_segment_live_ratio", "Fraction of segment bytes that are live; segment merges reclaim the rest.";
    segments_retired: Gauge => "kvorum_segments_retired", "Replaced segment files that will be deleted after the next checkpoint.";
    segments_unwritten: Gauge => "kvorum_segments_unwritten", "In-memory segments not yet written to disk.";
    history: Gauge["history"] => "kvorum_history_info", "Always 1; the label holds the ID of this member's history, once it has one.";
    other_cluster_time: Gauge => "kvorum_other_cluster_timestamp_seconds", "Unix time at which a member of another cluster last called this one as its peer; 0 if none ever has.";
    other_history_time: Gauge => "kvorum_other_history_timestamp_seconds", "Unix time at which this member last ignored a peer that has another history; 0 if it never has.";
    priority_move_time: Gauge => "kvorum_leader_priority_move_timestamp_seconds", "Unix time at which this member last began to hand the leadership to a higher priority; 0 if it never has.";
    kvorum_version: Gauge["version"] => "kvorum_build_info", "Always 1; the label holds the Kvorum version.";
}
