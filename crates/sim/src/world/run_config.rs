//! The configuration of a run, derived from its seed.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::checkpoint::CheckpointPolicy;
use kvorum_member::consensus::{
    APPLY_CREDIT_BYTES, CATCH_UP_BYTES_MAX, MESSAGE_BYTES_MAX, UNAPPLIED_BYTES_MAX,
};
use kvorum_member::reconfiguration::SETTLE_TIME;
use kvorum_mvcc::STORE_BASE_BYTES;
use kvorum_storage::wal::WalOptions;

use super::drill::FaultDrill;
use crate::disk::DiskFault;
use crate::random::SimRng;
use crate::workload::WorkloadKind;

/// How frequent and severe faults are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultIntensity {
    /// Occasional process kills, and no disk faults.
    Quiet,
    /// Every kind of fault, with time to recover.
    Rough,
    /// Back-to-back faults, small watch windows and slow disks.
    Hostile,
}

/// The settings of one run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// How frequent and severe faults are.
    pub intensity: FaultIntensity,
    /// Number of initial members.
    pub members: u32,
    /// Whether an operator changes the membership and transfers leadership.
    pub has_operator: bool,
    /// `--strict-reconfig-check`.
    pub checks_reconfig_strictly: bool,
    /// How long a peer must be connected to count as healthy when the operator asks for a change.
    pub settle_time: Duration,
    /// `--kvorum-promote-learners`.
    pub promotes_learners: bool,
    /// Whether clients are users whose permissions keep changing.
    pub has_users: bool,
    /// Entries between trims of the in-memory log.
    pub snapshot_count: u64,
    /// Entries retained for slow followers.
    pub catch_up_entries: u64,
    /// Maximum total size of the log entries retained for slow followers.
    pub catch_up_bytes_max: u64,
    /// Whether a leader retains entries for followers that do not respond.
    pub keeps_log_for_absent: bool,
    /// Proposals are refused beyond this many bytes that are not applied yet.
    pub unapplied_bytes_max: u64,
    /// The time that apply takes per byte of entries.
    pub apply_time_per_byte: Duration,
    /// The time that a snapshot transfer takes per byte.
    pub transfer_time_per_byte: Duration,
    /// Bytes of committed entries that may be in flight to apply. Small values cause backpressure.
    pub apply_credit_bytes: u64,
    /// Maximum bytes of entries per peer message. One entry is always allowed.
    pub append_bytes_max: u64,
    /// Peer messages dropped, per thousand.
    pub lost_per_mille: u64,
    /// Peer messages duplicated, per thousand.
    pub duplicated_per_mille: u64,
    /// Maximum latency of a peer message.
    pub latency_micros_max: u64,
    /// The workload of each client.
    pub workloads: Vec<WorkloadKind>,
    /// Storage quota in logical bytes, if any.
    pub quota_bytes: Option<u64>,
    /// Number of watch clients.
    pub watch_clients: u32,
    /// Range of a client's delay between a response and its next request.
    pub think_micros: (u64, u64),
    /// The time between two faults, in milliseconds.
    pub fault_gap_millis: (u64, u64),
    /// Range of the downtime before a crashed process restarts.
    pub down_millis: (u64, u64),
    /// How long a disk job takes, in microseconds.
    pub job_micros: (u64, u64),
    /// Range of value sizes.
    pub value_bytes: (u64, u64),
    /// WAL options. Files are tiny so that they rotate often.
    pub log: WalOptions,
    /// Checkpoint and segment settings.
    pub state: CheckpointConfig,
    /// Capacity of a watch stream, in messages and bytes.
    pub window: (usize, usize),
    /// Larger watch messages are fragmented if the watcher allows it.
    pub message_bytes_max: usize,
    /// Size of a snapshot chunk.
    pub chunk_bytes: u64,
    /// Range of the delay between snapshot chunks.
    pub chunk_gap_micros: (u64, u64),
    /// Records processed per compaction step.
    pub compact_step: usize,
    /// Keys visited per apply step. Larger reads are left pending in their responses.
    pub apply_slice_cost: usize,
    /// Maximum pause between compaction steps.
    pub compact_pause_micros: u64,
    /// Whether to check the state machines' invariants. This is slow, so only some seeds do.
    pub checks_invariants: bool,
    /// Virtual time during which clients run and faults are injected.
    pub length: Duration,
    /// A scripted fault sequence, in addition to the random faults.
    pub drill: Option<FaultDrill>,
    /// The time between two damaged checkpoints, in milliseconds, if there are any.
    pub damage_gap_millis: Option<(u64, u64)>,
    /// Whether the quorum is lost for good during the run.
    pub loses_quorum: bool,
    /// False in a [`SingleFaultTrial`], which specifies its own fault.
    pub has_random_faults: bool,
    /// Sequence numbers of faults to skip.
    pub skipped_faults: BTreeSet<u64>,
}

