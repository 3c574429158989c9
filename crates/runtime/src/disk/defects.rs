//! Records the defects that a running member finds in its checkpoint, for the repair at its next start.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use kvorum_config::Config;
use kvorum_logging::format_error_chain;
use kvorum_member::history::HistoryFiles;
use kvorum_member::official::ConversionError;
use kvorum_member::repair::{
    COPY_MARKER, DAMAGE_MARKER, Defect, RepairError, RepairRecords, create_marker,
    record_hash_verdict,
};
use kvorum_member::stop::{FatalError, StopCause};
use kvorum_proto::ids::LogIndex;
use kvorum_storage::segment::SegmentDamage;
use kvorum_storage::vfs::{DIRECTORY_MODE, OpenMode, OsVfs, Vfs as _};
use kvorum_threads::PanicError;
use tracing::{error, warn};

use crate::MemberHandle;

/// The time of this empty file is that of the last recovery from a lost quorum.
pub(crate) const RECOVERY_RECORD: &str = "recovered";
/// Likewise for this member's admission. The names are also the values of the metric's label.
pub(crate) const JOIN_RECORD: &str = "joined";
pub(crate) const REPLACEMENT_RECORD: &str = "replaced";

/// The records of defects and repairs in a member's state directory.
#[derive(Clone, Debug)]
pub struct DefectRecorder {
    vfs: OsVfs,
    state: PathBuf,
    is_repair_enabled: bool,
}

impl DefectRecorder {
    /// The recorder of a member with these flags.
    #[must_use]
    pub fn new(config: &Config, files: &HistoryFiles<OsVfs>) -> Self {
        Self {
            vfs: files.vfs.clone(),
            state: files.member.join("state"),
            is_repair_enabled: config.kvorum_repair,
        }
    }

    /// The file whose existence records damage, as a directory and a path in it for `openat`.
    ///
    /// # Errors
    /// The directory cannot be opened.
    pub fn damage_marker(&self) -> io::Result<(File, PathBuf)> {
        // The state directory may not exist yet, and a repair replaces it.
        let member = self.state.parent().expect("it is in `member`");
        let member = self.vfs.open_file(member, OpenMode::Read)?;
        Ok((member, Path::new("state").join(DAMAGE_MARKER)))
    }

    /// Records damage if a thread has panicked because of it. That is no bug, so it returns an ordinary error to report
    /// in place of the panic.
    #[must_use]
    pub fn record_panic(&self, error: &PanicError) -> Option<FatalError> {
        let error = FatalError::from(*error.downcast_ref::<SegmentDamage>()?);
        self.record_stop(error.cause);
        Some(error)
    }

    /// Records the cause of a stop, if the next start must know it.
    pub fn record_stop(&self, cause: Option<StopCause>) {
        if cause.is_some_and(StopCause::proves_copy)
            && let Err(error) = create_marker(&self.vfs, &self.state, COPY_MARKER)
        {
            warn!(%error, "cannot record that this data directory is a copy");
        }
        if let Some(StopCause::Damage(_)) = cause
            && let Err(error) = Defect::Damage.record(&self.vfs, &self.state)
        {
            warn!(
                error = format_error_chain(&error),
                "cannot record the damage for a repair"
            );
        }
    }

    /// Reports past repairs, recoveries and admissions in the metrics, and keeps a member that has diverged from serving.
    /// Must run before its ports are served.
    ///
    /// # Errors
    /// The state directory cannot be listed.
    pub fn apply_records(&self, member: &MemberHandle) -> Result<(), ConversionError> {
        let records = RepairRecords::read(&self.vfs, &self.state)?;
        let metrics = member.metrics();
        for (at, defect) in records.repairs {
            let gauge = metrics.repair_last.with_labels(&[defect.cause()]);
            gauge.set(at as f64);
        }
        if let Ok(file) = self.vfs.stat(&self.state.join(RECOVERY_RECORD)) {
            metrics.recovery_last.set(file.st_mtime as f64);
        }
        for kind in [JOIN_RECORD, REPLACEMENT_RECORD] {
            if let Ok(file) = self.vfs.stat(&self.state.join(kind)) {
                let gauge = metrics.admission_time.with_labels(&[kind]);
                gauge.set(file.st_mtime as f64);
            }
        }
        if let Some(Defect::Divergence(index)) = records.defect {
            error!(
                index = index.0,
                "this member has diverged and was not repaired, so it serves no data"
            );
            member.mark_diverged(index);
        }
        Ok(())
    }

    /// Notes the time of an event: [`RECOVERY_RECORD`], [`JOIN_RECORD`] or [`REPLACEMENT_RECORD`].
    pub(crate) fn record_event(&self, name: &str) {
        // Only a metric depends on it. On an empty disk, the directory does not exist yet.
        let _ = self.vfs.create_directory(&self.state, DIRECTORY_MODE);
        let created = self.vfs.create_file(&self.state.join(name));
        let _ = created.and_then(|_| self.vfs.sync_directory(&self.state));
    }

    /// Whether the default comparison of hashes has found the recorded divergence.
    pub(crate) fn has_hash_verdict(&self) -> bool {
        RepairRecords::read(&self.vfs, &self.state).is_ok_and(|it| it.is_hash_verdict)
    }

    /// Records a divergence, and returns whether the next start will try to repair it.
    pub(crate) fn record_divergence(&self, index: LogIndex, is_hash_verdict: bool) -> bool {
        let (vfs, defect) = (&self.vfs, Defect::Divergence(index));
        let record = || -> Result<(), RepairError> {
            if is_hash_verdict {
                record_hash_verdict(vfs, &self.state, index)?;
            }
            defect.record(vfs, &self.state)?;
            RepairRecords::read(vfs, &self.state)?.check_limits(defect, unix_seconds())
        };
        let recorded = record().inspect_err(|error| {
            warn!(
                error = format_error_chain(error),
                "cannot repair the divergence"
            );
        });
        // The divergence is recorded even if repairs are disabled, because the record also keeps
        // the next start from serving the data.
        recorded.is_ok() && self.is_repair_enabled
    }
}

/// The Unix time.
#[must_use]
pub fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use kvorum_storage::segment::{SegmentDamage, SegmentDamageKind, SegmentId};
    use kvorum_threads::ThreadGroup;

    use super::DefectRecorder;
    use crate::errors::stop_on_damage;

    #[test]
    fn panic_is_recorded_as_damage_by_its_type_and_not_its_text() {
        let damage = SegmentDamage {
            segment: SegmentId(1),
            offset: 0,
            fault: SegmentDamageKind::Magic,
        };
        let is_recorded = |fail: fn(SegmentDamage) -> !| {
            let state = tempfile::tempdir().unwrap();
            let recorder = DefectRecorder {
                vfs: super::OsVfs::default(),
                state: state.path().to_owned(),
                is_repair_enabled: true,
            };
            let threads = ThreadGroup::new(tracing::Span::none());
            threads.run::<()>(|| fail(damage));
            assert!(threads.failure().unwrap().ends_with(&damage.to_string()));
            let error = threads
                .panic_error()
                .and_then(|it| recorder.record_panic(it));
            assert_eq!(
                state.path().join(super::DAMAGE_MARKER).exists(),
                error.is_some()
            );
            error.is_some()
        };
        assert!(is_recorded(stop_on_damage));
        assert!(!is_recorded(|damage| panic!("{damage}")));
    }
}
