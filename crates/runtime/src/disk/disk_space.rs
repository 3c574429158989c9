//! Monitors free disk space: feeds measurements to [`DiskSpaceTracker`], executes its decisions, and logs advice for
//! the operator.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_member::condition::Supply;
use kvorum_member::consensus::{Resource, Shortage};
use kvorum_member::core;
use kvorum_member::disk_space::{
    DiskSpaceTracker, FreeBytesAndInodes, HiddenQuota, POLL_INTERVAL_MIN, ReserveAction,
    SpaceRequirements, WriteLoad,
};
use kvorum_storage::reserve::DiskReserve;
use kvorum_storage::vfs::{OsVfs, Vfs as _};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::data_directory::DataDirectory;
use crate::memory::{MemoryPlan, system};
use crate::{MemberHandle, MonotonicClock};

/// Retry delay after failing to read the free disk space.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// How often the low disk space warning is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Tracks free space on a member's disks.
#[derive(Debug)]
pub struct DiskSpaceMonitor {
    vfs: OsVfs,
    reserve: DiskReserve<OsVfs>,
    state_path: PathBuf,
    /// The WAL may be on a separate disk, which has no reserved space.
    wal_path: PathBuf,
    space: DiskSpaceTracker,
    quota: HiddenQuota,
    /// Whether the disk has refused space since the last probe for a quota.
    was_refused: bool,
    clock: MonotonicClock,
    previous_free_bytes: u64,
    /// What a delete of all keys would write.
    tombstone_bytes: u64,
    /// Most writes need no new file, so a member without inodes serves for as long as its files can wait, as in etcd.
    needs_inodes: bool,
    load: WriteLoad,
    is_load_light: bool,
    memory: MemoryPlan,
}

#[derive(Clone, Debug)]
struct FreeSpaceSample {
    /// The WAL or state directory, whichever has less free disk space.
    path: PathBuf,
    free: FreeBytesAndInodes,
    /// What `statfs` shows as free on the disk of the state.
    visible: FreeBytesAndInodes,
    needs: SpaceRequirements,
    is_cleaning_due: bool,
    is_filling: bool,
    is_nearly_filling: bool,
}

impl DiskSpaceMonitor {
    /// Creates the monitor before startup. If the disk is full, releases the reserved disk space so that the
    /// member can start.
    ///
    /// # Errors
    ///
    /// If free space cannot be read, or the reserve cannot be released.
    pub fn open(directory: &DataDirectory, memory: MemoryPlan) -> io::Result<Self> {
        let vfs = &directory.files().vfs;
        let state = directory.files().member.join("state");
        let reserve = DiskReserve::new(vfs.clone(), &state);
        let is_held = reserve.is_allocated()?;
        let mut monitor = Self {
            vfs: vfs.clone(),
            reserve,
            state_path: state.clone(),
            wal_path: directory.files().wal.clone(),
            space: DiskSpaceTracker::new(is_held),
            quota: HiddenQuota::default(),
            was_refused: false,
            clock: MonotonicClock::start(),
            previous_free_bytes: 0,
            tombstone_bytes: 0,
            // The start may need the inode of the reserve.
            needs_inodes: is_held && vfs.inode_counts(&state)?.free == 0,
            load: WriteLoad::default(),
            is_load_light: true,
            memory,
        };
        if is_held {
            let sample = monitor.measure_free_space(0)?;
            if !sample.free.is_at_least(sample.needs.free) {
                monitor.measure_and_adjust_reserve(0)?;
            }
        }
        Ok(monitor)
    }

