//! Exports the state machines' counters under etcd's metric names.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvorum_member::alarm::Alarms;
use kvorum_member::apply::{ApplyResponse, ClusterState, RequestError};
use kvorum_member::cluster::Membership;
use kvorum_member::condition::Role;
use kvorum_member::core::Core;
use kvorum_member::lease;
use kvorum_mvcc::watch::{WatchHubStats, WatchResponseKind};
use kvorum_mvcc::{self as mvcc, Interval};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::MemberId;

use kvorum_metrics::{Counter, Histogram, Metrics};

/// Counter values at the end of WAL replay. Exported counters are relative to these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CounterBaseline {
    store: mvcc::StoreCounters,
    leases: lease::LeaseCounters,
}

impl CounterBaseline {
    /// Records the counters' values after WAL replay. Returns `None` during replay.
    pub(crate) fn capture_after_replay(core: &Core) -> Option<Self> {
        let is_replayed = core.replay_progress().is_none();
        is_replayed.then(|| Self {
            store: core.applied_state().store_counters(),
            leases: core.leases().counts(),
        })
    }
}

pub(crate) fn update_raft_gauges(metrics: &Metrics, core: &Core, pending_proposals: usize) {
    let status = core.status();
    metrics.proposals_committed.set(status.committed.0 as f64);
    metrics.proposals_applied.set(status.applied.0 as f64);
    metrics.proposals_pending.set(pending_proposals as f64);
    let entries = status.last.0.saturating_sub(status.trimmed.0);
    metrics.raft_log_entries.set(entries as f64);
}

pub(crate) fn update_store_gauges(metrics: &Metrics, core: &Core) {
    let apply = core.applied_state();
    let view = apply.read_view().keys;
    let sizes = apply.store_sizes();
    metrics.total_size.set(sizes.total_bytes as f64);
    metrics.size_in_use.set(sizes.in_use_bytes as f64);
    metrics.current_revision.set(view.current_revision() as f64);
    metrics.compact_revision.set(view.compact_revision() as f64);
    metrics
        .keys
        .set(view.count(&Interval::all(), 0).unwrap_or_default() as f64);
}

pub(crate) fn update_segment_and_checkpoint_gauges(
    metrics: &Metrics,
    core: &Core,
    checkpoint_age: Duration,
) {
    let counts = core.applied_state().segment_counts();
    metrics.segments.set(counts.segments as f64);
    metrics.segment_bytes.set(counts.stored_bytes as f64);
    // Without segments no space is wasted, and the division would give NaN.
    let live = match counts.stored_bytes {
        0 => 1.0,
        stored => counts.live_bytes as f64 / stored as f64,
    };
    metrics.segment_live_ratio.set(live);
    metrics.segments_retired.set(counts.retired as f64);
    metrics.segments_unwritten.set(counts.unwritten as f64);
    metrics.checkpoint_age.set(checkpoint_age.as_secs_f64());
    metrics
        .checkpoint_index
        .set(core.last_checkpoint().0 as f64);
}

pub(crate) fn update_replica_gauges(metrics: &Metrics, core: &Core) {
    let is_serving = core.condition().role == Role::Replica;
    (metrics.is_replica).set(f64::from(core.consensus().is_replica()));
    metrics.replica_serving.set(f64::from(is_serving));
    metrics
        .known_replicas
        .set(core.known_replicas().len() as f64);
}

pub(crate) fn update_write_and_lease_counters(
    metrics: &Metrics,
    core: &Core,
    baseline: &CounterBaseline,
) {
    let raise = |counter: &Counter, now: u64, then: u64| counter.raise_to(now.saturating_sub(then));
    let (store, before) = (core.applied_state().store_counters(), baseline.store);
    metrics
        .put_bytes
        .set((store.put_bytes.saturating_sub(before.put_bytes)) as f64);
    raise(&metrics.puts, store.puts, before.puts);
    raise(&metrics.deletes, store.deletes, before.deletes);
    raise(&metrics.txns, store.txns, before.txns);
    raise(
        &metrics.compaction_keys,
        store.compacted_records,
        before.compacted_records,
    );
    let (leases, before) = (core.leases().counts(), baseline.leases);
    raise(&metrics.lease_granted, leases.granted, before.granted);
    raise(&metrics.lease_revoked, leases.revoked, before.revoked);
    raise(&metrics.lease_expired, leases.expired, before.expired);
}

