//! A continuous backup as the source of a restore. The member exports a snapshot from it, as `etcdutl` would.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, anyhow, ensure};
use kvorum_backup::{Catalog, Chain, Target, WallTime, find_time_doubts, restore, select_chains};
use kvorum_backup_store::predecessors::note_for_source;
use kvorum_backup_store::{BackupReader, Bucket, Identities, Location, describe_key_path};
use kvorum_config::Config;
use kvorum_member::restore::{RestoreFiles, RestoreId};
use kvorum_runtime::memory::MemoryPlan;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{OsVfs, SyncMode};
use tracing::{info, warn};

use super::settings::RestoreRequest;
use super::source::Source;
use crate::backup::predecessors::PredecessorsFile;

pub(super) struct ContinuousBackup {
    location: Location,
    identity_file: PathBuf,
    chain: String,
    target: Target,
    files: RestoreFiles<OsVfs>,
    snapshot: PathBuf,
    receipt: RestoreId,
    download_bytes_max: u64,
}

impl ContinuousBackup {
    pub(super) fn new(
        location: Location,
        (request, config): (&RestoreRequest, &Config),
        (files, receipt): (&RestoreFiles<OsVfs>, RestoreId),
    ) -> Self {
        let target = match (request.time, config.kvorum_restore_to_revision) {
            (Some(time), _) => Target::Time(WallTime(time.timestamp_millis().max(0) as u64)),
            (None, 0) => Target::Latest,
            (None, revision) => Target::Revision(revision),
        };
        Self {
            location,
            identity_file: config.kvorum_restore_identity.clone().into(),
            chain: config.kvorum_restore_chain.clone(),
            target,
            files: files.clone(),
            snapshot: files.scratch().join("snapshot.db"),
            receipt,
            download_bytes_max: MemoryPlan::new(config).queue_bytes_max() as u64,
        }
    }

    fn open(&self, identities: Identities) -> anyhow::Result<BackupReader<'static>> {
        let reader = BackupReader::new(Bucket::new(&self.location)?, identities, &drop)?;
        Ok(reader.with_download_bytes_max(self.download_bytes_max))
    }

    fn select_chains(
        &self,
        catalog: &mut Catalog,
        reader: &BackupReader<'_>,
    ) -> anyhow::Result<()> {
        select_chains(catalog, &self.chain, self.target, reader).map_err(|problem| {
            anyhow!("{problem}; find one with `etcdutl backup list`, and name it in --kvorum-restore-chain")
        })
    }

    /// Not read before it is needed: the private key should be deleted after a restore.
    fn read_identities(&self) -> anyhow::Result<Identities> {
        let (mut identities, path) = (Identities::default(), &self.identity_file);
        if !path.as_os_str().is_empty() {
            let added = std::fs::read(path).and_then(|content| identities.add(&content));
            added.with_context(|| {
                format!(
                    "invalid --kvorum-restore-identity {}",
                    describe_key_path(path)
                )
            })?;
        }
        Ok(identities)
    }
}

impl Source for ContinuousBackup {
    fn is_live(&self) -> bool {
        true
    }

    fn check(&self) -> anyhow::Result<()> {
        let reader = self.open(self.read_identities()?)?;
        let mut catalog = reader.list().context("cannot list the backup")?;
        self.select_chains(&mut catalog, &reader)?;
        Ok(self.target.check_reachable(&catalog)?)
    }

    fn newest_revision(&self) -> anyhow::Result<i64> {
        let catalog = self
            .open(Identities::default())?
            .list()
            .context("cannot list the backup")?;
        let positions = catalog.values().flat_map(Chain::positions);
        Ok(positions.map(|it| it.revision).max().unwrap_or_default())
    }

    fn fetch(&self) -> anyhow::Result<()> {
        let reader = self.open(self.read_identities()?)?;
        let mut catalog = reader.list().context("cannot list the backup")?;
        let note = note_for_source(&catalog, &self.chain);
        self.select_chains(&mut catalog, &reader)?;
        let state = self.snapshot.with_file_name("export");
        self.files.create_directory(&state)?;
        PredecessorsFile::of_source(&self.files).write(&note)?;
        let vfs = &self.files.0.vfs;
        let directory = CheckpointDir::new(vfs.with_sync(SyncMode::Never), state.clone());
        let restored = restore(&catalog, self.target, &reader, &directory).map_err(|error| {
            anyhow!(
                error
                    .to_string()
                    .replace("--identity", "--kvorum-restore-identity")
            )
        })?;
        for failure in &restored.failures {
            warn!(failure, "a part of the backup is unusable");
        }
        if let Target::Time(time) = self.target {
            let now = WallTime(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
            let route = (restored.chain, restored.base, restored.position);
            for doubt in find_time_doubts((&catalog, &reader), route, (time, now)) {
                warn!(%doubt, "--kvorum-restore-to-time may be inexact");
            }
        }
        let unfinished = state.join("snapshot");
        kvorum_snapshot::save(
            vfs,
            &restored.state,
            &unfinished,
            &self.snapshot,
            &mut |_, _| (),
        )?;
        info!(chain = %restored.chain, state = %restored.position, "exported a snapshot from the backup");
        drop(restored);
        Ok(self.files.remove_directory(&state)?)
    }

    fn snapshot_path(&self) -> &Path {
        &self.snapshot
    }

    fn has_receipt(&self) -> anyhow::Result<bool> {
        let reader = self.open(Identities::default())?;
        if reader
            .has_receipt(&self.receipt.to_string())
            .context("cannot read the backup")?
        {
            return Ok(true);
        }
        // The export comes only after all members have stopped, which is too late for a typing error to show.
        self.read_identities()?;
        let catalog = reader.list().context("cannot list the backup")?;
        ensure!(
            !catalog.is_empty(),
            "there is no backup; use the URL of the members' --kvorum-backup-url"
        );
        Ok(false)
    }

    fn check_receipt_access(&self) -> anyhow::Result<()> {
        Ok(self
            .open(Identities::default())?
            .leave_receipt(&format!("{}.begun", self.receipt))?)
    }

    fn leave_receipt(&self) -> anyhow::Result<()> {
        Ok(self
            .open(Identities::default())?
            .leave_receipt(&self.receipt.to_string())?)
    }
}
