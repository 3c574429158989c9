//! Fetches a peer's state in place of a defective checkpoint; see [`kvorum_member::repair`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_config::Config;
use kvorum_logging::format_error_chain;
use kvorum_member::checkpoint::ReceiveError;
use kvorum_member::checkpoint::stream::SnapshotStreamError;
use kvorum_member::history::HistoryFiles;
use kvorum_member::official::ConversionError;
use kvorum_member::repair::{IncomingState, RepairError, RepairPlan};
use kvorum_member::start::{Refusal, Start};
use kvorum_storage::vfs::OsVfs;
use tracing::info;

use super::StartContext;
use super::member_lists::{fetch_member_lists, peer_timeout};
use super::peer_urls::configured_peer_urls;
use crate::disk::defects::unix_seconds;
use crate::peer::Dialer;
use crate::peer::state::{FetchError, RepairingPort, StateDownload};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Carries out [`Step::Repair`](kvorum_member::start::Step::Repair).
///
/// # Errors
/// The disk has failed.
pub fn repair(start: &mut Start<OsVfs>, context: &StartContext<'_>) -> Result<(), Refusal> {
    let files = &start.files.clone();
    start.repair(unix_seconds(), |plan| {
        context.answer_peers(Some(Arc::new(RepairingPort)));
        let received = receive_from_any_peer(plan, files, context);
        context.answer_peers(None);
        received
    })
}

/// Whether any member that a repair would ask is running.
pub async fn can_repair(config: &Config, start: &Start<OsVfs>, dialer: &Dialer) -> bool {
    let mut urls = start.files.former_data().peer_urls;
    urls.extend(configured_peer_urls(config));
    !fetch_member_lists(dialer, &urls, peer_timeout(config))
        .await
        .is_empty()
}

fn receive_from_any_peer(
    plan: &RepairPlan<'_>,
    files: &HistoryFiles<OsVfs>,
    context: &StartContext<'_>,
) -> Result<(), RepairError> {
    let (started, mut reasons) = (Instant::now(), Vec::new());
    let mut urls: BTreeSet<String> = plan.peers.values().flatten().cloned().collect();
    if plan.peers.values().any(Vec::is_empty) {
        urls.extend(configured_peer_urls(context.config));
    }
    if urls.is_empty() {
        reasons.push("their URLs were in the manifest; list them in --initial-cluster".to_owned());
    }
    while !urls.is_empty() {
        for url in std::mem::take(&mut urls) {
            match receive_from(&url, plan, files, context)? {
                Ok(()) => return Ok(()),
                Err(error) if started.elapsed() < error.patience => _ = urls.insert(url),
                Err(error) => reasons.push(format!("{url}: {}", error.reason)),
            }
        }
        // The remaining peers may still be starting or catching up.
        std::thread::sleep(RETRY_INTERVAL);
    }
    Err(RepairError::NoSender(reasons.join("; ")))
}

/// The inner error concerns only this peer.
fn receive_from(
    url: &str,
    plan: &RepairPlan<'_>,
    HistoryFiles { vfs, member, .. }: &HistoryFiles<OsVfs>,
    context: &StartContext<'_>,
) -> Result<Result<(), FetchError>, RepairError> {
    let (runtime, request) = (context.runtime, plan.request());
    let mut download = match runtime.block_on(StateDownload::open(context.dialer, url, &request)) {
        Ok(download) => download,
        Err(error) => return Ok(Err(error)),
    };
    let offer = download.offer;
    let received = IncomingState::begin(vfs, member, plan, &offer).and_then(|mut incoming| {
        info!(
            url,
            index = offer.index,
            bytes = offer.bytes,
            compressed = download.is_compressed(),
            "receiving a peer's state"
        );
        while let Some(chunk) = runtime.block_on(download.next_chunk()) {
            incoming.push_bytes(&chunk)?;
        }
        incoming.finish()
    });
    match received {
        Ok(()) => {
            info!(url, "received a peer's state");
            Ok(Ok(()))
        }
        // A full or failing local disk ends the repair, because another peer would not help. Any
        // other error only rules out this peer.
        Err(error) if is_out_of_space(&error) => Err(RepairError::NoSpace(offer.bytes)),
        Err(
            error @ (RepairError::Disk(_)
            | RepairError::Receive(
                ReceiveError::State(_) | ReceiveError::Stream(SnapshotStreamError::Write(_)),
            )),
        ) => Err(error),
        Err(error) => Ok(Err(FetchError {
            reason: format_error_chain(&error),
            patience: Duration::ZERO,
        })),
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