/// Overrides of a seed's configuration, from the command line or the shrinker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunOptions {
    /// Virtual time during which clients run and faults are injected.
    pub length: Duration,
    /// Overrides the fault intensity.
    pub intensity: Option<FaultIntensity>,
    /// Overrides the number of initial members.
    pub members: Option<u32>,
    /// Disables the simulated operator's membership changes and leadership transfers.
    pub no_operator: bool,
    /// Disables the scripted fault sequence.
    pub no_drill: bool,
    /// Overrides the scripted fault sequence.
    pub drill: Option<FaultDrill>,
    /// Number of clients to remove. At least one remains.
    pub removed_clients: u32,
    /// Number of watch clients to remove.
    pub removed_watch_clients: u32,
    /// Sequence numbers of faults to skip.
    pub skipped_faults: BTreeSet<u64>,
}

/// Checkpoint and segment settings.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointConfig {
    /// When checkpoints are made.
    pub policy: CheckpointPolicy,
    /// Segment size. Tiny, so that many segments are written and merged.
    pub segment_bytes: u64,
}

/// One fault in a short, repeatable history. Tests use it to try every injection point.
#[derive(Clone, Copy, Debug, Default)]
pub struct SingleFaultTrial {
    /// Seeds the clients' requests.
    pub seed: u64,
    /// Decides which unsynced bytes survive a power loss.
    pub crash_seed: u64,
    /// The zero-based disk call to fail, and how.
    pub call: Option<(u64, DiskFault)>,
    /// The zero-based disk job that hangs past the client timeout.
    pub hanging_job: Option<u64>,
}

impl RunConfig {
    /// Generates a random configuration and applies `options`.
    #[must_use]
    pub fn generate(random: &mut SimRng, options: &RunOptions) -> Self {
        if options.drill == Some(FaultDrill::Replicas) && !options.no_drill {
            return Self::for_replicas_drill(random, options);
        }
        if options.drill == Some(FaultDrill::Stalls) && !options.no_drill {
            return Self::for_stalls_drill(random, options);
        }
        if options.drill == Some(FaultDrill::Absences) && !options.no_drill {
            return Self::for_absences_drill(random, options);
        }
        if options
            .drill
            .is_some_and(|drill| FaultDrill::SHORT.contains(&drill))
        {
            return Self::for_short_drill(random, options);
        }
        let config = Self::with_random_faults(random, options);
        let is_drawn = config.intensity == FaultIntensity::Quiet
            && config.members >= 3
            && random.derive_rng("liveness").chance(1, 5);
        let is_liveness = options.drill.map_or(is_drawn, FaultDrill::has_deadlines);
        if !is_liveness || options.no_drill {
            return config;
        }
        // Nothing but the drill's own faults may delay or refuse a request.
        let quiet = RunOptions {
            intensity: Some(FaultIntensity::Quiet),
            ..options.clone()
        };
        let mut config = Self {
            drill: options.drill.or(Some(FaultDrill::Liveness)),
            members: config.members.max(3),
            has_operator: false,
            has_users: false,
            quota_bytes: None,
            snapshot_count: 5,
            catch_up_entries: 5,
            catch_up_bytes_max: *random
                .derive_rng("catch up")
                .pick(&[1_000, CATCH_UP_BYTES_MAX]),
            keeps_log_for_absent: random.chance(1, 2),
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            transfer_time_per_byte: Duration::from_micros(1),
            think_micros: (50_000, 400_000),
            ..Self::with_random_faults(random, &quiet)
        };
        if options.drill == Some(FaultDrill::Pairs) {
            config.members = options
                .members
                .unwrap_or(*random.pick(&[1, 2, 3, 3, 3, 4, 5]));
            (config.checks_reconfig_strictly, config.promotes_learners) = (false, false);
            // A few writes then fill the backlog of a hung data disk.
            config.state.segment_bytes = 200;
        }
        config
    }

