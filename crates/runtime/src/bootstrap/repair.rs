//! Fetches a peer's state in place of a defective checkpoint; see [`kvorum_member::repair`].

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kvorum_config::Config;
use kvorum_logging::format_error_chain;
use kvorum_member::checkpoint::stream::SnapshotStreamError;
use kvorum_member::checkpoint::{OpenError, ReceiveError};
use kvorum_member::history::{HistoryError, HistoryFiles};
use kvorum_member::official::{self, ConversionError};
use kvorum_member::repair::{
    self, DAMAGE_MARKER, Defect, IncomingState, RepairError, RepairPlan, RepairRecords,
};
use kvorum_storage::vfs::{OsVfs, Vfs as _};
use kvorum_storage::wal::OpenWal;
use tokio::runtime::Handle;
use tracing::{info, warn};

use super::MemberStartError;
use super::peer_urls::configured_peer_urls;
use super::wal_lock::open_wal_waiting_for_lock;
use crate::disk::defects::unix_seconds;
use crate::peer::Dialer;
use crate::peer::state::{FetchError, StateDownload};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Why a checkpoint was not repaired.
#[derive(Debug, thiserror::Error)]
pub enum RepairFailure {
    /// `--kvorum-repair=false`.
    #[error("--kvorum-repair is off")]
    Disabled,
    /// What each peer answered.
    #[error("no peer has sent its state ({0})")]
    NoSender(String),
    /// The old files are never deleted to make room.
    #[error(
        "the disk has no space for a second copy of the data, which needs about {} MB; free that \
         much, or move member/state to another disk",
        .0.div_ceil(1_000_000)
    )]
    NoSpace(u64),
    /// The member's history cannot be established.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The repair is not allowed, or the disk failed.
    #[error(transparent)]
    Local(#[from] RepairError),
}

pub(super) struct Repairer<'a> {
    pub(super) config: &'a Config,
    pub(super) files: &'a HistoryFiles<OsVfs>,
    pub(super) runtime: &'a Handle,
    pub(super) dialer: &'a Dialer,
}

