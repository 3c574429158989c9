//! Exports a member's state as etcd's database file.
//!
//! # Overview
//!
//! etcd stores all replicated state in one file of named buckets (see [`schema`] and `docs/formats/bolt.md`).
//! This module maps our state onto those buckets. A [`BackendExport`] is the immutable state at one applied entry,
//! so writes continue while it is exported.
//!
//! | bucket | from |
//! |---|---|
//! | `key` | every record that has not been compacted away |
//! | `lease` | the grants, with their remaining TTL if it was checkpointed |
//! | `members`, `members_removed`, `cluster`, `alarm`, `auth` | [`ClusterState`] |
//! | `authRoles`, `authUsers` | [`AuthStore`](crate::auth::AuthStore) |
//! | `meta` | the applied entry, its term, the voters, the compacted revision, the version |
//!
//! Exporting takes two passes: [`BackendSizer`] computes the page layout and file size, then [`BackendEncoder`] produces
//! the bytes. The caller chooses the step size of both. [`import`] does the reverse.
//!
//! # Invariants
//!
//! - Everything in a [`BackendExport`] is from the same applied entry.
//! - The compacted revision is recorded as finished, because compacted records are left out even if they have
//!   not been removed yet.
//! - Bucket keys are sorted bytewise, not by ID: negative leases follow positive ones, and member `a` follows
//!   member `10`.
//!
//! [`ClusterState`]: crate::apply::ClusterState

mod encode;
pub mod import;
#[cfg(test)]
mod tests;
pub(crate) mod v2_store;

use std::sync::Arc;

use bytes::Bytes;
use kvorum_mvcc::{DbRecord, SavedHashes, View};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::ids::LeaseId;
use kvorum_proto::{leasepb, raftpb};
use kvorum_storage::bolt::schema::{self, RevisionKey};
use kvorum_storage::segment::SegmentDamage;
use kvorum_v2_store::{LegacyStore, layout, snapshot};
use prost::Message as _;
use serde::Serialize;

use crate::alarm::Alarms;
use crate::cluster::{STORAGE_VERSION, Version};
use crate::lease::LeaseTable;
use crate::legacy_v2::has_v2_store;
use crate::read_view::ReadView;

pub use encode::{BackendEncoder, BackendError, BackendSizer};
pub use v2_store::V2StoreError;

/// The replicated state at one applied entry, ready to be exported.
#[derive(Clone, Debug)]
pub struct BackendExport {
    view: ReadView,
    /// The leases, in the key order of their bucket.
    leases: Vec<leasepb::Lease>,
    /// The etcd version that will read the exported database.
    version: Version,
    /// They save a database export its index lookups, and the receiver of a native snapshot from reading every segment
    /// at its first compaction.
    pub(crate) block_hashes: SavedHashes,
}

/// The first etcd version whose database stores the term and the voters.
const WITH_TERM: Version = Version::v3(5);
/// The first etcd version whose database stores `storageVersion`.
const WITH_VERSION: Version = Version::v3(6);

/// The storage version for a cluster version. The minimum is 3.5, which also applies while the cluster
/// version is undecided.
///
/// Source: etcd v3.7.1, `server/etcdserver/version/monitor.go` (`UpdateStorageVersionIfNeeded`),
/// `server/storage/schema/schema.go` (`UnsafeDetectSchemaVersion`).
#[must_use]
pub fn storage_version(cluster: Option<Version>) -> Version {
    let cluster = cluster.map_or(WITH_TERM, Version::without_patch);
    cluster.clamp(WITH_TERM, STORAGE_VERSION)
}

/// An element of a database file, in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackendItem {
    /// The start of a bucket. All of etcd's buckets appear, sorted by name.
    Bucket(&'static [u8]),
    /// A pair of the current bucket, in key order.
    Pair {
        /// The pair's key, which is never empty.
        key: Vec<u8>,
        /// The pair's value, which may be empty.
        value: Bytes,
    },
}

/// Like [`BackendItem`], but borrows key records instead of copying them.
#[derive(Clone, Debug)]
pub(crate) enum BorrowedItem<'a> {
    Item(BackendItem),
    /// A record of the `key` bucket.
    Change {
        key: RevisionKey,
        pair: &'a [u8],
    },
}

/// The size of a [`BackendItem`], used to plan the database file's layout without copying the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ItemLength {
    Bucket(&'static [u8]),
    /// The lengths of a key and its value, in bytes.
    Pair {
        key: usize,
        value: usize,
    },
}

