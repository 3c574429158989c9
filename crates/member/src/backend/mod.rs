//! Exports a member's state as etcd's database file.
//!
//! # Overview
//!
//! etcd stores all replicated state in one file of named buckets (see [`schema`] and `docs/formats/bolt.md`).
//! This module maps our state onto those buckets. A [`Backend`] is the immutable state at one applied entry,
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
//! Exporting takes two passes: [`Sizing`] computes the page layout and file size, then [`Encoding`] produces
//! the bytes. The caller chooses the step size of both. [`import`] does the reverse.
//!
//! # Invariants
//!
//! - Everything in a [`Backend`] is from the same applied entry.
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

use bytes::Bytes;
use kvorum_mvcc::{Stored, View};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::ids::LeaseId;
use kvorum_proto::{leasepb, raftpb};
use kvorum_storage::bolt::schema::{self, RevisionKey};
use kvorum_storage::segment::Damage;
use kvorum_v2_store::{LegacyStore, layout, snapshot};
use prost::Message as _;
use serde::Serialize;

use crate::cluster::{Member, STORAGE_VERSION, Version};
use crate::lease::Grants;
use crate::legacy_v2::has_v2_store;
use crate::read_view::ReadView;

pub use encode::{BackendError, Encoding, Sizing};
pub use v2_store::StoreError;

/// The replicated state at one applied entry, ready to be exported.
#[derive(Clone, Debug)]
pub struct Backend {
    view: ReadView,
    /// In bucket order.
    leases: Vec<leasepb::Lease>,
    /// The version of the server that will read the file.
    version: Version,
}

/// The first version that stores the term and the voters.
const WITH_TERM: Version = minor(5);
/// The first version that stores `storageVersion`.
const WITH_VERSION: Version = minor(6);

/// The storage version for a cluster version. The minimum is 3.5, which also applies while the cluster
/// version is undecided.
///
/// Source: etcd v3.7.1, `server/etcdserver/version/monitor.go` (`UpdateStorageVersionIfNeeded`),
/// `server/storage/schema/schema.go` (`UnsafeDetectSchemaVersion`).
#[must_use]
pub fn storage_version(cluster: Option<Version>) -> Version {
    let cluster = cluster.map_or(WITH_TERM, Version::of_cluster);
    cluster.clamp(WITH_TERM, STORAGE_VERSION)
}

const fn minor(minor: u64) -> Version {
    let (major, patch) = (3, 0);
    Version {
        major,
        minor,
        patch,
    }
}

/// An element of a database file, in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// The start of a bucket. All of etcd's buckets appear, sorted by name.
    Bucket(&'static [u8]),
    /// A pair of the current bucket, in key order.
    Pair {
        /// Never empty.
        key: Vec<u8>,
        /// May be empty.
        value: Bytes,
    },
}

/// Like [`Item`], but borrows key records instead of copying them.
#[derive(Clone, Debug)]
pub(crate) enum Piece<'a> {
    Item(Item),
    /// A record of the `key` bucket.
    Change { key: RevisionKey, pair: &'a [u8] },
}

/// The size of an [`Item`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Length {
    Bucket(&'static [u8]),
    /// Lengths in bytes.
    Pair { key: usize, value: usize },
}

impl Length {
    fn of(item: &Item) -> Self {
        match item {
            Item::Bucket(name) => Length::Bucket(name),
            Item::Pair { key, value } => Length::Pair {
                key: key.len(),
                value: value.len(),
            },
        }
    }
}