    fn measure_free_space(&self, stored_bytes: u64) -> io::Result<FreeSpaceSample> {
        let disk = |path: &Path| -> io::Result<(FreeBytesAndInodes, FreeBytesAndInodes)> {
            let (space, inodes) = (self.vfs.disk_space(path)?, self.vfs.inode_counts(path)?);
            let both = |bytes, files| FreeBytesAndInodes { bytes, files };
            let free = both(space.free_bytes, inodes.free);
            let total = both(space.total_bytes, inodes.total);
            Ok((free, total))
        };
        let mut state = disk(&self.state_path)?;
        // The WAL directory does not exist before the first start.
        let log = disk(&self.wal_path).unwrap_or(state);
        let visible = state.0;
        if let Some(limit_bytes) = self.quota.limit_bytes() {
            state.0.bytes = (state.0.bytes).min(limit_bytes.saturating_sub(self.used_bytes()));
            state.1.bytes = state.1.bytes.min(limit_bytes);
        }
        let total = state.1.fieldwise_min(log.1);
        let mut needs = SpaceRequirements::new(total, stored_bytes);
        needs.is_load_light = self.is_load_light;
        if !self.needs_inodes {
            needs.free.files = 0;
        }
        if self.memory.is_on_tmpfs {
            // On a tmpfs, the reserve takes memory.
            needs.reserve_bytes = needs.reserve_bytes.min(self.memory.percent(3));
        }
        // The space for deleting all keys does not count as free, so that a full member can still be emptied.
        let kept_bytes = needs.kept_for_tombstones(self.tombstone_bytes);
        state.0.bytes = state.0.bytes.saturating_sub(kept_bytes);
        let is_log = log.0.bytes < state.0.bytes || log.0.files < state.0.files;
        Ok(FreeSpaceSample {
            path: match is_log {
                true => self.wal_path.clone(),
                false => self.state_path.clone(),
            },
            free: state.0.fieldwise_min(log.0),
            visible,
            needs,
            is_cleaning_due: false,
            is_filling: needs.is_filling(state.0.bytes, state.1.bytes, stored_bytes),
            is_nearly_filling: needs.is_nearly_filling(state.0.bytes, state.1.bytes, stored_bytes),
        })
    }

    /// What the member's files take. A WAL elsewhere is taken to be under the same quota, as it is under a user's.
    fn used_bytes(&self) -> u64 {
        let member = self.state_path.parent().unwrap_or(&self.state_path);
        let wal = Some(&self.wal_path).filter(|it| !it.starts_with(member));
        system::file_bytes(member) + wal.map_or(0, |it| system::file_bytes(it))
    }

    /// Returns whether it has probed, which releases the reserve.
    fn probe_for_quota_if_due(&mut self, sample: &FreeSpaceSample) -> io::Result<bool> {
        // On a tmpfs, a probe would take memory.
        let was_refused = std::mem::take(&mut self.was_refused) && !self.memory.is_on_tmpfs;
        let is_low = self.space.is_low() || !sample.free.is_at_least(sample.needs.free);
        let (now, disk) = (self.clock.now(), (sample.visible, sample.needs));
        let Some(asked) = self.quota.take_probe(now, disk, was_refused, is_low) else {
            return Ok(false);
        };
        self.space.on_reserve_result(None);
        let (granted, before) = (self.reserve.probe(asked)?, self.quota.limit_bytes());
        self.quota.on_probed(asked, granted, self.used_bytes());
        if let (None, Some(limit_bytes)) = (before, self.quota.limit_bytes()) {
            info!(path = %self.state_path.display(), limit_bytes, "the disk grants less than it reports as free, probably because of a quota");
        }
        Ok(true)
    }

    fn measure_and_adjust_reserve(&mut self, stored_bytes: u64) -> io::Result<FreeSpaceSample> {
        let mut sample = self.measure_free_space(stored_bytes)?;
        if self.probe_for_quota_if_due(&sample)? {
            sample = self.measure_free_space(stored_bytes)?;
        }
        match self.space.on_free_space_measured(sample.free, sample.needs) {
            Some(ReserveAction::Release) => {
                self.reserve.release()?;
                // The release has changed the free space.
                sample = self.measure_free_space(stored_bytes)?;
            }
            Some(ReserveAction::Reserve(bytes)) => {
                let is_taken = self.reserve.try_allocate(bytes)?;
                self.space.on_reserve_result(is_taken.then_some(bytes));
                self.was_refused = !is_taken;
            }
            None => {}
        }
        sample.is_cleaning_due = self.space.is_cleanup_due(sample.free, sample.needs);
        Ok(sample)
    }

