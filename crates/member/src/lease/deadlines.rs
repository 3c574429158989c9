//! Lease expiry, which runs only on the leader.
//!
//! A lease expires one TTL after its grant or last keep-alive. Every [`CHECK_INTERVAL`], up to
//! [`EXPIRED_PER_CHECK_MAX`] expired leases are collected and their revokes proposed, at most
//! [`REVOKES_IN_FLIGHT_MAX`] at a time. A lease exists until its revoke is applied; the proposal is retried
//! after [`REVOKE_RETRY`].
//!
//! An expired lease is never renewed, because its revoke may already be in the log. The keep-alive waits for
//! the revoke and gets a TTL of 0. For the same reason, `Promoted` must wait until the leader has applied an
//! entry of its own term, which resolves the previous leader's proposals.
//!
//! A partitioned or paused leader may be deposed without knowing it. So a keep-alive first confirms
//! leadership with a quorum, then renews the lease as of its arrival time: any newer leader was elected later
//! and grants a full TTL from then. Likewise, revokes are appended in the leader's own term or dropped. A follower
//! that forwards a keep-alive may be that quorum's other member; a newer leader was then elected after the client's call.
//!
//! A leader that cannot renew leases expires none. All times here are those of a `LeaseClock`, which stops
//! once a keep-alive has waited a quarter of an election timeout for its confirmation. It stops for all leases,
//! because their keep-alives may be queued behind that one.
//!
//! A lease with a checkpointed remaining TTL is renewed only after the checkpoint is cleared through the log.
//! Otherwise the next leader would start from the old value and expire the lease early.
//!
//! Checkpointing is optional ([`LeaseDeadlines::enable_ttl_checkpoints`]). Without it every leader change resets all TTLs, so
//! a long lease may never expire. An in-flight checkpoint is treated like an applied one. None is proposed
//! while a clear is in flight, so an applied clear always follows all checkpoints. As in etcd, a lease ID
//! that is reused before its revoke is acknowledged may inherit the old remaining TTL.
//!
//! Example with a TTL of 2 s: granted at 10.0 and renewed at 11.5, the lease expires at 13.5. A keep-alive at
//! 13.7 waits. The check at 14.0 proposes the revoke, which is applied at 14.1, and the keep-alive gets a TTL
//! of 0.
//!
//! Source: etcd v3.7.1 server/lease/lessor.go (Promote, Renew, revokeExpiredLeases),
//! server/etcdserver/server.go (revokeExpiredLeases).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kvorum_proto::ids::{LeaseId, Moment};

use super::clock::LeaseClock;
use super::messages::{
    LeadershipCheckId, LeaseInput, LeaseOutput, LeaseRequestToken, RestoredLease,
};
use super::timer::{LeaseTimer, NEVER};
use super::ttl_seconds_min;

/// Interval between checks for expired leases.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of leases expired per check. Twelve times etcd's limit, so 100,000 leases that expire
/// together are revoked within 10 s.
pub const EXPIRED_PER_CHECK_MAX: usize = 6_000;
/// Maximum number of in-flight revokes. Such a batch applies in well under a millisecond, so it barely delays
/// other requests.
pub const REVOKES_IN_FLIGHT_MAX: usize = 64;
/// Retry interval for proposals that revoke a lease or clear its TTL checkpoint.
pub const REVOKE_RETRY: Duration = Duration::from_secs(3);
/// Maximum number of lease checkpoints per log entry.
/// Source: etcd v3.7.1 server/lease/lessor.go, `maxLeaseCheckpointBatchSize`.
const CHECKPOINTS_PER_ENTRY_MAX: usize = 1_000;
/// With at least this many leases, a new leader spreads out their expiry times.
const SPREAD_LEASES_MIN: usize = 1_000;
/// Maximum lease expiries per second after a new leader has spread them out.
const SPREAD_PER_SECOND_MAX: usize = 750;

/// A keep-alive that waits for a quorum to confirm leadership.
#[derive(Clone, Copy, Debug)]
struct PendingKeepAlive {
    round: LeadershipCheckId,
    arrived: Moment,
    token: LeaseRequestToken,
    id: LeaseId,
}