impl Backend {
    /// `view` and `grants` must be from the same entry.
    ///
    /// Leases are copied here, 24 bytes each. Read views are published once per batch of entries and
    /// do not contain them, so that puts do not pay for snapshots. A hundred thousand leases take
    /// about a millisecond, once per snapshot.
    pub(crate) fn from_view(view: ReadView, grants: &Grants) -> Self {
        Self {
            view,
            leases: leases(grants),
            version: STORAGE_VERSION,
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
    pub fn metadata(&self) -> raftpb::SnapshotMetadata {
        let membership = &self.view.cluster.roster;
        let learners = membership.members().filter(|member| member.is_learner);
        let conf_state = raftpb::ConfState {
            voters: membership.voters().map(id_of).collect(),
            learners: learners.map(id_of).collect(),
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
    pub fn version(&self) -> String {
        if self.version < WITH_VERSION {
            return String::new();
        }
        self.version.to_string()
    }

    /// Targets the format of etcd `version` (3.4 or later): omits newer fields and caps the cluster version.
    pub fn written_for(mut self, version: Version) -> Self {
        self.version = version.of_cluster().min(STORAGE_VERSION);
        self
    }

    /// Targets the format of the cluster version, which every member can read. etcd refuses to start on a
    /// file newer than itself.
    pub fn written_for_cluster(mut self) -> Self {
        self.version = storage_version(self.view.cluster.version);
        self
    }

    /// The Raft snapshot that etcd stores and sends along with the database. It holds the membership as a v2
    /// store and, for 3.4 and 3.5, clients' v2 data.
    pub fn raft_snapshot(&self) -> raftpb::Snapshot {
        let mut store = v2_store::encode(&self.view.cluster.roster, self.cluster_version());
        if let Some(legacy) = self.legacy_v2() {
            snapshot::encode_into(&mut store, legacy.pairs());
        } else if has_v2_store(Some(self.version)) && self.keys().change(layout::INDEX).is_some() {
            snapshot::encode_into(&mut store, self.keys());
        }
        raftpb::Snapshot {
            data: Some(store.to_string().into()),
            metadata: Some(self.metadata()),
        }
    }

    /// All items in file order. An error means that a segment is corrupt and the process must stop.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = Result<Piece<'_>, Damage>> + Send {
        let wrap = |item: Item| Ok(Piece::Item(item));
        self.before_keys()
            .chain(bucket(schema::KEY, []))
            .map(wrap)
            .chain(self.changes())
            .chain(self.behind_keys().map(wrap))
    }

    /// The lengths of all items. Checksums are not verified, so lengths of corrupt records may be wrong.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = Result<Length, Damage>> + Send {
        let measure = |item: Item| Ok(Length::of(&item));
        self.before_keys()
            .chain(bucket(schema::KEY, []))
            .map(measure)
            .chain(self.lengths_of_changes())
            .chain(self.behind_keys().map(measure))
    }

    fn lengths_of_changes(&self) -> impl Iterator<Item = Result<Length, Damage>> + Send {
        self.view.keys.stored_lengths().map(|stored| {
            let stored = stored?;
            Ok(Length::Pair {
                key: RevisionKey::bytes(stored.is_tombstone),
                value: stored.pair_bytes,
            })
        })
    }

    /// All items except the `key` bucket.
    pub fn items_without_keys(&self) -> impl Iterator<Item = Item> {
        self.before_keys().chain(self.behind_keys())
    }

    fn before_keys(&self) -> impl Iterator<Item = Item> + Send {
        let auth = &self.view.cluster.auth;
        bucket(schema::ALARM, self.alarms())
            .chain(bucket(schema::AUTH, self.auth()))
            .chain(bucket(schema::AUTH_ROLES, sorted(auth.export_roles())))
            .chain(bucket(schema::AUTH_USERS, sorted(auth.export_users())))
            .chain(bucket(schema::CLUSTER, self.cluster()))
    }

    fn behind_keys(&self) -> impl Iterator<Item = Item> + Send {
        bucket(schema::LEASE, self.leases.iter().map(lease))
            .chain(bucket(schema::MEMBERS, self.members()))
            .chain(bucket(schema::MEMBERS_REMOVED, self.removed()))
            .chain(bucket(schema::META, self.meta()))
    }

    fn alarms(&self) -> Vec<Item> {
        let raised = self.view.cluster.alarms.list(AlarmType::None as i32);
        sorted(raised.iter().map(|alarm| (alarm.encode_to_vec(), vec![])))
    }

    /// etcd stores only the revision until authentication is enabled.
    ///
    /// Source: etcd v3.7.1, `server/auth/store.go` (`NewAuthStore`).
    fn auth(&self) -> Vec<Item> {
        let status = self.view.cluster.auth.status();
        let enabled = status
            .enabled
            .then(|| (schema::auth::ENABLED.to_vec(), schema::auth::ON.to_vec()));
        let revision = schema::number(status.revision).to_vec();
        let revision = (schema::auth::REVISION.to_vec(), revision);
        sorted(enabled.into_iter().chain([revision]))
    }

    /// Capped, because a server rejects a cluster version newer than its own.
    fn cluster_version(&self) -> Option<Version> {
        let version = self.view.cluster.version;
        version.map(|version| version.min(self.version))
    }

    fn cluster(&self) -> Vec<Item> {
        let cluster = &self.view.cluster;
        let version = self.cluster_version().map(|version| {
            let key = schema::cluster::CLUSTER_VERSION.to_vec();
            (key, version.to_string().into_bytes())
        });
        let downgrade = cluster.downgrade.target.as_deref();
        let downgrade = downgrade.filter(|target| self.knows_downgrade(target));
        let downgrade = downgrade.map(|target| {
            let running = RunningDowngrade {
                target_version: target,
                enabled: true,
            };
            (schema::cluster::DOWNGRADE.to_vec(), json(&running))
        });
        sorted(version.into_iter().chain(downgrade))
    }

    /// A server older than the target of a running downgrade refuses to start.
    fn knows_downgrade(&self, target: &str) -> bool {
        let target = target.parse::<Version>();
        target.map_or(self.version == STORAGE_VERSION, |it| it <= self.version)
    }

    fn changes(&self) -> impl Iterator<Item = Result<Piece<'_>, Damage>> + Send {
        self.view.keys.stored().map(|stored| {
            let stored = stored?;
            Ok(Piece::Change {
                key: revision_key(&stored),
                pair: stored.pair,
            })
        })
    }

    fn members(&self) -> Vec<Item> {
        let members = self.view.cluster.roster.members();
        sorted(members.map(|member| {
            let key = schema::member_key(member.id());
            (key.into_bytes(), member.context())
        }))
    }

    fn removed(&self) -> Vec<Item> {
        let removed = self.view.cluster.roster.removed();
        sorted(removed.map(|id| {
            let key = schema::member_key(id);
            (key.into_bytes(), schema::REMOVED.to_vec())
        }))
    }

    fn meta(&self) -> Vec<Item> {
        use schema::meta;
        let ReadView {
            keys,
            applied,
            term,
            ..
        } = &self.view;
        let consistent = schema::number(applied.0).to_vec();
        let mut pairs = vec![(meta::CONSISTENT_INDEX, consistent)];
        if self.version >= WITH_TERM {
            pairs.push((meta::TERM, schema::number(term.0).to_vec()));
            pairs.push((meta::CONF_STATE, self.conf_state()));
        }
        if self.version >= WITH_VERSION {
            pairs.push((meta::STORAGE_VERSION, self.version().into_bytes()));
        }
        // -1: nothing was ever compacted.
        if keys.compact_revision() >= 0 {
            let compacted = RevisionKey {
                main: keys.compact_revision(),
                sub: 0,
                tombstone: false,
            };
            pairs.push((meta::SCHEDULED_COMPACT, compacted.encode()));
            pairs.push((meta::FINISHED_COMPACT, compacted.encode()));
        }
        sorted(pairs.into_iter().map(|(key, value)| (key.to_vec(), value)))
    }

    /// Derived from the membership, which changes in the same entry as Raft's configuration.
    fn conf_state(&self) -> Vec<u8> {
        let membership = &self.view.cluster.roster;
        let learners = membership.members().filter(|member| member.is_learner);
        json(&ConfState {
            voters: membership.voters().map(id_of).collect(),
            learners: learners.map(id_of).collect(),
            auto_leave: false,
        })
    }
}

/// `raftpb.ConfState` as etcd 3.7.1 serializes it. Joint consensus is never used, so its two lists are
/// omitted and `auto_leave` is false.
#[derive(Serialize)]
struct ConfState {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    auto_leave: bool,
}

/// Source: etcd v3.7.1, `server/etcdserver/version/downgrade.go` (`DowngradeInfo`).
#[derive(Serialize)]
struct RunningDowngrade<'a> {
    #[serde(rename = "target-version")]
    target_version: &'a str,
    enabled: bool,
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("strings and numbers always serialize")
}

