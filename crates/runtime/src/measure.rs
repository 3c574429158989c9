//! Exports the state machines' counters under etcd's metric names.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvorum_member::alarm::Alarms;
use kvorum_member::apply::{ClusterState, Effect, RequestError, Response};
use kvorum_member::cluster::Roster;
use kvorum_member::core::Core;
use kvorum_member::lease;
use kvorum_mvcc::watch::{Counts, MessageKind};
use kvorum_mvcc::{self as mvcc, Interval};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::MemberId;

use kvorum_metrics::{Histogram, Metrics};

/// Counter values at the end of WAL replay. Exported counters are relative to these.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    store: mvcc::Counts,
    leases: lease::Counts,
}

impl Baseline {
    /// Returns `None` during replay.
    pub(super) fn take(core: &Core) -> Option<Self> {
        let is_replayed = core.replay().is_none();
        is_replayed.then(|| Self {
            store: core.apply().counts(),
            leases: core.leases().counts(),
        })
    }
}

pub(super) fn standing(metrics: &Metrics, core: &Core, pending_proposals: usize) {
    let status = core.status();
    metrics.proposals_committed.set(status.committed.0 as f64);
    metrics.proposals_applied.set(status.applied.0 as f64);
    metrics.proposals_pending.set(pending_proposals as f64);
    let apply = core.apply();
    let view = apply.read_view().keys;
    let sizes = apply.sizes();
    metrics.total_size.set(sizes.total_bytes as f64);
    metrics.size_in_use.set(sizes.in_use_bytes as f64);
    metrics.current_revision.set(view.current_revision() as f64);
    metrics.compact_revision.set(view.compact_revision() as f64);
    metrics
        .keys
        .set(view.count(&Interval::all(), 0).unwrap_or_default() as f64);
}

pub(super) fn files(metrics: &Metrics, core: &Core, checkpoint_age: Duration) {
    let counts = core.apply().segment_counts();
    metrics.segments.set(counts.segments as f64);
    metrics.segment_bytes.set(counts.stored_bytes as f64);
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

pub(super) fn done(metrics: &Metrics, core: &Core, baseline: &Baseline) {
    let (store, before) = (core.apply().counts(), baseline.store);
    metrics
        .put_bytes
        .set((store.put_bytes.saturating_sub(before.put_bytes)) as f64);
    metrics
        .puts
        .raise_to(store.puts.saturating_sub(before.puts));
    metrics
        .deletes
        .raise_to(store.deletes.saturating_sub(before.deletes));
    metrics
        .txns
        .raise_to(store.txns.saturating_sub(before.txns));
    metrics.compaction_keys.raise_to(
        store
            .compacted_records
            .saturating_sub(before.compacted_records),
    );
    let (leases, before) = (core.leases().counts(), baseline.leases);
    metrics
        .lease_granted
        .raise_to(leases.granted.saturating_sub(before.granted));
    metrics
        .lease_revoked
        .raise_to(leases.revoked.saturating_sub(before.revoked));
    metrics
        .lease_expired
        .raise_to(leases.expired.saturating_sub(before.expired));
}

/// Caches the histograms of requests completed by the core thread.
#[derive(Default)]
pub(super) struct Times {
    /// By operation and success.
    applied: Vec<(&'static str, bool, Arc<Histogram>)>,
    /// By kind and success.
    requested: Vec<(&'static str, bool, Arc<Histogram>)>,
}

impl Times {
    /// `elapsed` is the time taken to apply the request's whole batch.
    pub(super) fn applied(
        &mut self,
        metrics: &Metrics,
        kind: &'static str,
        result: &Result<Response, RequestError>,
        elapsed: Duration,
    ) {
        let operation = result.as_ref().map_or("", |it| operation(it, kind));
        let succeeded = result.is_ok();
        known(&mut self.applied, operation, succeeded, || {
            let labels = [operation, success(succeeded), "v3"];
            metrics.apply_duration.with(&labels)
        })
        .observe_duration(elapsed);
        if let Ok(Response::LeaseGrant { ttl_seconds, .. }) = result {
            metrics.lease_ttl.observe(*ttl_seconds as f64);
        }
    }

    /// `elapsed` is the time from arrival to response or timeout.
    pub(crate) fn requested(
        &mut self,
        metrics: &Metrics,
        kind: &'static str,
        succeeded: bool,
        elapsed: Duration,
    ) {
        known(&mut self.requested, kind, succeeded, || {
            metrics.request_duration.with(&[success(succeeded), kind])
        })
        .observe_duration(elapsed);
    }
}

/// Caches the histograms of successful ranges. Every read on every thread updates them, and a label lookup
/// takes a lock.
#[derive(Default)]
pub(super) struct RangeTimes {
    executed: OnceLock<Arc<Histogram>>,
    requested: OnceLock<Arc<Histogram>>,
}

impl RangeTimes {
    /// Records the execution time of a range or read-only transaction.
    pub(super) fn executed(&self, metrics: &Metrics, succeeded: bool, elapsed: Duration) {
        metrics.ranges.increment();
        let look_up = || metrics.range_duration.with(&[success(succeeded)]);
        if succeeded {
            self.executed.get_or_init(look_up).observe_duration(elapsed);
        } else {
            look_up().observe_duration(elapsed);
        }
    }

    /// Records the time from a range's arrival to its response.
    pub(crate) fn requested(&self, metrics: &Metrics, elapsed: Duration) {
        let look_up = || metrics.request_duration.with(&[success(true), "Range"]);
        self.requested
            .get_or_init(look_up)
            .observe_duration(elapsed);
    }
}

fn known<'a>(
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

fn success(succeeded: bool) -> &'static str {
    if succeeded { "true" } else { "false" }
}

/// Records the time from a request's arrival to its response or timeout.
pub fn requested(metrics: &Metrics, kind: &str, succeeded: bool, elapsed: Duration) {
    let labels = [success(succeeded), kind];
    metrics
        .request_duration
        .with(&labels)
        .observe_duration(elapsed);
}

/// Source: etcd v3.7.1 `server/etcdserver/v3_server.go`, `getRequestType`.
pub(super) fn kind(payload: &Payload) -> &'static str {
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
        // This release proposes nothing else.
        _ => "unknown",
    }
}