/// Monotonic lease counters for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseCounters {
    /// Leases granted.
    pub granted: u64,
    /// Leases revoked for any reason.
    pub revoked: u64,
    /// Revokes proposed for expired leases, including retries.
    pub expired: u64,
}

/// Tracks when each lease expires.
///
/// Invariants:
///
/// - Each lease is in exactly one of `expiries`, `expired` and `in_flight`; the last two hold only expired
///   leases.
/// - `waiting` refers to existing leases.
/// - `checkpoint_schedule` has every lease whose TTL checkpoint is scheduled.
/// - On a non-leader, all of these are empty except `expiries`.
#[derive(Debug, Default)]
pub struct LeaseDeadlines {
    election_timeout: Duration,
    clock: LeaseClock,
    is_primary: bool,
    /// The TTLs that this leader restarted at its election count from this time at the latest.
    restarted_by: Moment,
    leases: BTreeMap<LeaseId, LeaseTimer>,
    expiries: BTreeSet<(Moment, LeaseId)>,
    expired: VecDeque<LeaseId>,
    /// When each in-flight lease revoke was proposed.
    in_flight: BTreeMap<LeaseId, Moment>,
    /// Leases whose TTL checkpoint is being cleared.
    clearing: BTreeSet<LeaseId>,
    /// Keep-alives that wait for leadership confirmation, oldest first.
    unconfirmed: VecDeque<PendingKeepAlive>,
    last_round: LeadershipCheckId,
    /// Keep-alives that wait for a revoke or for a TTL checkpoint to be cleared. At most one per stream.
    waiting: BTreeSet<(LeaseId, LeaseRequestToken)>,
    last_check: Option<Moment>,
    /// The interval between checkpoints of remaining TTLs; `None` disables them.
    checkpoint_interval: Option<Duration>,
    checkpoint_schedule: BTreeSet<(Moment, LeaseId)>,
    counts: LeaseCounters,
    outputs: VecDeque<LeaseOutput>,
}

impl LeaseDeadlines {
    /// Starts as a non-leader without leases. A new leader extends every lease by `election_timeout`, and
    /// TTLs are raised to at least [`ttl_seconds_min`].
    pub fn new(election_timeout: Duration) -> Self {
        Self {
            election_timeout,
            ..Self::default()
        }
    }

    /// Once this member next becomes leader, checkpoints the remaining TTL of longer leases every `interval`.
    pub fn enable_ttl_checkpoints(&mut self, interval: Duration) {
        self.checkpoint_interval = Some(interval);
    }

    /// Feeds one input to the lease expiry state machine.
    pub fn input(&mut self, now: Moment, input: LeaseInput) {
        if let LeaseInput::Blocked(period) = input {
            // No keep-alive could be taken in that period, so it must not count against any lease.
            self.clock.exclude(period);
        }
        let now = self.clock.advance(now, self.clock_limit());
        match input {
            LeaseInput::Blocked(_) => {}
            LeaseInput::Granted { id, ttl_seconds } => self.on_granted(now, id, ttl_seconds),
            LeaseInput::Revoked(id) => self.on_revoked(now, id),
            LeaseInput::Checkpointed {
                id,
                remaining_seconds,
            } => {
                self.on_checkpointed(now, id, remaining_seconds);
            }
            LeaseInput::Restored(leases) => self.replace_all_leases(leases),
            LeaseInput::Promoted => self.on_became_leader(now),
            LeaseInput::Demoted => self.on_lost_leadership(),
            LeaseInput::ConfirmedKeepAlive { token, id } if self.is_renewable(now, id) => {
                self.waiting.insert((id, token));
                self.renew(now, id);
            }
            LeaseInput::KeepAlive { token, id } | LeaseInput::ConfirmedKeepAlive { token, id } => {
                self.queue_keep_alive_for_leadership_check(now, token, id);
            }
            LeaseInput::TimeToLive { token, id } => self.respond_with_remaining_ttl(now, token, id),
            LeaseInput::Confirmed(round) => self.on_leadership_confirmed(now, round),
            LeaseInput::ConfirmedBeforeApply { round, revoked } => {
                self.renew_before_apply(now, round, &revoked);
            }
            LeaseInput::Unconfirmed(round) => self.reject_unconfirmed_keep_alives(round),
            LeaseInput::Tick => self.tick(now),
        }
    }