/// Caches the duration histograms of requests completed by the core thread.
#[derive(Default)]
pub(crate) struct RequestHistograms {
    /// Apply duration histograms, keyed by operation and success.
    apply_durations: Vec<(&'static str, bool, Arc<Histogram>)>,
    /// Request duration histograms, keyed by request type and success.
    request_durations: Vec<(&'static str, bool, Arc<Histogram>)>,
}

impl RequestHistograms {
    /// `elapsed` is the time taken to apply the request's whole batch.
    pub(crate) fn record_apply_duration(
        &mut self,
        metrics: &Metrics,
        kind: &'static str,
        result: &Result<ApplyResponse, RequestError>,
        elapsed: Duration,
    ) {
        let operation = result
            .as_ref()
            .map_or("", |it| apply_operation_label(it, kind));
        let succeeded = result.is_ok();
        cached_histogram(&mut self.apply_durations, operation, succeeded, || {
            let labels = [operation, success_label(succeeded), "v3"];
            metrics.apply_duration.with_labels(&labels)
        })
        .observe_duration(elapsed);
        if let Ok(ApplyResponse::LeaseGrant { ttl_seconds, .. }) = result {
            metrics.lease_ttl.observe(*ttl_seconds as f64);
        }
    }

    /// `elapsed` is the time from the request's arrival to its response or timeout.
    pub(crate) fn record_request_duration(
        &mut self,
        metrics: &Metrics,
        kind: &'static str,
        succeeded: bool,
        elapsed: Duration,
    ) {
        let look_up = || request_histogram(metrics, kind, succeeded);
        cached_histogram(&mut self.request_durations, kind, succeeded, look_up)
            .observe_duration(elapsed);
    }
}

/// Caches the duration histograms of successful range requests. Every read on every thread updates them, and
/// a label lookup takes a lock.
#[derive(Default)]
pub(crate) struct RangeHistograms {
    execution_duration: OnceLock<Arc<Histogram>>,
    request_duration: OnceLock<Arc<Histogram>>,
}

impl RangeHistograms {
    /// Records `count` ranges or read-only transactions that each took `elapsed` to execute.
    pub(crate) fn record_execution_duration(
        &self,
        metrics: &Metrics,
        succeeded: bool,
        elapsed: Duration,
        count: u32,
    ) {
        metrics.ranges.add(count.into());
        let look_up = || {
            metrics
                .range_duration
                .with_labels(&[success_label(succeeded)])
        };
        if succeeded {
            self.execution_duration
                .get_or_init(look_up)
                .observe_repeatedly(elapsed.as_secs_f64(), count);
        } else {
            look_up().observe_repeatedly(elapsed.as_secs_f64(), count);
        }
    }

    /// Records `count` range requests that each took `elapsed` from arrival to response.
    pub(crate) fn record_request_duration(&self, metrics: &Metrics, elapsed: Duration, count: u32) {
        self.request_duration
            .get_or_init(|| request_histogram(metrics, "Range", true))
            .observe_repeatedly(elapsed.as_secs_f64(), count);
    }
}

fn cached_histogram<'a>(
    cache: &'a mut Vec<(&'static str, bool, Arc<Histogram>)>,
    name: &'static str,
    succeeded: bool,
    look_up: impl FnOnce() -> Arc<Histogram>,
) -> &'a Histogram {
    let index = cache
        .iter()
        .position(|(other, outcome, _)| *other == name && *outcome == succeeded)
        .unwrap_or_else(|| {
            cache.push((name, succeeded, look_up()));
            cache.len() - 1
        });
    &cache[index].2
}

fn success_label(succeeded: bool) -> &'static str {
    if succeeded { "true" } else { "false" }
}

/// Records the time from a request's arrival to its response or timeout.
pub fn record_request_duration(metrics: &Metrics, kind: &str, succeeded: bool, elapsed: Duration) {
    request_histogram(metrics, kind, succeeded).observe_duration(elapsed);
}

fn request_histogram(metrics: &Metrics, kind: &str, succeeded: bool) -> Arc<Histogram> {
    let labels = [success_label(succeeded), kind];
    metrics.request_duration.with_labels(&labels)
}

/// Source: etcd v3.7.1 `server/etcdserver/v3_server.go`, `getRequestType`.
pub(crate) fn request_type_label(payload: &Payload) -> &'static str {
    match payload {
        Payload::Put(_) => "Put",
        Payload::DeleteRange(_) => "DeleteRange",
        Payload::Txn(_) => "Txn",
        Payload::Compaction(_) => "Compaction",
        Payload::LeaseGrant(_) => "LeaseGrant",
        Payload::LeaseRevoke(_) => "LeaseRevoke",
        Payload::LeaseCheckpoint(_) => "LeaseCheckpoint",
        Payload::Alarm(_) => "Alarm",
        Payload::AuthStatus(_) => "AuthStatus",
        Payload::Authenticate(_) => "Authenticate",
        Payload::AuthEnable(_) => "AuthEnable",
        Payload::AuthDisable(_) => "AuthDisable",
        Payload::AuthUserAdd(_) => "AuthUserAdd",
        Payload::AuthUserGet(_) => "AuthUserGet",
        Payload::AuthUserList(_) => "AuthUserList",
        Payload::AuthUserDelete(_) => "AuthUserDelete",
        Payload::AuthUserChangePassword(_) => "AuthUserChangePassword",
        Payload::AuthUserGrantRole(_) => "AuthUserGrantRole",
        Payload::AuthUserRevokeRole(_) => "AuthUserRevokeRole",
        Payload::AuthRoleAdd(_) => "AuthRoleAdd",
        Payload::AuthRoleGet(_) => "AuthRoleGet",
        Payload::AuthRoleList(_) => "AuthRoleList",
        Payload::AuthRoleDelete(_) => "AuthRoleDelete",
        Payload::AuthRoleGrantPermission(_) => "AuthRoleGrantPermission",
        Payload::AuthRoleRevokePermission(_) => "AuthRoleRevokePermission",
        Payload::ClusterVersionSet(_) => "ClusterVersionSet",
        Payload::ClusterMemberAttrSet(_) => "ClusterMemberAttrSet",
        Payload::DowngradeInfoSet(_) => "DowngradeInfoSet",
        // This release proposes no other request types.
        _ => "unknown",
    }
}