impl ItemLength {
    fn from_item(item: &BackendItem) -> Self {
        match item {
            BackendItem::Bucket(name) => ItemLength::Bucket(name),
            BackendItem::Pair { key, value } => ItemLength::Pair {
                key: key.len(),
                value: value.len(),
            },
        }
    }
}

impl BackendExport {
    /// How much disk space and memory the state takes.
    #[must_use]
    pub fn footprint(&self) -> crate::consensus::StoreFootprint {
        self.view.footprint()
    }

    /// `view` and `grants` must reflect the same applied log entry.
    ///
    /// Leases are copied here, 24 bytes each. Read views are published once per batch of entries and
    /// do not contain them, so that puts do not pay for snapshots. A hundred thousand leases take
    /// about a millisecond, once per snapshot.
    pub(crate) fn from_view(view: ReadView, grants: &LeaseTable) -> Self {
        Self {
            view,
            leases: leases_in_bucket_order(grants),
            version: STORAGE_VERSION,
            block_hashes: SavedHashes::default(),
        }
    }

    /// The current store revision.
    pub fn revision(&self) -> i64 {
        self.view.keys.current_revision()
    }

    /// The v2 data that has not been imported yet.
    pub(crate) fn legacy_v2(&self) -> Option<&LegacyStore> {
        self.view.unimported_v2().map(|store| &**store)
    }

    pub(crate) fn keys(&self) -> &View {
        &self.view.keys
    }

    /// The index, term and configuration for a Raft snapshot.
    pub fn snapshot_metadata(&self) -> raftpb::SnapshotMetadata {
        let membership = &self.view.cluster.membership;
        let learners = membership.members().filter(|member| member.is_learner);
        let conf_state = raftpb::ConfState {
            voters: membership.voters().map(|it| it.id().0).collect(),
            learners: learners.map(|it| it.id().0).collect(),
            auto_leave: Some(false),
            ..Default::default()
        };
        raftpb::SnapshotMetadata {
            conf_state: Some(conf_state),
            index: Some(self.view.applied.0),
            term: Some(self.view.term.0),
        }
    }

    /// The file's `storageVersion`; empty before 3.6.
    pub fn storage_version(&self) -> String {
        if self.version < WITH_VERSION {
            return String::new();
        }
        self.version.to_string()
    }

    /// Targets the format of etcd `version` (3.4 or later): omits newer fields and caps the cluster version.
    pub fn with_format_version(mut self, version: Version) -> Self {
        self.version = version.without_patch().min(STORAGE_VERSION);
        self
    }

    /// Targets the format of the cluster version, which every member can read. etcd refuses to start on a
    /// file newer than itself.
    pub fn with_cluster_format_version(mut self) -> Self {
        self.version = storage_version(self.view.cluster.version);
        self
    }

    /// Leaves out the alarms, which would block writes in a restored cluster.
    pub fn without_alarms(mut self) -> Self {
        Arc::make_mut(&mut self.view.cluster).alarms = Alarms::new();
        self
    }

    /// The Raft snapshot that etcd stores and sends along with the database. It holds the membership as a v2
    /// store and, for 3.4 and 3.5, clients' v2 data.
    pub fn raft_snapshot(&self) -> raftpb::Snapshot {
        let mut store = v2_store::encode_membership(
            &self.view.cluster.membership,
            self.cluster_version_capped_to_format(),
        );
        if let Some(legacy) = self.legacy_v2() {
            snapshot::add_client_data_to_store_json(&mut store, legacy.pairs());
        } else if has_v2_store(Some(self.version))
            && self.keys().key_metadata(layout::INDEX).is_some()
        {
            snapshot::add_client_data_to_store_json(&mut store, self.keys());
        }
        raftpb::Snapshot {
            data: Some(store.to_string().into()),
            metadata: Some(self.snapshot_metadata()),
        }
    }

