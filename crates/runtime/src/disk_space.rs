//! Monitors free disk space: feeds measurements to [`DiskSpace`], executes its decisions, and logs advice for
//! the operator.

mod cleaning;
mod recovery;

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_member::core;
use kvorum_member::disk_space::{DiskSpace, Free, LOOK_PAUSE_MIN, Needs, Step};
use kvorum_storage::reserve::Reserve;
use kvorum_storage::vfs::{OsVfs, Vfs as _};
use tokio::runtime::Handle;
use tracing::{info, warn};

use super::Member;
use cleaning::Cleaner;
use recovery::Recoverer;

/// Delay after a failed measurement.
const UNKNOWN_PAUSE: Duration = Duration::from_secs(5);
/// How often the low disk space warning is repeated.
const REMINDER_PAUSE: Duration = Duration::from_secs(60);

/// Tracks free space on a member's disks.
#[derive(Debug)]
pub struct DiskWatch {
    reserve: Reserve<OsVfs>,
    state: PathBuf,
    /// The WAL may be on a separate disk, which has no reserve.
    log: PathBuf,
    space: DiskSpace,
    /// Whether the previous run released its reserve because space was low.
    was_short: bool,
    free_bytes_before: u64,
}

#[derive(Clone, Debug)]
struct Found {
    /// The disk with less free space.
    path: PathBuf,
    free: Free,
    needs: Needs,
    is_cleaning_due: bool,
}

impl DiskWatch {
    /// Creates the monitor before startup. If the disk is full, releases the reserve so that the member can
    /// start.
    ///
    /// # Errors
    ///
    /// If free space cannot be read, or the reserve cannot be released.
    pub fn open(state: &Path, log: &Path) -> io::Result<Self> {
        let reserve = Reserve::new(OsVfs::default(), state);
        let is_held = reserve.is_held()?;
        let mut monitor = Self {
            reserve,
            state: state.to_owned(),
            log: log.to_owned(),
            space: DiskSpace::new(is_held),
            was_short: !is_held && state.exists(),
            free_bytes_before: 0,
        };
        if is_held {
            let sample = monitor.measure(0)?;
            if !sample.free.covers(sample.needs.free) {
                monitor.look(0)?;
                monitor.was_short = true;
            }
        }
        Ok(monitor)
    }

    fn measure(&self, stored_bytes: u64) -> io::Result<Found> {
        let disk = |path: &Path| -> io::Result<(Free, Free)> {
            let (space, inodes) = (
                OsVfs::default().space(path)?,
                OsVfs::default().inodes(path)?,
            );
            let free = Free {
                bytes: space.free_bytes,
                files: inodes.free,
            };
            let total = Free {
                bytes: space.total_bytes,
                files: inodes.total,
            };
            Ok((free, total))
        };
        let state = disk(&self.state)?;
        // The WAL directory does not exist before the first start.
        let log = disk(&self.log).unwrap_or(state);
        let total = state.1.least(log.1);
        let needs = Needs::new(total, stored_bytes);
        let is_log = log.0.bytes < state.0.bytes || log.0.files < state.0.files;
        Ok(Found {
            path: if is_log { &self.log } else { &self.state }.clone(),
            free: state.0.least(log.0),
            needs,
            is_cleaning_due: false,
        })
    }

    fn look(&mut self, stored_bytes: u64) -> io::Result<Found> {
        let mut sample = self.measure(stored_bytes)?;
        match self.space.look(sample.free, sample.needs) {
            Some(Step::Release) => {
                self.reserve.release()?;
                sample = self.measure(stored_bytes)?;
            }
            Some(Step::Reserve(bytes)) => {
                let taken = self.reserve.take(bytes)?;
                self.space.took(taken);
            }
            None => {}
        }
        sample.is_cleaning_due = self.space.is_cleaning_due(sample.free, sample.needs);
        Ok(sample)
    }