    fn note_writes(&mut self, member: &MemberHandle) {
        let written_bytes = member.metrics().wal_write_bytes.value() as u64;
        let (run_bytes, _) = self.memory.run_limits();
        self.is_load_light = self
            .load
            .is_light(self.clock.now(), written_bytes, run_bytes);
        // A member that has no room for a snapshot can do nothing without its files.
        let has_left_log = member.condition().space == Supply::LeftLog;
        let is_urgent = has_left_log || !self.is_load_light || member.needs_file_soon();
        self.needs_inodes = is_urgent && self.vfs.take_failed_creation() || self.space.is_low();
    }

    fn next_poll_delay(&mut self, sample: &FreeSpaceSample) -> Duration {
        let free_bytes = sample.free.bytes;
        let before = std::mem::replace(&mut self.previous_free_bytes, free_bytes);
        match self.space.is_short() || self.was_refused || sample.free.files == 0 {
            true => POLL_INTERVAL_MIN,
            false => sample.needs.poll_interval(free_bytes, free_bytes < before),
        }
    }
}

/// Polls free space until the member stops. Uses a dedicated thread, because connections can saturate the
/// runtime's workers and a disk can fill up within a second.
pub fn spawn_monitor_thread(member: MemberHandle, monitor: DiskSpaceMonitor) {
    let runtime = Handle::current();
    let poll = move || {
        let _runtime = runtime.enter();
        poll_free_space_until_stopped(&member, monitor);
    };
    if let Err(error) = kvorum_threads::spawn("disk-space", poll) {
        warn!(%error, "cannot start the thread that monitors free disk space");
    }
}

fn poll_free_space_until_stopped(member: &MemberHandle, mut monitor: DiskSpaceMonitor) {
    let mut cleanup: Option<JoinHandle<()>> = None;
    let mut reporter = LowSpaceReporter::default();
    let (refusals, mut refusals_seen) = (&member.metrics().disk_refusals, 0);
    while !member.is_stopping() {
        if member.notice_blocked_write() {
            // The blocked thread may be the worker that polls the sockets. Another takes that over only when it wakes.
            tokio::spawn(async {});
        }
        let stored_bytes = member.with_read_view(|view| view.keys.sizes().total_bytes);
        monitor.tombstone_bytes = member.with_read_view(|view| view.keys.tombstone_bytes_max());
        monitor.was_refused |= refusals.value() > refusals_seen;
        monitor.note_writes(member);
        let sample = monitor.measure_and_adjust_reserve(stored_bytes);
        // A write that was refused during a probe must not cause the next one.
        refusals_seen = refusals.value();
        let pause = match sample {
            Ok(sample) => {
                publish_space(member, &monitor, &sample, &mut reporter);
                reporter.log_space_status(&monitor, &sample);
                monitor.next_poll_delay(&sample)
            }
            Err(error) => {
                let path = monitor.state_path.display();
                warn!(%path, %error, "cannot read free disk space");
                RETRY_DELAY
            }
        };
        // On a tmpfs, replaced segments take memory, so a shortage of memory is a reason to delete them too.
        let are_files_short = monitor.memory.is_on_tmpfs && member.memory().pressure().is_tight();
        if (reporter.is_tight || are_files_short) && cleanup.iter().all(JoinHandle::is_finished) {
            cleanup = Some(tokio::spawn(release_retired_segments(member.clone())));
        }
        kvorum_threads::sleep(pause);
    }
}