    /// All database items in file order. An error means that a segment is corrupt and the process must stop.
    pub(crate) fn items(
        &self,
    ) -> impl Iterator<Item = Result<BorrowedItem<'_>, SegmentDamage>> + Send {
        let wrap = |item: BackendItem| Ok(BorrowedItem::Item(item));
        self.items_before_key_bucket()
            .chain(bucket_items(schema::KEY, []))
            .map(wrap)
            .chain(self.key_bucket())
            .chain(self.items_after_key_bucket().map(wrap))
    }

    /// The key and value lengths of all database items, for sizing the file. Checksums are not verified, so
    /// lengths of corrupt records may be wrong.
    pub(crate) fn item_lengths(
        &self,
    ) -> impl Iterator<Item = Result<ItemLength, SegmentDamage>> + Send {
        let measure = |item: BackendItem| Ok(ItemLength::from_item(&item));
        self.items_before_key_bucket()
            .chain(bucket_items(schema::KEY, []))
            .map(measure)
            .chain(self.key_bucket_lengths())
            .chain(self.items_after_key_bucket().map(measure))
    }

    fn key_bucket_lengths(&self) -> impl Iterator<Item = Result<ItemLength, SegmentDamage>> + Send {
        let lengths = self.view.keys.db_record_lengths(&self.block_hashes);
        lengths.map(|stored| {
            let stored = stored?;
            Ok(ItemLength::Pair {
                key: RevisionKey::encoded_len_for(stored.is_tombstone),
                value: stored.pair_bytes,
            })
        })
    }

    /// All items except the `key` bucket.
    pub fn items_except_key_bucket(&self) -> impl Iterator<Item = BackendItem> {
        self.items_before_key_bucket()
            .chain(self.items_after_key_bucket())
    }

    fn items_before_key_bucket(&self) -> impl Iterator<Item = BackendItem> + Send {
        let auth = &self.view.cluster.auth;
        let raised = self.view.cluster.alarms.list(AlarmType::None as i32);
        let alarms = raised.iter().map(|alarm| (alarm.encode_to_vec(), vec![]));
        sorted_bucket(schema::ALARM, alarms)
            .into_iter()
            .chain(self.auth_bucket())
            .chain(sorted_bucket(schema::AUTH_ROLES, auth.export_roles()))
            .chain(sorted_bucket(schema::AUTH_USERS, auth.export_users()))
            .chain(self.cluster_bucket())
    }

    fn items_after_key_bucket(&self) -> impl Iterator<Item = BackendItem> + Send {
        let membership = &self.view.cluster.membership;
        let key = |id| schema::member_key(id).into_bytes();
        let members = membership.members().map(|it| (key(it.id()), it.to_json()));
        let removed = membership
            .removed_ids()
            .map(|id| (key(id), schema::REMOVED.to_vec()));
        bucket_items(schema::LEASE, self.leases.iter().map(lease_item))
            .chain(sorted_bucket(schema::MEMBERS, members))
            .chain(sorted_bucket(schema::MEMBERS_REMOVED, removed))
            .chain(self.meta_bucket())
    }

    /// etcd stores only the auth revision in this bucket until authentication is enabled.
    ///
    /// Source: etcd v3.7.1, `server/auth/store.go` (`NewAuthStore`).
    fn auth_bucket(&self) -> Vec<BackendItem> {
        let status = self.view.cluster.auth.status();
        let enabled = status
            .enabled
            .then(|| (schema::auth::ENABLED.to_vec(), schema::auth::ON.to_vec()));
        let revision = schema::encode_number(status.revision).to_vec();
        let revision = (schema::auth::REVISION.to_vec(), revision);
        sorted_bucket(schema::AUTH, enabled.into_iter().chain([revision]))
    }

    /// The cluster version to export. Capped, because a server rejects a cluster version newer than its own.
    fn cluster_version_capped_to_format(&self) -> Option<Version> {
        let version = self.view.cluster.version;
        version.map(|version| version.min(self.version))
    }

    fn cluster_bucket(&self) -> Vec<BackendItem> {
        let cluster = &self.view.cluster;
        let version = self.cluster_version_capped_to_format().map(|version| {
            let key = schema::cluster::CLUSTER_VERSION.to_vec();
            (key, version.to_string().into_bytes())
        });
        let downgrade = cluster.downgrade.target.as_deref();
        let downgrade = downgrade.filter(|target| self.format_supports_downgrade_to(target));
        let downgrade = downgrade.map(|target| {
            let running = ExportedDowngradeInfo {
                target_version: target,
                enabled: true,
            };
            (schema::cluster::DOWNGRADE.to_vec(), to_json(&running))
        });
        sorted_bucket(schema::CLUSTER, version.into_iter().chain(downgrade))
    }

    /// A server older than the target of a running downgrade refuses to start.
    fn format_supports_downgrade_to(&self, target: &str) -> bool {
        let target = target.parse::<Version>();
        target.map_or(self.version == STORAGE_VERSION, |it| it <= self.version)
    }

    fn key_bucket(&self) -> impl Iterator<Item = Result<BorrowedItem<'_>, SegmentDamage>> + Send {
        self.view.keys.db_records(&self.block_hashes).map(|stored| {
            let stored = stored?;
            Ok(BorrowedItem::Change {
                key: revision_key(&stored),
                pair: stored.pair,
            })
        })
    }

    fn meta_bucket(&self) -> Vec<BackendItem> {
        use schema::meta;
        let ReadView {
            keys,
            applied,
            term,
            ..
        } = &self.view;
        let consistent = schema::encode_number(applied.0).to_vec();
        let mut pairs = vec![(meta::CONSISTENT_INDEX, consistent)];
        if self.version >= WITH_TERM {
            pairs.push((meta::TERM, schema::encode_number(term.0).to_vec()));
            pairs.push((meta::CONF_STATE, self.conf_state_json()));
        }
        if self.version >= WITH_VERSION {
            pairs.push((meta::STORAGE_VERSION, self.storage_version().into_bytes()));
        }
        // The compact revision is -1 until the first compaction.
        if keys.compact_revision() >= 0 {
            let compacted = RevisionKey {
                main: keys.compact_revision(),
                sub: 0,
                tombstone: false,
            };
            pairs.push((meta::SCHEDULED_COMPACT, compacted.encode()));
            pairs.push((meta::FINISHED_COMPACT, compacted.encode()));
        }
        let pairs = pairs.into_iter().map(|(key, value)| (key.to_vec(), value));
        sorted_bucket(schema::META, pairs)
    }

    /// The Raft configuration as JSON. Derived from the membership, which changes in the same log entry.
    fn conf_state_json(&self) -> Vec<u8> {
        let state = self.snapshot_metadata().conf_state.unwrap_or_default();
        to_json(&ConfStateJson {
            voters: state.voters,
            learners: state.learners,
            auto_leave: false,
        })
    }
}