fn revision_key(stored: &Stored<'_>) -> RevisionKey {
    RevisionKey {
        main: stored.mod_revision.main,
        sub: stored.mod_revision.sub,
        tombstone: stored.is_tombstone,
    }
}

fn id_of(member: &Member) -> u64 {
    member.id().0
}

fn leases(grants: &Grants) -> Vec<leasepb::Lease> {
    let mut leases = Vec::with_capacity(grants.len());
    leases.extend(grants.iter().map(|(id, grant)| leasepb::Lease {
        id: id.0,
        ttl: grant.ttl_seconds,
        remaining_ttl: grant.remaining_seconds,
    }));
    // Bucket keys sort like unsigned integers, so negative IDs come last.
    let negative = leases.partition_point(|lease| lease.id < 0);
    leases.rotate_left(negative);
    leases
}

fn lease(lease: &leasepb::Lease) -> Item {
    Item::Pair {
        key: schema::lease_key(LeaseId(lease.id)).to_vec(),
        value: lease.encode_to_vec().into(),
    }
}

fn bucket(
    name: &'static [u8],
    pairs: impl IntoIterator<Item = Item>,
) -> impl Iterator<Item = Item> {
    std::iter::once(Item::Bucket(name)).chain(pairs)
}

fn sorted(pairs: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Vec<Item> {
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort_unstable();
    let item = |(key, value): (Vec<u8>, Vec<u8>)| Item::Pair {
        key,
        value: value.into(),
    };
    pairs.into_iter().map(item).collect()
}