impl Repairer<'_> {
    /// Completes an interrupted repair, and repairs the defect that the last run recorded.
    pub(super) fn repair_recorded_defect(&self) -> Result<(), MemberStartError> {
        let HistoryFiles { vfs, member, .. } = self.files;
        if repair::has_staged_state(vfs, member).map_err(RepairFailure::Local)? {
            self.install(open_wal_waiting_for_lock(self.config, self.files)?)?;
        }
        let state = member.join("state");
        let records =
            RepairRecords::read(vfs, &state).map_err(|error| RepairFailure::Local(error.into()))?;
        let Some(defect) = records.defect else {
            return Ok(());
        };
        let Err(failure) = self.repair(open_wal_waiting_for_lock(self.config, self.files)?) else {
            return Ok(());
        };
        let is_final = matches!(
            failure,
            RepairFailure::NoSpace(_) | RepairFailure::Local(RepairError::TooOften)
        );
        // After a disk error, the directories may be half swapped.
        if matches!(failure, RepairFailure::Local(RepairError::Disk(_)))
            || (is_final && defect == Defect::Damage)
        {
            return Err(failure.into());
        }
        // The others may need this member's vote. Checksums keep it from serving damaged data, and will find the damage
        // again. The marker of a divergence stays, and keeps it from serving any.
        warn!(
            cause = defect.cause(),
            error = format_error_chain(&failure),
            "cannot repair this member's data from a peer; starting without a repair"
        );
        let _ = vfs.remove(&state.join(DAMAGE_MARKER));
        Ok(())
    }

    /// Repairs a checkpoint that has failed to open.
    pub(super) fn repair_unopenable(&self, damage: OpenError) -> Result<(), MemberStartError> {
        let text = format_error_chain(&damage);
        warn!(error = text, "cannot open the checkpoint");
        match self.repair(open_wal_waiting_for_lock(self.config, self.files)?) {
            Ok(()) => Ok(()),
            Err(RepairFailure::Disabled | RepairFailure::Local(RepairError::NoPeers)) => {
                Err(damage.into())
            }
            Err(failure) => Err(MemberStartError::Unrepaired {
                damage: text,
                source: Box::new(failure),
            }),
        }
    }

    fn repair(&self, wal: OpenWal<OsVfs>) -> Result<(), RepairFailure> {
        if !self.config.kvorum_repair {
            return Err(RepairFailure::Disabled);
        }
        let HistoryFiles { vfs, member, .. } = self.files;
        let history = official::read_history(self.files, &wal.recovered)?;
        let plan = RepairPlan::new(vfs, member, (&wal.recovered, history.stamp), unix_seconds())?;
        warn!(
            cause = plan.defect.cause(),
            "repairing this member's data from a peer"
        );
        let received = self.receive_from_any_peer(&plan);
        // After a failure, this frees the space.
        self.install(wal)?;
        received
    }

    fn install(&self, wal: OpenWal<OsVfs>) -> Result<(), RepairFailure> {
        let HistoryFiles { vfs, member, .. } = self.files;
        if let Some(index) = repair::install_staged_state(vfs, member, wal)? {
            warn!(
                index = index.0,
                "repaired this member's data from a peer; the old files are in member/state.damaged-N"
            );
        }
        Ok(())
    }

    fn receive_from_any_peer(&self, plan: &RepairPlan<'_>) -> Result<(), RepairFailure> {
        let started = Instant::now();
        let (mut urls, mut reasons) = (self.peer_urls(plan), Vec::new());
        if urls.is_empty() {
            reasons
                .push("their URLs were in the manifest; list them in --initial-cluster".to_owned());
        }
        while !urls.is_empty() {
            for url in std::mem::take(&mut urls) {
                match self.receive_from(&url, plan)? {
                    Ok(()) => return Ok(()),
                    Err(error) if started.elapsed() < error.patience => _ = urls.insert(url),
                    Err(error) => reasons.push(format!("{url}: {}", error.reason)),
                }
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        Err(RepairFailure::NoSender(reasons.join("; ")))
    }

    /// The inner error concerns only this peer.
    fn receive_from(
        &self,
        url: &str,
        plan: &RepairPlan<'_>,
    ) -> Result<Result<(), FetchError>, RepairFailure> {
        let mut download =
            match self
                .runtime
                .block_on(StateDownload::open(self.dialer, url, &plan.request()))
            {
                Ok(download) => download,
                Err(error) => return Ok(Err(error)),
            };
        let offer = download.offer;
        let HistoryFiles { vfs, member, .. } = self.files;
        let received = IncomingState::begin(vfs, member, plan, &offer).and_then(|mut incoming| {
            info!(
                url,
                index = offer.index,
                bytes = offer.bytes,
                "receiving a peer's state"
            );
            while let Some(chunk) = self.runtime.block_on(download.next_chunk()) {
                incoming.push_bytes(&chunk)?;
            }
            incoming.finish()
        });
        match received {
            Ok(()) => {
                info!(url, "received a peer's state");
                Ok(Ok(()))
            }
            Err(error) if is_out_of_space(&error) => Err(RepairFailure::NoSpace(offer.bytes)),
            Err(
                error @ (RepairError::Disk(_)
                | RepairError::Receive(
                    ReceiveError::State(_) | ReceiveError::Stream(SnapshotStreamError::Write(_)),
                )),
            ) => Err(error.into()),
            Err(error) => Ok(Err(FetchError {
                reason: format_error_chain(&error),
                patience: Duration::ZERO,
            })),
        }
    }

    fn peer_urls(&self, plan: &RepairPlan<'_>) -> BTreeSet<String> {
        let mut urls: BTreeSet<String> = plan.peers.values().flatten().cloned().collect();
        if plan.peers.values().any(Vec::is_empty) {
            urls.extend(configured_peer_urls(self.config));
        }
        urls
    }
}

/// Besides a segment, the disk may refuse the directory, the format file or the manifest.
fn is_out_of_space(error: &RepairError) -> bool {
    match error {
        RepairError::Disk(ConversionError::State(error))
        | RepairError::Receive(ReceiveError::State(error)) => error.is_disk_full(),
        RepairError::Disk(error) => error.is_disk_full(),
        RepairError::Receive(error) => error.is_out_of_space(),
        _ => false,
    }
}