/// Source: etcd v3.7.1 `server/etcdserver/apply/apply.go`.
fn operation(response: &Response, kind: &'static str) -> &'static str {
    match response {
        Response::Range(_) => "Range",
        Response::Put(_) => "Put",
        Response::DeleteRange(_) => "DeleteRange",
        Response::Txn(_) => "Txn",
        Response::Compaction { .. } => "Compaction",
        Response::LeaseGrant { .. } => "LeaseGrant",
        Response::LeaseRevoke { .. } => "LeaseRevoke",
        Response::Alarm { .. } => "Alarm",
        Response::AuthStatus { .. } => "AuthStatus",
        Response::Auth { .. } => kind,
        Response::MemberAdd { .. } | Response::Members(_) => "ConfChange",
        Response::Done { .. } => "ClusterMemberAttrSet",
    }
}

pub(super) fn leadership(metrics: &Metrics, is_leader: bool, leader: MemberId) {
    metrics.is_leader.set(f64::from(u8::from(is_leader)));
    metrics
        .has_leader
        .set(f64::from(u8::from(leader != MemberId(0))));
}

pub(super) fn notice(metrics: &Metrics, effect: &Effect) {
    if let Effect::CompactionFinished { .. } = effect {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        metrics
            .compaction_last
            .set(now.unwrap_or_default().as_secs() as f64);
    }
}

/// Records how long a compaction step blocked other work.
pub(super) fn compaction_step(metrics: &Metrics, elapsed: Duration) {
    metrics.compaction_pause.observe(milliseconds(elapsed));
}

/// Records the time from a compaction's first step to its last.
pub(super) fn compacted(metrics: &Metrics, elapsed: Duration) {
    metrics.compaction_duration.observe(milliseconds(elapsed));
}

fn milliseconds(elapsed: Duration) -> f64 {
    elapsed.as_secs_f64() * 1000.0
}

pub(super) fn cluster(metrics: &Metrics, local: MemberId, cluster: &ClusterState) {
    metrics.cluster_version.clear();
    if let Some(version) = cluster.version {
        metrics.cluster_version.with(&[&version.short()]).set(1.0);
    }
    metrics
        .auth_revision
        .set(cluster.auth.status().revision as f64);
    alarms(metrics, &cluster.alarms);
    known_peers(metrics, local, &cluster.roster);
}

/// Sets 1 for each current member, including this one, and 0 for each removed member.
/// Source: etcd v3.7.1 `server/etcdserver/api/membership/cluster.go`, `buildMembershipMetric`.
fn known_peers(metrics: &Metrics, local: MemberId, roster: &Roster) {
    let local = local.to_string();
    let members = roster.members().map(|member| (member.id(), 1.0));
    let removed = roster.removed().map(|id| (id, 0.0));
    for (id, value) in members.chain(removed) {
        let labels = [local.as_str(), &id.to_string()];
        metrics.known_peers.with(&labels).set(value);
    }
}

fn alarms(metrics: &Metrics, alarms: &Alarms) {
    metrics.alarms.clear();
    for alarm in alarms.list(AlarmType::None as i32) {
        let kind = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
        let member = MemberId(alarm.member_id).to_string();
        metrics.alarms.with(&[kind, &member]).set(1.0);
    }
}

pub(super) fn watch_sent(metrics: &Metrics, kind: MessageKind, events: usize, elapsed: Duration) {
    match kind {
        MessageKind::Control | MessageKind::Compacted => {
            metrics.watch_control.observe_duration(elapsed);
        }
        MessageKind::Progress => metrics.watch_progress.observe_duration(elapsed),
        MessageKind::Events => {
            metrics.watch_events.observe_duration(elapsed);
            let each = elapsed / u32::try_from(events.max(1)).unwrap_or(u32::MAX);
            metrics.watch_per_event.observe_duration(each);
        }
    }
}

pub(super) fn watch_counts(metrics: &Metrics, counts: &Counts) {
    metrics.watch_streams.set(counts.streams as f64);
    metrics.watchers.set(counts.watchers as f64);
    metrics.slow_watchers.set(counts.slow_watchers as f64);
    metrics.pending_events.set(counts.pending_events as f64);
    metrics.events.raise_to(counts.events_total);
}