    /// Takes the next output of the lease expiry state machine, if any.
    pub fn take_output(&mut self) -> Option<LeaseOutput> {
        self.outputs.pop_front()
    }

    /// When the next [`LeaseInput::Tick`] is needed, if ever.
    pub fn next_deadline(&self) -> Option<Moment> {
        if !self.is_primary {
            return None;
        }
        // Checks are at least one interval apart, so that leases that end close together are revoked together.
        let check = self.expiries.first().map(|(end, _)| match self.last_check {
            Some(last) => (last + CHECK_INTERVAL).max(*end),
            None => *end,
        });
        let revoke = self
            .in_flight
            .values()
            .min()
            .map(|proposed| *proposed + REVOKE_RETRY);
        let clear = self
            .clearing
            .iter()
            .filter_map(|id| self.leases[id].checkpoint().clear_proposed_at)
            .min();
        let clear = clear.map(|proposed| proposed + REVOKE_RETRY);
        let checkpoint = self.checkpoint_schedule.first().map(|(due, _)| *due);
        [check, revoke, clear, checkpoint]
            .into_iter()
            .flatten()
            .min()
            .filter(|deadline| *deadline <= self.clock_limit())
            .map(|deadline| self.clock.to_real_time(deadline))
    }

    /// The time at which the lease clock stops unless the oldest waiting keep-alive is answered.
    fn clock_limit(&self) -> Moment {
        let oldest = self.unconfirmed.front();
        oldest.map_or(NEVER, |it| it.arrived + self.election_timeout / 4)
    }

    /// All leases in expiry order; by ID on a non-leader.
    pub fn lease_ids_by_expiry(&self) -> Vec<LeaseId> {
        let expired = self.expired.iter().chain(self.in_flight.keys());
        let mut expired: Vec<_> = expired.map(|id| (self.leases[id].expiry, *id)).collect();
        expired.sort_unstable();
        expired
            .iter()
            .chain(&self.expiries)
            .map(|(_, id)| *id)
            .collect()
    }

    /// A lease of at most `ttl_max` that may be alive only because this leader's election restarted its TTL.
    pub(crate) fn unrenewed_since_election(&self, ttl_max: Duration) -> Option<LeaseId> {
        let running = self.expiries.iter();
        let running = running.take_while(|(end, _)| *end <= self.restarted_by + ttl_max);
        let ended = self.expired.iter().chain(self.in_flight.keys());
        ended.chain(running.map(|(_, id)| id)).copied().find(|id| {
            let lease = &self.leases[id];
            let ttl = self.ttl_with_minimum(lease.ttl_seconds);
            ttl <= ttl_max && lease.expiry <= self.restarted_by + ttl
        })
    }

    /// Lease counters since startup, including the log replay.
    pub fn counts(&self) -> LeaseCounters {
        self.counts
    }

    /// Panics when an invariant of this type is broken.
    pub fn check_invariants(&self) {
        let places = self.expiries.len() + self.expired.len() + self.in_flight.len();
        assert_eq!(
            places,
            self.leases.len(),
            "each lease must be in exactly one queue: not yet expired, expired, or being revoked"
        );
        let kept = |(end, id): &(Moment, LeaseId)| self.leases[id].expiry == *end;
        assert!(
            self.expiries.iter().all(kept),
            "the lease expiry queue disagrees with a lease's deadline"
        );
        let mut ended = self.expired.iter().chain(self.in_flight.keys());
        assert!(
            ended.all(|id| self.leases.contains_key(id)),
            "a lease that is queued for revocation has no timer"
        );
        assert!(
            self.in_flight.len() <= REVOKES_IN_FLIGHT_MAX,
            "more than REVOKES_IN_FLIGHT_MAX lease revocations are in flight"
        );
        assert!(
            self.waiting
                .iter()
                .all(|(id, _)| self.leases.contains_key(id)),
            "a waiting keep-alive refers to an unknown lease"
        );
        let is_due = |(due, id): &(Moment, LeaseId)| {
            self.leases
                .get(id)
                .is_some_and(|lease| lease.checkpoint().next_due == *due)
        };
        assert!(
            self.checkpoint_schedule.iter().all(is_due),
            "the TTL checkpoint schedule disagrees with a lease's next checkpoint time"
        );
        let idle = self.expired.is_empty() && self.in_flight.is_empty() && self.waiting.is_empty();
        let idle = idle && self.checkpoint_schedule.is_empty();
        assert!(
            self.is_primary || idle,
            "a non-leader has pending lease revocations, keep-alives or TTL checkpoints"
        );
    }