/// `raftpb.ConfState` as etcd 3.7.1 serializes it. Joint consensus is never used, so its two lists are
/// omitted and `auto_leave` is false.
#[derive(Serialize)]
struct ConfStateJson {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    auto_leave: bool,
}

/// Source: etcd v3.7.1, `server/etcdserver/version/downgrade.go` (`DowngradeInfo`).
#[derive(Serialize)]
struct ExportedDowngradeInfo<'a> {
    #[serde(rename = "target-version")]
    target_version: &'a str,
    enabled: bool,
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("strings and numbers must serialize to JSON")
}

fn revision_key(stored: &DbRecord<'_>) -> RevisionKey {
    RevisionKey {
        main: stored.mod_revision.main,
        sub: stored.mod_revision.sub,
        tombstone: stored.is_tombstone,
    }
}

fn leases_in_bucket_order(grants: &LeaseTable) -> Vec<leasepb::Lease> {
    let mut leases = Vec::with_capacity(grants.len());
    leases.extend(grants.iter().map(|(id, grant)| leasepb::Lease {
        id: id.0,
        ttl: grant.ttl_seconds,
        remaining_ttl: grant.remaining_seconds,
    }));
    // Bucket keys sort like unsigned integers, so negative lease IDs come last.
    let negative = leases.partition_point(|lease| lease.id < 0);
    leases.rotate_left(negative);
    leases
}

fn lease_item(lease: &leasepb::Lease) -> BackendItem {
    BackendItem::Pair {
        key: schema::lease_key(LeaseId(lease.id)).to_vec(),
        value: lease.encode_to_vec().into(),
    }
}

fn bucket_items(
    name: &'static [u8],
    pairs: impl IntoIterator<Item = BackendItem>,
) -> impl Iterator<Item = BackendItem> {
    std::iter::once(BackendItem::Bucket(name)).chain(pairs)
}

fn sorted_bucket(
    name: &'static [u8],
    pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
) -> Vec<BackendItem> {
    let mut pairs = Vec::from_iter(pairs);
    pairs.sort_unstable();
    let item = |(key, value): (Vec<u8>, Vec<u8>)| BackendItem::Pair {
        key,
        value: value.into(),
    };
    bucket_items(name, pairs.into_iter().map(item)).collect()
}