/// A segment is deleted once no checkpoint lists it. Normally writes bring that about, but a full member accepts none.
async fn release_retired_segments(member: MemberHandle) {
    let retired = member.query_core(|core| core.applied_state().segment_counts().retired);
    if retired.await.unwrap_or(0) > 0 {
        member.send_core_input(core::CoreInput::Checkpoint);
    }
    // The next cleanup waits for this task, which limits the entries that cleanups add to the log.
    tokio::time::sleep(CLEANUP_INTERVAL).await;
}

fn publish_space(
    member: &MemberHandle,
    DiskSpaceMonitor { space, memory, .. }: &DiskSpaceMonitor,
    sample: &FreeSpaceSample,
    reporter: &mut LowSpaceReporter,
) {
    let metrics = member.metrics();
    metrics.disk_free.set(sample.free.bytes as f64);
    metrics.disk_full.set(f64::from(space.is_low()));
    metrics.disk_reserve.set(space.reserve_bytes() as f64);
    member.set_disk_filling(sample.is_filling);
    let missing_bytes = (sample.needs.recovery_threshold().bytes).saturating_sub(sample.free.bytes);
    member.set_disk_space_low(space.is_low(), missing_bytes);
    let shortage = space.is_low().then(|| {
        let runs = member.with_read_view(|view| view.keys.unwritten_run_count());
        let (run_bytes, _) = memory.run_limits();
        sample.needs.shortage(sample.free, runs as u64 * run_bytes)
    });
    if std::mem::replace(&mut reporter.shortage, shortage) != shortage {
        member.send_core_input(core::CoreInput::Shortage(Resource::Disk, shortage));
    }
    let is_tight = space.is_tight() || sample.is_nearly_filling;
    let has_changed = is_tight != reporter.is_tight || space.is_low() != reporter.is_low;
    if has_changed || sample.is_cleaning_due {
        let merge_bytes = is_tight.then(|| sample.needs.merge_bytes());
        member.send_core_input(core::CoreInput::LowDiskSpace(merge_bytes));
    }
    reporter.is_tight = is_tight;
}

/// Remembers the last reported disk space status, to rate-limit warnings.
#[derive(Debug, Default)]
struct LowSpaceReporter {
    is_tight: bool,
    is_short: bool,
    is_low: bool,
    shortage: Option<Shortage>,
    last_warning_at: Option<Instant>,
}

impl LowSpaceReporter {
    fn log_space_status(&mut self, monitor: &DiskSpaceMonitor, sample: &FreeSpaceSample) {
        let was_low = std::mem::replace(&mut self.is_low, monitor.space.is_low());
        let was_short = std::mem::replace(&mut self.is_short, monitor.space.is_short());
        if !self.is_short {
            if was_short {
                let free_mb = sample.free.bytes / 1_000_000;
                info!(path = %sample.path.display(), free_mb, "the disk has enough free space again");
            }
            return;
        }
        let is_recent = |last: Instant| last.elapsed() < WARNING_INTERVAL;
        if was_short && was_low == self.is_low && self.last_warning_at.is_some_and(is_recent) {
            return;
        }
        self.last_warning_at = Some(Instant::now());
        let path = sample.path.display();
        let (free, ample) = (sample.free, sample.needs.recovery_threshold());
        if free.bytes < ample.bytes {
            let when = if self.is_low { "now" } else { "soon" };
            let free_mb = free.bytes / 1_000_000;
            let missing_mb = (ample.bytes - free.bytes).div_ceil(1_000_000);
            warn!(
                %path, free_mb, missing_mb,
                "the disk is almost full: {free_mb} MB are free at {path}, {missing_mb} MB more are needed. This member \
                 {when} steps aside, or stops writes if the quorum needs it. Remove other files, enlarge the disk, or delete keys and compact"
            );
        }
        if free.files < ample.files {
            let (free_inodes, missing_inodes) = (free.files, ample.files - free.files);
            warn!(
                %path, free_inodes, missing_inodes,
                "the disk is almost out of inodes: {free_inodes} are free at {path}, {missing_inodes} more are needed. \
                 This member steps aside, or stops writes if the quorum needs it. Remove unneeded files from this disk"
            );
        }
    }
}