    #[cfg(test)]
    pub(super) fn expiry_time(&self, id: LeaseId) -> Moment {
        self.leases[&id].expiry
    }

    fn on_granted(&mut self, now: Moment, id: LeaseId, ttl_seconds: i64) {
        self.counts.granted += 1;
        let ttl = self.ttl_with_minimum(ttl_seconds);
        // Only the leader receives keep-alives, so no other member can know when a lease ends.
        let end = if self.is_primary { now + ttl } else { NEVER };
        let old = self.leases.insert(id, LeaseTimer::new(ttl_seconds, 0, end));
        assert!(
            old.is_none(),
            "a newly granted lease already has an expiry timer"
        );
        self.expiries.insert((end, id));
        if self.is_primary {
            self.schedule_ttl_checkpoint(now, id);
        }
    }

    fn on_revoked(&mut self, now: Moment, id: LeaseId) {
        let Some(lease) = self.leases.remove(&id) else {
            return;
        };
        self.counts.revoked += 1;
        // A lease is in exactly one of the three queues. The list of expired ones is tried last, because it has to be
        // searched.
        if !self.expiries.remove(&(lease.expiry, id)) && self.in_flight.remove(&id).is_none() {
            self.expired.retain(|picked| *picked != id);
        }
        self.clearing.remove(&id);
        self.checkpoint_schedule
            .remove(&(lease.checkpoint().next_due, id));
        // These keep-alives came after the expiry, or waited for a checkpoint to be cleared. The TTL 0 tells them that
        // the lease is gone.
        self.respond_to_waiting_keep_alives(id, 0);
        // The revoke may have freed a slot for the next expired lease.
        self.propose_revokes(now);
    }

