//! A continuous backup as the source of a restore. The member exports a snapshot from it, as `etcdutl` would.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, anyhow, ensure};
use kvorum_backup::{
    Catalog, Chain, Founders, Predecessors, RestoreError, Restored, Target, WallTime, check_time,
    restore, select_chains,
};
use kvorum_backup_store::predecessors::note_for_source;
use kvorum_backup_store::{BackupReader, Bucket, Identities, Location, describe_key_path};
use kvorum_config::Config;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::cluster::identity::cluster_id;
use kvorum_member::history::HistoryFiles;
use kvorum_member::restore::RestoreId;
use kvorum_mvcc::Interval;
use kvorum_runtime::memory::MemoryPlan;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{OsVfs, SyncMode, Vfs};
use rustix::fs::{Access, access};
use tracing::{info, warn};

use super::settings::RestoreRequest;
use super::source::{RestoredState, Source};
use crate::backup::predecessors::PredecessorsFile;

pub(super) struct ContinuousBackup<'a> {
    location: Location,
    config: &'a Config,
    target: Target,
    files: &'a HistoryFiles<OsVfs>,
    snapshot: PathBuf,
    download_bytes_max: u64,
    /// The highest revision in the last listing, until it is used. Listing a day of log takes 173 requests in a row.
    newest_revision: Cell<Option<i64>>,
}

impl<'a> ContinuousBackup<'a> {
    pub(super) fn new(location: Location, request: &RestoreRequest<'a>) -> Self {
        let &RestoreRequest { config, files, .. } = request;
        let target = match (request.time, config.kvorum_restore_to_revision) {
            (Some(time), _) => Target::Time(WallTime(time.timestamp_millis().max(0) as u64)),
            (None, 0) => Target::Latest,
            (None, revision) => Target::Revision(revision),
        };
        Self {
            location,
            config,
            target,
            files,
            snapshot: files.restore_scratch().join("snapshot.db"),
            download_bytes_max: MemoryPlan::new(config).queue_bytes_max() as u64,
            newest_revision: Cell::new(None),
        }
    }

    fn open(&self, identities: Identities) -> anyhow::Result<BackupReader> {
        let reader = BackupReader::new(Bucket::new(&self.location)?, identities)?;
        Ok(reader.with_download_bytes_max(self.download_bytes_max))
    }

    /// For the names of objects and for receipts, which are not encrypted.
    fn open_without_key(&self) -> anyhow::Result<BackupReader> {
        self.open(Identities::default())
    }

    fn list(&self, reader: &BackupReader) -> anyhow::Result<Catalog> {
        let catalog = reader.list().context("cannot list the backup")?;
        let positions = catalog.values().flat_map(Chain::positions);
        let newest = positions.map(|it| it.revision).max();
        self.newest_revision.set(newest);
        Ok(catalog)
    }

    /// Replays the backup into the empty directory `scratch`. Also returns the note for the backup's next history, and a
    /// warning about the chosen chain.
    fn replay(
        &self,
        scratch: &CheckpointDir<impl Vfs>,
        founders: &[ClusterMember],
    ) -> anyhow::Result<(Restored, Predecessors, Option<String>)> {
        let reader = self.open(self.read_identities()?)?;
        let (mut catalog, chain) = (self.list(&reader)?, &self.config.kvorum_restore_chain);
        let note = note_for_source(&catalog, chain);
        let ask = |problem| {
            anyhow!(
                "{problem}; find one with `etcdutl backup list`, and name it in --kvorum-restore-chain"
            )
        };
        if chain.is_empty() {
            let members = Vec::from_iter(founders.iter().map(ClusterMember::id));
            let cluster = cluster_id(members.iter().copied());
            (Founders { cluster, members }.check_no_drill_has_followed(&catalog)).map_err(ask)?;
        }
        let warning = select_chains(&mut catalog, chain, self.target, &reader).map_err(ask)?;
        let restored = restore(&catalog, (self.target, now()), &reader, scratch);
        Ok((restored.map_err(|it| explain(&it))?, note, warning))
    }

    /// Not read before it is needed: the private key should be deleted after a restore.
    fn read_identities(&self) -> anyhow::Result<Identities> {
        let mut identities = Identities::default();
        let path = Path::new(&self.config.kvorum_restore_identity);
        if !path.as_os_str().is_empty() {
            let added =
                kvorum_net::files::read_key_file(path).and_then(|content| identities.add(&content));
            let shown = describe_key_path(path);
            added.with_context(|| format!("invalid --kvorum-restore-identity {shown}"))?;
        }
        Ok(identities)
    }
}