    /// The bytes that a follower may leave unacknowledged, and by which apply may be ahead of the WAL.
    pub(super) fn in_flight_bytes_max(&self) -> u64 {
        (self.catch_up_bytes_max / 8).max(4096)
    }

    fn for_stalls_drill(random: &mut SimRng, options: &RunOptions) -> Self {
        let options = RunOptions {
            length: options.length.min(Duration::from_secs(20)),
            // On a fast network and fast disks, a member gets far ahead within one stall.
            intensity: options.intensity.or(Some(FaultIntensity::Quiet)),
            members: options.members.or(Some(*random.pick(&[2, 3, 3, 3, 4, 5]))),
            ..options.clone()
        };
        Self {
            drill: options.drill,
            think_micros: (1_000, 50_000),
            down_millis: (1, 300),
            ..Self::with_random_faults(random, &options)
        }
    }

    fn for_replicas_drill(random: &mut SimRng, options: &RunOptions) -> Self {
        let options = RunOptions {
            length: options.length.min(Duration::from_secs(20)),
            members: options.members.or(Some(*random.pick(&[1, 1, 1, 2, 3]))),
            ..options.clone()
        };
        Self {
            drill: options.drill,
            // The operator starts the members that the drill adds.
            has_operator: true,
            think_micros: (1_000, 100_000),
            fault_gap_millis: (1_000, 6_000),
            down_millis: (1, 300),
            damage_gap_millis: None,
            loses_quorum: false,
            ..Self::with_random_faults(random, &options)
        }
    }

    /// Nothing but the drill's own faults may delay or refuse a membership change.
    fn for_absences_drill(random: &mut SimRng, options: &RunOptions) -> Self {
        let options = RunOptions {
            // The drill takes as long as it needs.
            length: Duration::ZERO,
            intensity: Some(FaultIntensity::Quiet),
            members: Some(
                options
                    .members
                    .unwrap_or(*random.pick(&[3, 4, 5]))
                    .clamp(3, 5),
            ),
            ..options.clone()
        };
        Self {
            drill: options.drill,
            has_operator: false,
            // Otherwise three voters would take no fourth while one is down.
            checks_reconfig_strictly: false,
            promotes_learners: false,
            has_users: false,
            quota_bytes: None,
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            ..Self::with_random_faults(random, &options)
        }
    }

    fn for_short_drill(random: &mut SimRng, options: &RunOptions) -> Self {
        let loses_quorum = options.drill == Some(FaultDrill::Recoveries);
        let has_joins = options.drill == Some(FaultDrill::Joins);
        let sizes: &[u32] = if loses_quorum {
            &[2, 3, 4, 5, 5]
        } else {
            &[2, 3, 3, 3, 5]
        };
        let options = RunOptions {
            length: options
                .length
                .min(Duration::from_secs(if loses_quorum { 8 } else { 6 })),
            intensity: options.intensity.or(Some(FaultIntensity::Rough)),
            members: options.members.or(Some(*random.pick(sizes))),
            ..options.clone()
        };
        let mut config = Self::with_random_faults(random, &options);
        config.state.policy.entries_min = *random.pick(&[3, 30]);
        Self {
            has_operator: (config.has_operator || loses_quorum)
                && !options.no_operator
                && !has_joins,
            promotes_learners: config.promotes_learners && !has_joins,
            think_micros: (1_000, 150_000),
            fault_gap_millis: (500, 3_000),
            down_millis: (1, 300),
            damage_gap_millis: Some(if loses_quorum || has_joins {
                (1_000, 6_000)
            } else {
                (100, 700)
            }),
            loses_quorum,
            ..config
        }
    }

