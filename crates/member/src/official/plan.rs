//! Works out what a takeover has to do and what stands in its way, without writing anything.

use std::borrow::Cow;
use std::path::Path;

use kvorum_mvcc::RECORD_OVERHEAD_BYTES;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::Entry;
use kvorum_storage::vfs::{Vfs, VfsFile};
use kvorum_storage::wal::RecoveredRaftState;
use prost::Message;

use super::database::{EtcdDatabase, for_each_record};
use super::v2_data::{self, V2DataPolicy};
use super::{ConversionError, SNAP, is_used, lineage, membership, space};
use crate::alarm::Alarms;
use crate::backend::import::BackendMetadata;
use crate::cluster::{Membership, MembershipChange};
use crate::legacy_v2::has_v2_store;
use crate::quota::Quota;

/// A database with corrected metadata, and the committed entries to replay on top of it.
pub(crate) struct PlannedImport<'a, F> {
    pub(super) database: EtcdDatabase<F>,
    pub(super) entries: Cow<'a, [Entry]>,
    /// Each reason why the import cannot be done.
    pub(crate) obstacles: Vec<ConversionError>,
}

/// Returns `None` if the database is not needed.
pub(crate) fn plan_takeover<'a, V: Vfs>(
    vfs: &V,
    member: &Path,
    database: Result<EtcdDatabase<V::File>, ConversionError>,
    recovered: &'a RecoveredRaftState,
    v2: V2DataPolicy,
) -> Result<Option<PlannedImport<'a, V::File>>, ConversionError> {
    let database = database.and_then(|database| database.or_received_snapshot(vfs, recovered));
    let Some(mut database) = lineage::select_database(vfs, member, database, recovered)? else {
        return Ok(None);
    };
    let snap = member.join(SNAP);
    let (v2_store, members) = v2_data::read_snap_file(vfs, &snap, recovered)?;
    let cluster = &database.imported.cluster;
    let mut log = Cow::Borrowed(recovered);
    if let Some(members) = members.as_ref().filter(|_| has_v2_store(cluster.version)) {
        for at in membership::find_rejected_learners(&log.entries, members, &cluster.membership) {
            // Our apply would add the learner that etcd has rejected. An empty entry keeps the log without a gap.
            let entry = &mut log.to_mut().entries[at];
            (entry.r#type, entry.data) = (None, None);
        }
    }
    let mut obstacles = Vec::new();
    let start = (v2_store, members.clone().unwrap_or_default());
    let legacy_v2 = v2_data::rebuild_v2_store(start, &snap, &log, &database.imported, v2);
    let legacy_v2 = legacy_v2.unwrap_or_else(|error| {
        obstacles.push(error);
        None
    });
    if log.snapshot.index() == 0 && database.is_blank()? {
        // The log has everything. It is replayed here only if the running member would get another result.
        let is_plain_replay = legacy_v2.is_none() && matches!(log, Cow::Borrowed(_));
        if obstacles.is_empty() && (is_plain_replay || log.hard_state.commit() == 0) {
            return Ok(None);
        }
        database.imported = BackendMetadata::default();
    }
    database.imported.cluster.legacy_v2 = legacy_v2;
    match database.check_version_and_wal_match(&log) {
        Ok(term) => database.imported.term = term,
        Err(error) => obstacles.push(error),
    }
    let (applied, commit) = (database.imported.applied.0, log.hard_state.commit());
    // After a restore, the database may still list the members of the old cluster, whatever its version.
    let is_unused = !is_used(&log);
    let later = log.entries.partition_point(|it| it.index() <= applied);
    if let Some(members) = members.filter(|_| database.is_before_3_6 || is_unused) {
        match membership::replay_membership(members, &log.entries[..later]) {
            Ok(members) => database.imported.cluster.membership = members,
            Err(reason) => {
                let file = database.path.clone();
                obstacles.push(ConversionError::Entry { file, reason });
            }
        }
    }
    if database.is_before_3_6 {
        rewind_alarms(&mut database.imported.cluster.alarms, &log.entries[..later]);
    }
    // The commit index in the WAL can be behind the database, in which case there is nothing to replay.
    let replayed = later..later.max(log.entries.partition_point(|it| it.index() <= commit));
    let entries = match log {
        Cow::Borrowed(log) => Cow::Borrowed(&log.entries[replayed]),
        Cow::Owned(log) => Cow::Owned(log.entries[replayed].to_vec()),
    };
    let entries_bytes = entries.iter().map(|entry| entry.data().len() as u64).sum();
    let (path, reader) = (&database.path, &database.reader);
    if let Err(error) = space::check_space_for_import(vfs, member, path, reader, entries_bytes) {
        // A running server can disturb the exact estimate. The size of the file has to do then.
        let is_undecided = matches!(error, ConversionError::Database { .. });
        obstacles.push(error);
        if is_undecided {
            let bytes = reader.database_bytes().saturating_add(entries_bytes);
            obstacles.extend(space::check_free_space(vfs, member, bytes).err());
        }
    }
    Ok(Some(PlannedImport {
        database,
        entries,
        obstacles,
    }))
}