    fn pause(&mut self, sample: &Found) -> Duration {
        let free_bytes = sample.free.bytes;
        let before = std::mem::replace(&mut self.free_bytes_before, free_bytes);
        match self.space.is_short() {
            true => LOOK_PAUSE_MIN,
            false => sample.needs.pause(free_bytes, free_bytes < before),
        }
    }
}

/// Polls free space until the member stops. Uses a dedicated thread, because connections can saturate the
/// runtime's workers and a disk can fill up within a second.
pub async fn watch(member: Member, monitor: DiskWatch) {
    let runtime = Handle::current();
    let poll = move || {
        let _runtime = runtime.enter();
        look_until_the_end(&member, monitor);
    };
    let thread = thread::Builder::new().name("disk-space".to_owned());
    if let Err(error) = thread.spawn(poll) {
        warn!(%error, "cannot start the thread that monitors free disk space");
    }
}

fn look_until_the_end(member: &Member, mut monitor: DiskWatch) {
    let mut recovery = Recoverer::new(monitor.was_short);
    let mut cleaner = Cleaner::default();
    let mut reporter = Reports::default();
    while !member.is_stopping() {
        let stored_bytes = member.look(|view| view.keys.sizes().total_bytes);
        let pause = match monitor.look(stored_bytes) {
            Ok(sample) => {
                tell_machines(member, &monitor.space, &sample, &mut reporter);
                reporter.log(&monitor, &sample);
                monitor.pause(&sample)
            }
            Err(error) => {
                let path = monitor.state.display();
                warn!(%path, %error, "cannot read free disk space");
                UNKNOWN_PAUSE
            }
        };
        if monitor.space.is_tight() {
            cleaner.clean(member);
        }
        recovery.look(member, monitor.space.is_short());
        thread::sleep(pause);
    }
}

fn tell_machines(member: &Member, space: &DiskSpace, sample: &Found, reporter: &mut Reports) {
    let metrics = member.metrics();
    metrics.disk_free.set(sample.free.bytes as f64);
    metrics.disk_reserve.set(space.reserve_bytes() as f64);
    member.set_disk_short(space.is_short());
    let is_tight = space.is_tight();
    let has_changed = is_tight != reporter.is_tight || space.is_short() != reporter.is_short;
    if has_changed || sample.is_cleaning_due {
        member.tell_machines(core::Input::DiskShort(is_tight));
    }
    reporter.is_tight = is_tight;
}

/// Remembers the last reported status, to rate-limit warnings.
#[derive(Debug, Default)]
struct Reports {
    is_tight: bool,
    is_short: bool,
    last: Option<Instant>,
}

impl Reports {
    fn log(&mut self, monitor: &DiskWatch, sample: &Found) {
        let was_low = std::mem::replace(&mut self.is_short, monitor.space.is_short());
        if !self.is_short {
            if was_low {
                let free_mb = sample.free.bytes / 1_000_000;
                info!(path = %sample.path.display(), free_mb, "the disk has enough free space again");
            }
            return;
        }
        if self
            .last
            .is_some_and(|last| last.elapsed() < REMINDER_PAUSE)
            && was_low
        {
            return;
        }
        self.last = Some(Instant::now());
        let path = sample.path.display();
        let (free, ample) = (sample.free, sample.needs.ample());
        if free.bytes < ample.bytes {
            let free_mb = free.bytes / 1_000_000;
            let missing_mb = (ample.bytes - free.bytes).div_ceil(1_000_000);
            warn!(
                %path, free_mb, missing_mb,
                "the disk is almost full: {free_mb} MB are free at {path}, {missing_mb} MB more are needed. All members \
                 refuse writes with \"database space exceeded\", regardless of the quota. Remove other files, enlarge the disk, or \
                 delete keys and compact"
            );
        }
        if free.files < ample.files {
            let (free_inodes, missing_inodes) = (free.files, ample.files - free.files);
            warn!(
                %path, free_inodes, missing_inodes,
                "the disk is almost out of inodes: {free_inodes} are free at {path}, {missing_inodes} more are needed. \
                 All members refuse writes with \"database space exceeded\", regardless of the quota. Remove unneeded \
                 files from this disk"
            );
        }
    }
}
