//! The stores that the procedures work on.

use anyhow::{Result, ensure};

use crate::keys::KeySpace;
use crate::servers::{LocalCluster, LocalClusterConfig};
use crate::suite::scale::{compact_and_wait, pods};
use crate::{api, load, usage};

/// The nodes of a small Kubernetes cluster. The key length keeps them apart from the other keys.
pub(super) const HEARTBEATS: KeySpace = KeySpace {
    count: 100,
    key_bytes: 48,
    value_bytes: 485,
};
/// The default of `--snapshot-count`.
const CHECKPOINT_ENTRIES: u64 = 10_000;

#[derive(Clone, Copy)]
pub(in crate::suite) enum Contents {
    LargeValues,
    SmallKeys,
}

impl Contents {
    /// Starts a member with this share of the full number of keys, and waits until it is idle.
    pub(in crate::suite) fn start_member(
        self,
        setup: LocalClusterConfig,
        share: f64,
    ) -> Result<LocalCluster> {
        let servers = LocalCluster::start(setup)?;
        let target = servers.target_all_members();
        let scaled = |keys: f64| ((keys * share).round() as u64).max(1);
        let keys = match self {
            Self::LargeValues => scaled(400_000.0),
            Self::SmallKeys => scaled(5_000_000.0),
        };
        match self {
            Self::LargeValues => {
                load::preload_distinct_values(KeySpace::with_short_keys(keys, 2500), &target)?;
            }
            Self::SmallKeys => pods::write_in_bulk(target.first_endpoint()?, 0..keys, pods::put)?,
        }
        // Every real store has been compacted, and conversions must then find out which records have survived.
        compact_and_wait(target.first_endpoint()?)?;
        // These writes bring a checkpoint. Without it, each start would replay the bulk writes and the compaction.
        load::preload_keys(HEARTBEATS, CHECKPOINT_ENTRIES.min(keys), &target)?;
        usage::wait_for_background_writes(|| usage::disk_bytes_written(&target.pids));
        Ok(servers)
    }
}

/// Shows that a step has kept the whole store.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::suite) struct Fingerprint {
    pub(super) keys: u64,
    revision: i64,
    hash: u32,
}

impl Fingerprint {
    pub(in crate::suite) fn read(servers: &LocalCluster, index: usize) -> Result<Self> {
        let target = servers.target_member(index);
        let (keys, revision) = api::key_count_and_revision(target.first_endpoint()?)?;
        let hash = api::hash_kv(target.first_endpoint()?)?;
        Ok(Self {
            keys,
            revision,
            hash,
        })
    }

    pub(in crate::suite) fn verify(
        &self,
        step: &str,
        servers: &LocalCluster,
        index: usize,
    ) -> Result<()> {
        let found = Self::read(servers, index)?;
        ensure!(
            found == *self,
            "step {step} changed the store from {self:?} to {found:?}"
        );
        Ok(())
    }
}