/// Source: etcd v3.7.1 `server/etcdserver/apply/apply.go`.
fn apply_operation_label(response: &ApplyResponse, kind: &'static str) -> &'static str {
    match response {
        ApplyResponse::Range(_) => "Range",
        ApplyResponse::Put(_) => "Put",
        ApplyResponse::DeleteRange(_) => "DeleteRange",
        ApplyResponse::Txn(_) => "Txn",
        ApplyResponse::Compaction { .. } => "Compaction",
        ApplyResponse::LeaseGrant { .. } => "LeaseGrant",
        ApplyResponse::LeaseRevoke { .. } => "LeaseRevoke",
        ApplyResponse::Alarm { .. } => "Alarm",
        ApplyResponse::AuthStatus { .. } => "AuthStatus",
        ApplyResponse::Auth { .. } => kind,
        ApplyResponse::MemberAdd { .. } | ApplyResponse::Members(_) => "ConfChange",
        ApplyResponse::Done { .. } => "ClusterMemberAttrSet",
    }
}

pub(crate) fn update_leader_gauges(metrics: &Metrics, is_leader: bool, leader: MemberId) {
    metrics.is_leader.set(f64::from(is_leader));
    metrics.has_leader.set(f64::from(leader != MemberId(0)));
}

/// Records how long a compaction step blocked other work.
pub(crate) fn record_compaction_step(metrics: &Metrics, elapsed: Duration) {
    metrics.compaction_pause.observe(milliseconds(elapsed));
}

/// Records the time from a compaction's first step to its last.
pub(crate) fn record_compaction_duration(metrics: &Metrics, elapsed: Duration) {
    metrics.compaction_duration.observe(milliseconds(elapsed));
}

fn milliseconds(elapsed: Duration) -> f64 {
    elapsed.as_secs_f64() * 1000.0
}

pub(crate) fn update_version_auth_alarm_and_peer_gauges(
    metrics: &Metrics,
    local: MemberId,
    cluster: &ClusterState,
) {
    // The version is a label, so the series of the previous version would otherwise stay at 1.
    metrics.cluster_version.clear();
    if let Some(version) = cluster.version {
        metrics
            .cluster_version
            .with_labels(&[&version.major_minor_string()])
            .set(1.0);
    }
    metrics
        .auth_revision
        .set(cluster.auth.status().revision as f64);
    update_alarm_gauges(metrics, &cluster.alarms);
    update_known_peer_gauges(metrics, local, &cluster.membership);
}

/// Sets the known peers gauge to 1 for each current member, including this one, and 0 for each removed
/// member.
/// Source: etcd v3.7.1 `server/etcdserver/api/membership/cluster.go`, `buildMembershipMetric`.
fn update_known_peer_gauges(metrics: &Metrics, local: MemberId, roster: &Membership) {
    let local = local.to_string();
    let members = roster.members().map(|member| (member.id(), 1.0));
    let removed = roster.removed_ids().map(|id| (id, 0.0));
    for (id, value) in members.chain(removed) {
        let labels = [local.as_str(), &id.to_string()];
        metrics.known_peers.with_labels(&labels).set(value);
    }
}

fn update_alarm_gauges(metrics: &Metrics, alarms: &Alarms) {
    // The series of a disarmed alarm would otherwise stay at 1.
    metrics.alarms.clear();
    for alarm in alarms.list(AlarmType::None as i32) {
        let kind = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
        let member = MemberId(alarm.member_id).to_string();
        metrics.alarms.with_labels(&[kind, &member]).set(1.0);
    }
}

pub(crate) fn record_watch_send_duration(
    metrics: &Metrics,
    kind: WatchResponseKind,
    events: usize,
    elapsed: Duration,
) {
    match kind {
        WatchResponseKind::Control | WatchResponseKind::Compacted => {
            metrics.watch_control.observe_duration(elapsed);
        }
        WatchResponseKind::Progress => metrics.watch_progress.observe_duration(elapsed),
        WatchResponseKind::Events => {
            metrics.watch_events.observe_duration(elapsed);
            let each = elapsed / u32::try_from(events.max(1)).unwrap_or(u32::MAX);
            metrics.watch_per_event.observe_duration(each);
        }
    }
}

pub(crate) fn update_watch_gauges(metrics: &Metrics, counts: &WatchHubStats) {
    metrics.watch_streams.set(counts.streams as f64);
    metrics.watchers.set(counts.watchers as f64);
    metrics.slow_watchers.set(counts.slow_watchers as f64);
    metrics.pending_events.set(counts.pending_events as f64);
    metrics.events.raise_to(counts.events_total);
    metrics.watchers_refused.raise_to(counts.refused_watchers);
}
