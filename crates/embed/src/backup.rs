//! The `backup` thread, which carries out the actions of the [`Shipper`].
//!
//! The core thread copies applied entries into the shipper. Its lock is never held during I/O or compression, so a
//! slow bucket cannot delay a write.

mod actions;
mod base;
mod bookmark;
mod failures;
pub(crate) mod predecessors;
mod settings;
mod shared;
mod uploads;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_backup::{Marker, Position, Shipper, StartingMember};
use kvorum_runtime::bootstrap::BootstrappedMember;
use kvorum_runtime::{EntrySink, MemberHandle, lower_priority};
use kvorum_threads::JoinHandle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

pub use settings::BackupSettings;
pub(crate) use settings::find_earlier_chain;
use shared::SharedBackup;

/// How long a stopping member keeps uploading. The next start ships the rest.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);
const MARK_RETRY_DELAY: Duration = Duration::from_secs(10);

/// A member's continuous backup. Drop it after the core thread has stopped, to upload the last entries.
pub(crate) struct Backup {
    shared: Arc<SharedBackup>,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Backup {
    pub(crate) fn new(settings: BackupSettings, member: &BootstrappedMember) -> Self {
        if let Err(error) = predecessors::note_recovery(member) {
            warn!(action = "note the recovery", %error, "backup request failed");
        }
        if settings.recipients.texts().is_empty() {
            warn!(
                "the backup has all values and password hashes, and is not encrypted; see --kvorum-backup-recipients"
            );
        }
        for problem in settings.warnings() {
            warn!(problem, "a setting of the backup may be wrong");
        }
        let (files, vfs) = (&member.files, &member.files.vfs);
        let uploads = settings.bucket.uploads();
        settings.uploads.read(vfs, uploads);
        if !settings.bookmark.exists(vfs) && !settings.uploads.exists(vfs) {
            uploads::inherit_mount_point(files, uploads);
        }
        settings.bucket.expect_mounts();
        let member = StartingMember {
            cluster: member.identity.cluster,
            member: member.identity.member,
            history: member.core.history().id(),
            is_forced: member.is_forced,
            checkpoint: Position::of_view(&member.core.applied_state().read_view()),
            bookmark: settings.bookmark.read(vfs).unwrap_or_default(),
            random: fastrand::u64(..),
        };
        Self {
            shared: Arc::new(SharedBackup::new(settings, files, member)),
            thread: None,
        }
    }

    pub(crate) fn entry_sink(&self) -> EntrySink {
        let shared = Arc::clone(&self.shared);
        Box::new(move |entries| shared.with_shipper(|shipper, now| shipper.push(entries, now)))
    }

    pub(crate) fn start(mut self, member: &MemberHandle) -> io::Result<Self> {
        member.metrics().backup_enabled.set(1.0);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .thread_name("backup-io")
            .enable_all()
            .build()?;
        let (shared, member) = (Arc::clone(&self.shared), member.clone());
        let (stop, stopped) = oneshot::channel();
        let thread = kvorum_threads::spawn("backup", move || {
            lower_priority();
            runtime.block_on(ship_until_stopped(&shared, &member, stopped));
            // A hung network file system must not keep the member from stopping.
            runtime.shutdown_background();
        })?;
        self.thread = Some((stop, thread));
        Ok(self)
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // The thread group reports a panic.
            let _ = thread.join();
        }
    }
}

async fn ship_until_stopped(
    shared: &Arc<SharedBackup>,
    member: &MemberHandle,
    stopped: oneshot::Receiver<()>,
) {
    let mut tasks = JoinSet::new();
    tokio::select! {
        () = ship_until_flushed(shared, member, &mut tasks) => return,
        () = mark_chains_of_trial(shared, member) => {}
        _ = stopped => shared.with_shipper(|shipper, _| shipper.stop()),
    }
    if timeout(
        FLUSH_TIME_MAX,
        ship_until_flushed(shared, member, &mut tasks),
    )
    .await
    .is_err()
    {
        warn!("stopping with unfinished backup requests");
    }
}

/// Never returns. A member on trial keeps uploading after a mismatch, because most of its keys are still right.
async fn mark_chains_of_trial(shared: &SharedBackup, member: &MemberHandle) {
    let mut marked = Vec::new();
    while member.is_on_trial() {
        let chain = shared.with_shipper(|shipper, _| shipper.current_chain());
        let markers = [
            Some(Marker::Trial),
            member.trial_mismatch().map(Marker::Mismatch),
        ];
        let mut wanted = markers.into_iter().filter_map(|it| chain.zip(it));
        if let Some((chain, marker)) = wanted.find(|it| !marked.contains(it)) {
            match shared.settings.bucket.put_marker(chain, marker).await {
                Ok(()) => marked.push((chain, marker)),
                Err(error) => {
                    warn!(action = "mark the trial", %error, "backup request failed");
                    // A bucket that is down must not flood the log.
                    sleep(MARK_RETRY_DELAY).await;
                }
            }
        }
        // Neither a new chain nor a mismatch wakes this task.
        sleep(POLL_INTERVAL_MAX).await;
    }
    std::future::pending::<()>().await;
}

async fn ship_until_flushed(
    shared: &Arc<SharedBackup>,
    member: &MemberHandle,
    tasks: &mut JoinSet<()>,
) {
    loop {
        // A wrong state must not become the newest backup. The age keeps growing, which raises the alert.
        while !member.condition().has_diverged()
            && let Some(action) = shared.with_shipper(Shipper::poll)
        {
            tasks.spawn(actions::run_action(
                action,
                Arc::clone(shared),
                member.clone(),
            ));
        }
        shared.update_metrics(member.metrics());
        if tasks.is_empty() && shared.with_shipper(|shipper, _| shipper.is_flushed()) {
            return;
        }
        tokio::select! {
            Some(_) = tasks.join_next() => {}
            () = sleep(POLL_INTERVAL_MAX.min(shared.settings.policy.interval)) => {}
        }
    }
}