    fn with_random_faults(random: &mut SimRng, options: &RunOptions) -> Self {
        let intensity = *random.pick(&[
            FaultIntensity::Quiet,
            FaultIntensity::Rough,
            FaultIntensity::Hostile,
        ]);
        let intensity = options.intensity.unwrap_or(intensity);
        let members = *random.pick(&[1, 1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 7]);
        let members = options.members.unwrap_or(members);
        let (lost_per_mille, twice_per_mille, travel_micros_max) = match intensity {
            FaultIntensity::Quiet => (0, 0, 2_000),
            FaultIntensity::Rough => (2, 10, 50_000),
            FaultIntensity::Hostile => (20, 30, 400_000),
        };
        let log = WalOptions {
            file_bytes: *random.pick(&[4 << 10, 8 << 10, 32 << 10]),
            zero_fill_bytes: *random.pick(&[0, 1 << 10, 4 << 10]),
            max_wals: *random.pick(&[0, 1, 5]),
        };
        let value_bytes = *random.pick(&[(8, 24), (8, 200), (100, 1500)]);
        let mut files = random.derive_rng("state");
        let state = CheckpointConfig {
            policy: CheckpointPolicy {
                entries_min: *files.pick(&[3, 30, 300]),
                log_bytes_max: *files.pick(&[1 << 10, 64 << 10]),
                interval: Duration::from_millis(files.between(0, 2_000)),
                replay_bytes_max: 256 << 10,
            },
            segment_bytes: *files.pick(&[200, 2 << 10, 20 << 10]),
        };
        let (mut fault_gap_millis, down_millis, job_micros, window) = match intensity {
            FaultIntensity::Quiet => ((8_000, 30_000), (50, 500), (50, 400), (64, 1 << 20)),
            FaultIntensity::Rough => ((500, 8_000), (10, 3_000), (50, 5_000), (8, 4 << 10)),
            FaultIntensity::Hostile => ((20, 2_000), (1, 1_000), (50, 40_000), (2, 700)),
        };
        let mut paces = random.derive_rng("paces");
        let (compact_step, compact_pause_micros) =
            *paces.pick(&[(1_000, 0), (1_000, 0), (20, 5_000), (3, 20_000)]);
        if members > 1 && intensity == FaultIntensity::Hostile {
            // Leave time between faults for an election, which takes a second or two.
            fault_gap_millis = (200, 4_000);
        }
        let drawn = *random
            .derive_rng("drill")
            .pick(&FaultDrill::WITH_RANDOM_FAULTS);
        let is_drilled = members > 1 && intensity != FaultIntensity::Quiet && !options.no_drill;
        let drill = is_drilled.then_some(options.drill.unwrap_or(drawn));
        let (snapshot_counts, catch_ups): (&[u64], &[u64]) = match drill {
            Some(FaultDrill::Snapshots) => (&[5, 5, 40], &[1, 1, 10]),
            _ => (&[5, 40, 400, 10_000], &[1, 10, 100]),
        };
        let append_bytes_max = match drill {
            // One entry per message, so that old entries replicate without the new term's first entry.
            Some(FaultDrill::Comebacks) => 0,
            _ => {
                *random
                    .derive_rng("appends")
                    .pick(&[0, 500, MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX])
            }
        };
        let is_membership = matches!(drill, Some(FaultDrill::Membership | FaultDrill::Snapshots));
        let clients = (random.between(2, 6) as u32).saturating_sub(options.removed_clients);
        let workloads = pick_workloads(&mut random.derive_rng("workloads"), clients.max(1));
        let mut losses = random.derive_rng("losses");
        let mut quota = random.derive_rng("quota");
        let quota_bytes = quota
            .chance(1, 6)
            .then(|| STORE_BASE_BYTES + quota.between(10_000, 60_000));
        let mut changes = random.derive_rng("changes");
        let has_operator =
            members > 1 && (random.chance(2, 3) || is_membership) && !options.no_operator;
        Self {
            intensity,
            members,
            has_operator,
            checks_reconfig_strictly: true,
            // Under constant faults, the server's time would allow few changes.
            settle_time: *changes.pick(&[
                Duration::ZERO,
                Duration::ZERO,
                SETTLE_TIME / 10,
                SETTLE_TIME,
            ]),
            promotes_learners: has_operator && changes.chance(1, 5),
            has_users: random.derive_rng("users").chance(1, 6),
            snapshot_count: *random.pick(snapshot_counts),
            catch_up_entries: *random.pick(catch_ups),
            catch_up_bytes_max: *random.derive_rng("catch up").pick(&[
                0,
                2_000,
                CATCH_UP_BYTES_MAX,
                CATCH_UP_BYTES_MAX,
            ]),
            apply_credit_bytes: *files.pick(&[500, 4_000, APPLY_CREDIT_BYTES]),
            append_bytes_max,
            lost_per_mille,
            duplicated_per_mille: twice_per_mille,
            latency_micros_max: travel_micros_max,
            workloads,
            quota_bytes,
            watch_clients: (random.between(1, 4) as u32)
                .saturating_sub(options.removed_watch_clients),
            think_micros: *random.pick(&[(1_000, 50_000), (1_000, 150_000), (50_000, 400_000)]),
            fault_gap_millis,
            down_millis,
            job_micros,
            value_bytes,
            log,
            state,
            window,
            message_bytes_max: *paces.pick(&[500, 3_000, 1 << 20]),
            chunk_bytes: *paces.pick(&[4 << 10, 16 << 10, 64 << 10]),
            chunk_gap_micros: *paces.pick(&[(0, 500), (0, 5_000), (500, 50_000)]),
            keeps_log_for_absent: paces.chance(1, 8),
            unapplied_bytes_max: if paces.chance(1, 10) {
                2_000
            } else {
                UNAPPLIED_BYTES_MAX
            },
            apply_time_per_byte: Duration::from_nanos(*paces.pick(&[0, 10, 1_000])),
            transfer_time_per_byte: Duration::from_nanos(*paces.pick(&[1, 10, 100])),
            compact_step,
            apply_slice_cost: *random.derive_rng("slices").pick(&[1, 3, 4096, 4096]),
            compact_pause_micros,
            checks_invariants: random.chance(1, 8),
            length: options.length,
            drill,
            damage_gap_millis: (is_drilled && losses.chance(1, 4)).then_some((2_000, 15_000)),
            loses_quorum: is_drilled && losses.chance(1, 12),
            has_random_faults: true,
            skipped_faults: options.skipped_faults.clone(),
        }
    }