    fn on_checkpointed(&mut self, now: Moment, id: LeaseId, remaining_seconds: i64) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        lease.checkpoint_mut().remaining_seconds = remaining_seconds;
        if remaining_seconds == 0 {
            lease.checkpoint_mut().clears_in_flight =
                lease.checkpoint().clears_in_flight.saturating_sub(1);
            lease.checkpoint_mut().is_proposed = false;
        }
        // Only the clearing of a checkpoint that this leader has proposed has keep-alives waiting for it.
        if remaining_seconds > 0 || lease.checkpoint_mut().clear_proposed_at.take().is_none() {
            return;
        }
        self.clearing.remove(&id);
        // The lease may have expired while the entry was on its way. Its keep-alives then go on waiting, for the
        // revoke.
        if lease.expiry > now {
            self.renew(now, id);
        }
    }

    fn replace_all_leases(&mut self, leases: Vec<RestoredLease>) {
        self.on_lost_leadership();
        let lease = |lease: &RestoredLease| {
            LeaseTimer::new(lease.ttl_seconds, lease.remaining_seconds, NEVER)
        };
        self.leases = leases.iter().map(|it| (it.id, lease(it))).collect();
        self.expiries = self.leases.keys().map(|id| (NEVER, *id)).collect();
    }

    fn on_became_leader(&mut self, now: Moment) {
        if self.is_primary {
            // A new term: fail the old term's keep-alives so that they are retried.
            self.on_lost_leadership();
        }
        self.is_primary = true;
        let mut expiries: Vec<_> = self
            .leases
            .iter()
            .map(|(id, lease)| {
                let remaining = match lease.checkpoint().remaining_seconds {
                    0 => self.ttl_with_minimum(lease.ttl_seconds),
                    remaining => seconds_to_duration(remaining),
                };
                // The holder may have renewed just before the old leader failed, and needs an election timeout to find
                // the new one.
                (now + remaining + self.election_timeout, *id)
            })
            .collect();
        expiries.sort_unstable();
        self.restarted_by = now + self.election_timeout;
        // The election has restarted all leases at the same moment. Those of dead clients would all expire at once, so
        // some are extended.
        if expiries.len() >= SPREAD_LEASES_MIN {
            let spread = Duration::from_secs((expiries.len() / SPREAD_PER_SECOND_MAX) as u64);
            self.restarted_by = self.restarted_by + spread;
            for later in SPREAD_PER_SECOND_MAX..expiries.len() {
                let earlier = expiries[later - SPREAD_PER_SECOND_MAX].0;
                expiries[later].0 = expiries[later].0.max(earlier + Duration::from_secs(1));
            }
        }
        for (end, id) in &expiries {
            if let Some(lease) = self.leases.get_mut(id) {
                lease.expiry = *end;
            }
        }
        self.expiries = expiries.into_iter().collect();
        self.expired.clear();
        self.in_flight.clear();
        self.last_check = None;
        for id in self.leases.keys().copied().collect::<Vec<_>>() {
            self.schedule_ttl_checkpoint(now, id);
        }
    }

    fn on_lost_leadership(&mut self) {
        self.is_primary = false;
        self.reject_unconfirmed_keep_alives(self.last_round);
        for (_, token) in std::mem::take(&mut self.waiting) {
            self.outputs.push_back(LeaseOutput::NotPrimary(token));
        }
        self.clearing.clear();
        self.expired.clear();
        self.in_flight.clear();
        self.checkpoint_schedule.clear();
        for lease in self.leases.values_mut() {
            *lease = LeaseTimer::new(
                lease.ttl_seconds,
                lease.checkpoint().remaining_seconds,
                NEVER,
            );
        }
        self.expiries = self.leases.keys().map(|id| (NEVER, *id)).collect();
    }

    fn queue_keep_alive_for_leadership_check(
        &mut self,
        now: Moment,
        token: LeaseRequestToken,
        id: LeaseId,
    ) {
        if !self.is_primary {
            self.outputs.push_back(LeaseOutput::NotPrimary(token));
            return;
        }
        self.last_round = LeadershipCheckId(self.last_round.0 + 1);
        self.unconfirmed.push_back(PendingKeepAlive {
            round: self.last_round,
            arrived: now,
            token,
            id,
        });
        self.outputs
            .push_back(LeaseOutput::Confirm(self.last_round));
    }

    /// Handles a confirmed leadership check, which also confirms all earlier ones.
    fn on_leadership_confirmed(&mut self, now: Moment, round: LeadershipCheckId) {
        while let Some(keep_alive) = self.unconfirmed.pop_front_if(|it| it.round <= round) {
            self.handle_confirmed_keep_alive(now, keep_alive);
        }
    }

    /// Whether only a revoke could change the outcome of a keep-alive. An unknown lease may be about to be granted.
    fn is_renewable(&self, now: Moment, id: LeaseId) -> bool {
        let is_running = |lease: &LeaseTimer| {
            let checkpoint = lease.checkpoint();
            lease.expiry > now && checkpoint.remaining_seconds == 0 && !checkpoint.is_proposed
        };
        self.is_primary && self.leases.get(&id).is_some_and(is_running)
    }

    /// Answers the confirmed keep-alives whose outcome no unapplied entry can change.
    fn renew_before_apply(&mut self, now: Moment, round: LeadershipCheckId, revoked: &[LeaseId]) {
        let mut unconfirmed = std::mem::take(&mut self.unconfirmed);
        unconfirmed.retain(|it| {
            let is_decided = it.round <= round
                && revoked.binary_search(&it.id).is_err()
                && self.is_renewable(now, it.id);
            if is_decided {
                self.handle_confirmed_keep_alive(now, *it);
            }
            !is_decided
        });
        self.unconfirmed = unconfirmed;
    }

    fn reject_unconfirmed_keep_alives(&mut self, round: LeadershipCheckId) {
        while let Some(keep_alive) = self.unconfirmed.pop_front_if(|it| it.round <= round) {
            self.outputs
                .push_back(LeaseOutput::NotPrimary(keep_alive.token));
        }
    }

    fn handle_confirmed_keep_alive(&mut self, now: Moment, keep_alive: PendingKeepAlive) {
        let PendingKeepAlive {
            arrived, token, id, ..
        } = keep_alive;
        let Some(lease) = self.leases.get_mut(&id) else {
            self.outputs.push_back(LeaseOutput::KeptAlive {
                token,
                id,
                ttl_seconds: 0,
            });
            return;
        };
        self.waiting.insert((id, token));
        // The lease's revoke may already be in the log, so it must not be renewed. `on_revoked` answers the keep-alive.
        if lease.expiry <= now {
            return;
        }
        if lease.checkpoint().remaining_seconds == 0 && !lease.checkpoint().is_proposed {
            // The TTL counts from the arrival, because the leadership is confirmed only for a moment that is no
            // earlier.
            self.renew(arrived, id);
        } else if lease.checkpoint().clear_proposed_at.is_none() {
            // With the checkpoint in place, the next leader would end the lease early. `on_checkpointed` renews it once
            // that is cleared.
            lease.checkpoint_mut().clear_proposed_at = Some(now);
            lease.checkpoint_mut().clears_in_flight += 1;
            self.clearing.insert(id);
            self.outputs.push_back(LeaseOutput::ClearCheckpoint(id));
        }
    }

    fn respond_with_remaining_ttl(&mut self, now: Moment, token: LeaseRequestToken, id: LeaseId) {
        let output = match self.leases.get(&id) {
            _ if !self.is_primary => LeaseOutput::NotPrimary(token),
            None => LeaseOutput::TimeToLive {
                token,
                id,
                ttl_seconds: -1,
                granted_seconds: 0,
            },
            Some(lease) => LeaseOutput::TimeToLive {
                token,
                id,
                ttl_seconds: i64::try_from(lease.expiry.since(now).as_secs()).unwrap_or(i64::MAX),
                granted_seconds: lease.ttl_seconds,
            },
        };
        self.outputs.push_back(output);
    }

    fn tick(&mut self, now: Moment) {
        if !self.is_primary {
            return;
        }
        if self
            .last_check
            .is_none_or(|last| now >= last + CHECK_INTERVAL)
        {
            self.collect_expired_leases(now);
        }
        // A proposal of the leader is dropped without notice under overload, so it is repeated until it is applied.
        let is_late = |proposed: &Moment| now >= *proposed + REVOKE_RETRY;
        for (id, proposed) in self
            .in_flight
            .iter_mut()
            .filter(|(_, proposed)| is_late(proposed))
        {
            *proposed = now;
            self.counts.expired += 1;
            self.outputs.push_back(LeaseOutput::Revoke(*id));
        }
        for id in &self.clearing {
            let Some(lease) = self.leases.get_mut(id) else {
                continue;
            };
            if lease
                .checkpoint()
                .clear_proposed_at
                .as_ref()
                .is_some_and(is_late)
            {
                lease.checkpoint_mut().clear_proposed_at = Some(now);
                lease.checkpoint_mut().clears_in_flight += 1;
                self.outputs.push_back(LeaseOutput::ClearCheckpoint(*id));
            }
        }
        self.propose_revokes(now);
        self.propose_due_ttl_checkpoints(now);
    }

    /// Schedules a checkpoint of the remaining TTL, unless the lease is shorter than the interval.
    fn schedule_ttl_checkpoint(&mut self, now: Moment, id: LeaseId) {
        let (Some(interval), Some(lease)) = (self.checkpoint_interval, self.leases.get_mut(&id))
        else {
            return;
        };
        if seconds_to_duration(lease.checkpointed_or_granted_ttl_seconds()) > interval {
            self.checkpoint_schedule
                .remove(&(lease.checkpoint().next_due, id));
            lease.checkpoint_mut().next_due = now + interval;
            self.checkpoint_schedule
                .insert((lease.checkpoint().next_due, id));
        }
    }

    /// Proposes the TTL checkpoints that are due, in at most one log entry per call.
    fn propose_due_ttl_checkpoints(&mut self, now: Moment) {
        let Some(interval) = self.checkpoint_interval else {
            return;
        };
        let mut checkpoints = Vec::new();
        while checkpoints.len() < CHECKPOINTS_PER_ENTRY_MAX
            && let Some((due, id)) = self.checkpoint_schedule.first().copied()
            && due <= now
        {
            self.checkpoint_schedule.pop_first();
            let Some(lease) = self.leases.get_mut(&id) else {
                continue;
            };
            lease.checkpoint_mut().next_due = NEVER;
            let left = lease.expiry.since(now);
            if left.is_zero() {
                // The lease has expired, and a remaining TTL of 0 would be read as no checkpoint.
                continue;
            }
            if left > interval {
                lease.checkpoint_mut().next_due = now + interval;
                self.checkpoint_schedule
                    .insert((lease.checkpoint().next_due, id));
            }
            // Round up, so that the next leader does not expire the lease early.
            let remaining_ttl = i64::try_from(left.as_secs_f64().ceil() as u64).unwrap_or(i64::MAX);
            // A checkpoint that followed a pending clear would come back into force after the renewal.
            if lease.checkpoint().clears_in_flight == 0 && remaining_ttl < lease.ttl_seconds {
                lease.checkpoint_mut().is_proposed = true;
                checkpoints.push((id, remaining_ttl));
            }
        }
        if !checkpoints.is_empty() {
            self.outputs
                .push_back(LeaseOutput::CheckpointTtls(checkpoints));
        }
    }

    fn collect_expired_leases(&mut self, now: Moment) {
        for _ in 0..EXPIRED_PER_CHECK_MAX {
            let Some((end, id)) = self.expiries.first().copied() else {
                break;
            };
            if end > now {
                break;
            }
            self.last_check = Some(now);
            self.expiries.pop_first();
            self.expired.push_back(id);
        }
    }

    fn propose_revokes(&mut self, now: Moment) {
        while self.in_flight.len() < REVOKES_IN_FLIGHT_MAX {
            let Some(id) = self.expired.pop_front() else {
                break;
            };
            // A revoke deletes the holder's keys, and nothing after this point checks the deadline again.
            let has_expired = self.leases[&id].expiry <= now;
            assert!(
                self.is_primary && has_expired,
                "only the leader may revoke a lease, and only after its deadline"
            );
            self.in_flight.insert(id, now);
            self.counts.expired += 1;
            self.outputs.push_back(LeaseOutput::Revoke(id));
        }
    }

    /// Extends an unexpired lease to a full TTL after `from`, and completes its keep-alives.
    fn renew(&mut self, from: Moment, id: LeaseId) {
        let Some(lease) = self.leases.get(&id) else {
            return;
        };
        let (old, ttl_seconds) = (lease.expiry, lease.ttl_seconds);
        // A renewal never shortens a lease. Its deadline may be later already, because a new leader has extended it.
        let end = old.max(from + self.ttl_with_minimum(ttl_seconds));
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.expiry = end;
        }
        self.expiries.remove(&(old, id));
        self.expiries.insert((end, id));
        self.respond_to_waiting_keep_alives(id, ttl_seconds);
    }

    fn respond_to_waiting_keep_alives(&mut self, id: LeaseId, ttl_seconds: i64) {
        let all = (id, LeaseRequestToken(0))..=(id, LeaseRequestToken(u64::MAX));
        while let Some((_, token)) = self.waiting.range(all.clone()).next().copied() {
            self.waiting.remove(&(id, token));
            self.outputs.push_back(LeaseOutput::KeptAlive {
                token,
                id,
                ttl_seconds,
            });
        }
    }

    fn ttl_with_minimum(&self, ttl_seconds: i64) -> Duration {
        seconds_to_duration(ttl_seconds.max(ttl_seconds_min(self.election_timeout)))
    }
}

/// Negative seconds become a zero duration.
fn seconds_to_duration(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}