fn now() -> WallTime {
    WallTime(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
}

/// Words an error with the server's flags.
fn explain(error: &RestoreError) -> anyhow::Error {
    let text = error.to_string();
    match error.names_a_revision() {
        true => anyhow!("{text} (use --kvorum-restore-to-revision)"),
        false => anyhow!(text.replace("--identity", "--kvorum-restore-identity")),
    }
}

impl Source for ContinuousBackup<'_> {
    fn is_live(&self) -> bool {
        true
    }

    fn list_contents(&self) -> anyhow::Result<Vec<String>> {
        // The export comes only after all members have stopped, which is too late for a typing error to show.
        let reader = self.open(self.read_identities()?)?;
        let mut catalog = self.list(&reader)?;
        ensure!(
            !catalog.is_empty(),
            "there is no backup; use the URL of the members' --kvorum-backup-url"
        );
        let chains = catalog.keys().map(ToString::to_string).collect();
        // So would a doubtful time. Other obstacles may pass, while the old members still upload.
        let chain = &self.config.kvorum_restore_chain;
        if matches!(self.target, Target::Time(_))
            && select_chains(&mut catalog, chain, self.target, &reader).is_ok()
        {
            check_time(&catalog, (self.target, now()), &reader)
                .map_err(|it| explain(&it.into()))?;
        }
        Ok(chains)
    }

    fn describe(&self, founders: &[ClusterMember]) -> anyhow::Result<RestoredState> {
        let scratch = CheckpointDir::scratch(&std::env::temp_dir());
        let scratch = scratch.context("cannot create a temporary file; set TMPDIR")?;
        let (restored, _, warning) = self.replay(&scratch, founders)?;
        let (keys, stored_bytes) = restored
            .state
            .read_view()
            .keys
            .live_keys(&Interval::all())
            .filter(|(key, _)| !key.to_slice().is_empty())
            .fold((0, 0), |(keys, bytes), (_, it)| {
                (keys + 1, bytes + it.quota_bytes())
            });
        let later = match (self.target, self.config.kvorum_restore_chain.as_str()) {
            (Target::Latest, "") => ", or a newer state if the backup has one by then",
            (Target::Latest, _) => ", or a newer state if the named chain has one by then",
            _ => "",
        };
        Ok(RestoredState {
            revision: Some(restored.position.revision),
            description: format!("{}, with {keys} keys{later}", restored.position),
            doubts: warning.into_iter().chain(restored.failures).collect(),
            stored_bytes,
        })
    }

    fn newest_revision(&self) -> anyhow::Result<i64> {
        if self.newest_revision.get().is_none() {
            self.list(&self.open_without_key()?)?;
        }
        Ok(self.newest_revision.take().unwrap_or_default())
    }

    fn fetch(&self, founders: &[ClusterMember]) -> anyhow::Result<()> {
        let (vfs, state) = (&self.files.vfs, self.snapshot.with_file_name("export"));
        self.files.create_directory(&state)?;
        let scratch = CheckpointDir::new(vfs.with_sync(SyncMode::Never), state.clone());
        let (restored, note, warning) = self.replay(&scratch, founders)?;
        PredecessorsFile::of_source(self.files).write(&note)?;
        for failure in &restored.failures {
            warn!(failure, "a part of the backup is unusable");
        }
        if let Some(doubt) = warning {
            warn!(doubt, "the restored state may not be the one that you want");
        }
        let unfinished = state.join("snapshot");
        kvorum_snapshot::save(vfs, &restored.state, &unfinished, &self.snapshot)?;
        info!(chain = %restored.chain, state = %restored.position, "exported a snapshot from the backup");
        drop(restored);
        Ok(self.files.remove_directory(&state)?)
    }

    fn snapshot_path(&self) -> &Path {
        &self.snapshot
    }

    fn has_receipt(&self, receipt: RestoreId) -> anyhow::Result<bool> {
        let found = self.open_without_key()?.has_receipt(&receipt.to_string());
        found.context("cannot read the backup")
    }

    fn check_receipt_access(&self) -> anyhow::Result<()> {
        match &self.location {
            // A check by root must leave no directory that the member cannot write to.
            Location::Folder(root) => {
                access(root, Access::WRITE_OK).with_context(|| root.display().to_string())
            }
            Location::S3 { .. } => Ok(self.open_without_key()?.leave_receipt("access.begun")?),
        }
    }

    fn leave_receipts(&self, receipts: &[RestoreId]) -> anyhow::Result<()> {
        let reader = self.open_without_key()?;
        for receipt in receipts {
            reader.leave_receipt(&receipt.to_string())?;
        }
        Ok(())
    }
}