    /// The fixed configuration of a [`SingleFaultTrial`]: several tiny files, a restart and a replay.
    #[must_use]
    pub fn for_trial() -> Self {
        Self {
            intensity: FaultIntensity::Quiet,
            members: 1,
            has_operator: false,
            checks_reconfig_strictly: true,
            settle_time: SETTLE_TIME,
            promotes_learners: false,
            has_users: false,
            snapshot_count: 10_000,
            catch_up_entries: 5_000,
            catch_up_bytes_max: CATCH_UP_BYTES_MAX,
            apply_credit_bytes: APPLY_CREDIT_BYTES,
            append_bytes_max: MESSAGE_BYTES_MAX,
            lost_per_mille: 0,
            duplicated_per_mille: 0,
            latency_micros_max: 1_000,
            workloads: vec![
                WorkloadKind::Registers,
                WorkloadKind::Leases,
                WorkloadKind::Locks,
            ],
            quota_bytes: None,
            watch_clients: 1,
            think_micros: (500, 20_000),
            fault_gap_millis: (700, 700),
            down_millis: (10, 50),
            job_micros: (50, 2_000),
            value_bytes: (100, 400),
            log: WalOptions {
                file_bytes: 4 << 10,
                zero_fill_bytes: 1 << 10,
                max_wals: 0,
            },
            state: CheckpointConfig {
                policy: CheckpointPolicy {
                    entries_min: 25,
                    log_bytes_max: u64::MAX,
                    interval: Duration::ZERO,
                    ..CheckpointPolicy::default()
                },
                segment_bytes: 2 << 10,
            },
            window: (8, 4 << 10),
            message_bytes_max: 500,
            chunk_bytes: 4 << 10,
            chunk_gap_micros: (0, 500),
            keeps_log_for_absent: true,
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            apply_time_per_byte: Duration::ZERO,
            transfer_time_per_byte: Duration::ZERO,
            compact_step: 3,
            apply_slice_cost: 4096,
            compact_pause_micros: 20_000,
            checks_invariants: false,
            length: Duration::from_millis(1_200),
            drill: None,
            damage_gap_millis: None,
            loses_quorum: false,
            has_random_faults: false,
            skipped_faults: BTreeSet::new(),
        }
    }
}

/// Picks each client's workload. About half of the clients share one, so that they conflict.
fn pick_workloads(random: &mut SimRng, clients: u32) -> Vec<WorkloadKind> {
    let theme = *random.pick(&WorkloadKind::ALL);
    let kind = |_| match random.chance(1, 2) {
        true => theme,
        false => *random.pick(&WorkloadKind::ALL),
    };
    (0..clients).map(kind).collect()
}