/// Sets the alarms that `applied` mention to their state at its end. etcd 3.4 and early 3.5 save the end of an alarm without
/// their applied index, so a replay would carry out the writes that the alarm had refused.
fn rewind_alarms(alarms: &mut Alarms, applied: &[Entry]) {
    let normal = applied.iter().filter(|it| it.r#type.unwrap_or(0) == 0);
    for data in normal.filter_map(|it| it.data.clone()) {
        let payload = InternalRaftRequest::decode(data).map(|it| it.payload);
        if let Ok(Some(Payload::Alarm(request))) = payload {
            let (member, kind) = (MemberId(request.member_id), request.alarm);
            match request.action() {
                AlarmAction::Activate => _ = alarms.activate(member, kind),
                AlarmAction::Deactivate => _ = alarms.deactivate(member, kind),
                AlarmAction::Get => {}
            }
        }
    }
}

impl<F: VfsFile> PlannedImport<'_, F> {
    /// The members after the import.
    pub(crate) fn membership(&self) -> Membership {
        let mut members = self.database.imported.cluster.membership.clone();
        for entry in &*self.entries {
            membership::apply_conf_change(&mut members, entry);
        }
        members
    }

    /// Leaves the entries from the first learner on that etcd may have refused. The running member knows the limit. It
    /// cannot replay the log of a release with a v2 store, in which [`membership::find_rejected_learners`] has decided.
    pub(super) fn leave_limited_learners_to_the_member(&mut self) {
        let first =
            (self.entries.iter()).position(|it| MembershipChange::limited_learner(it).is_some());
        if let Some(first) = first.filter(|_| !has_v2_store(self.database.imported.cluster.version))
        {
            self.entries.to_mut().truncate(first);
        }
    }

    /// The bytes of the database that will count against the quota, and whether writes have stopped already. Returns `None`
    /// if the file is too small to fill the `quota`, or cannot be read.
    pub(crate) fn measure<V: Vfs<File = F>>(&self, vfs: &V, quota: Quota) -> Option<(u64, bool)> {
        if !quota.is_used_up_by(2 * self.database.reader.database_bytes()) {
            return None;
        }
        let database = EtcdDatabase::open_at(vfs, self.database.path.clone()).ok()?;
        let mut bytes = 0;
        let counted = for_each_record(&database.path, &database.reader, |record| {
            bytes += record.stored.len() as u64 + RECORD_OVERHEAD_BYTES;
            Ok(())
        });
        let alarms = &database.imported.cluster.alarms;
        counted
            .ok()
            .map(|()| (bytes, alarms.is_raised(AlarmType::Nospace)))
    }

    /// Finds the damage that only the import itself would meet.
    pub(crate) fn scan<V: Vfs<File = F>>(&self, vfs: &V) -> Result<i64, ConversionError> {
        // By now, a running server may have reused the pages of the state that was opened first.
        EtcdDatabase::open_at(vfs, self.database.path.clone())?.scan_revision()
    }
}
