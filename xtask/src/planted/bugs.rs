//! The list of planted bugs.

use super::Bug;

/// `BUG` expands to an expression that is true when the bug is enabled.
pub(super) const BUGS: &[Bug] = &[
    Bug {
        name: "a transfer outlasts the log in memory",
        file: "member/src/consensus/retention.rs",
        drill: Some("liveness"),
        change: (
            "(is_advancing || may_return) &&",
            "!BUG && (is_advancing || may_return) &&",
        ),
    },
    Bug {
        name: "the WAL drops a transfer's entries",
        file: "storage/src/wal/log.rs",
        drill: Some("liveness"),
        change: ("let is_held = has_room", "let is_held = !BUG && has_room"),
    },
    Bug {
        name: "apply does not check permissions",
        file: "member/src/apply/machine.rs",
        drill: None,
        change: (
            "access.check_request(&payload, Some(&self.state.grants))?;",
            "if !BUG { access.check_request(&payload, Some(&self.state.grants))?; }",
        ),
    },
    Bug {
        name: "a permission on the first key of a range covers all of it",
        file: "member/src/auth/access.rs",
        drill: None,
        change: (
            "=> next = end,",
            "=> if BUG { return true } else { next = end },",
        ),
    },
    Bug {
        name: "a checkpoint is opened without its permissions",
        file: "member/src/auth/store.rs",
        drill: None,
        change: (
            "self.roles.insert(name, Arc::new(role));",
            "self.roles.insert(name, Arc::new(if BUG { Default::default() } else { role }));",
        ),
    },
    Bug {
        name: "a backup gets uncommitted entries",
        file: "member/src/core/steps.rs",
        drill: None,
        change: (
            "WalInput::Append(append) => self.log.append(append),",
            "WalInput::Append(append) => { if BUG { let revision = self.apply.read_view().keys.current_revision(); self.outputs.push_back(CoreOutput::Notice(ApplyEffect::Entries(append.entries.iter().map(|entry| apply::AppliedEntry { entry: entry.clone(), revision, checksums: Default::default() }).collect()))); } self.log.append(append) }",
        ),
    },
    Bug {
        name: "a successor reuses the old ID",
        file: "member/src/admission/applicant.rs",
        drill: Some("joins"),
        change: (
            "self.votes = Some(votes);",
            "self.votes = Some(votes); if BUG && let Some(old) = predecessor { self.request.member = old.clone(); }",
        ),
    },
    Bug {
        name: "a member with another history is replaced",
        file: "member/src/admission/applicant.rs",
        drill: Some("joins"),
        change: (
            "OtherHistory { .. }), _) => false,",
            "OtherHistory { .. }), _) => BUG,",
        ),
    },
    Bug {
        name: "a removed member returns",
        file: "member/src/admission/applicant.rs",
        drill: Some("joins"),
        change: (
            "None if self.votes.is_none()",
            "None if !BUG && self.votes.is_none()",
        ),
    },
    Bug {
        name: "a learner comes back as a voter",
        file: "member/src/admission/applicant.rs",
        drill: Some("joins"),
        change: ("|old| !old.is_learner", "|old| BUG || !old.is_learner"),
    },
    Bug {
        name: "a restarted applicant forgets that it voted",
        file: "member/src/admission/applicant.rs",
        drill: Some("joins"),
        change: (
            "self.votes == Some(true)",
            "(!BUG && self.votes == Some(true))",
        ),
    },
    Bug {
        name: "a voter is removed without a free learner slot",
        file: "member/src/admission/leader.rs",
        drill: Some("joins"),
        change: ("|old| old.is_learner", "|old| BUG || old.is_learner"),
    },
    Bug {
        name: "the leader does not call the applicant back",
        file: "member/src/admission/leader.rs",
        drill: Some("joins"),
        change: (
            "= &self.callback_error {",
            "= &self.callback_error && !BUG {",
        ),
    },
    Bug {
        name: "a successor keeps the old WAL",
        file: "member/src/admission/files.rs",
        drill: Some("joins"),
        change: (
            "return name.ends_with(\".wal\")",
            "return !BUG && name.ends_with(\".wal\")",
        ),
    },
    Bug {
        name: "a leader counts its own copy before it is synced",
        file: "member/src/consensus/driver/ready.rs",
        drill: None,
        change: (
            "if self.pending_appends.is_empty() {",
            "if BUG || self.pending_appends.is_empty() {",
        ),
    },
    Bug {
        name: "a follower acknowledges before its sync",
        file: "member/src/consensus/driver/ready.rs",
        drill: None,
        change: (
            "!matches!(\n        message.msg_type,",
            "!BUG && !matches!(\n        message.msg_type,",
        ),
    },
    Bug {
        name: "a repair clears the vote",
        file: "member/src/repair/staging.rs",
        drill: Some("repairs"),
        change: (
            "(before.term, before.vote)",
            "(before.term, if BUG { Some(0) } else { before.vote })",
        ),
    },
    Bug {
        name: "a repair drops the entries after the peer's state",
        file: "member/src/repair/staging.rs",
        drill: Some("repairs"),
        change: (
            "log_snapshot_record(&mut wal, &manifest, &membership)?;",
            "log_snapshot_record(&mut wal, &manifest, &membership)?; if BUG { use kvorum_storage::wal as w; let path = member.join(\"wal\"); let old = w::read(vfs, &path).map_err(ConversionError::Log)?; if !old.entries.is_empty() { remove_directory(vfs, &path)?; let options = w::WalOptions { zero_fill_bytes: 0, ..Default::default() }; wal = w::create(vfs, &path, old.metadata, options).map_err(ConversionError::Log)?; wal.log.append_received_snapshot(AppendTicket(1), &old.snapshot, HardState { commit: old.snapshot.index, ..old.hard_state }); sync_wal(&mut wal)?; } }",
        ),
    },
    Bug {
        name: "a repair takes a state from before the diverged entry",
        file: "member/src/repair/plan.rs",
        drill: Some("repairs"),
        change: (
            "=> start.max(index.0),",
            "=> if BUG { start } else { start.max(index.0) },",
        ),
    },
    Bug {
        name: "a diverged member sends its state for a repair",
        file: "member/src/repair/offer.rs",
        drill: Some("repairs"),
        change: ("if is_disputed ||", "if (is_disputed && !BUG) ||"),
    },
    Bug {
        name: "a WAL that lost its tail is repaired",
        file: "member/src/repair/plan.rs",
        drill: Some("repairs"),
        change: ("if manifest.is_some() {", "if manifest.is_some() && !BUG {"),
    },
    Bug {
        name: "a recovery chooses the survivor by commit index",
        file: "member/src/recovery/plan.rs",
        drill: Some("recoveries"),
        change: (
            "index: status.last.0",
            "index: if BUG { status.committed.0 } else { status.last.0 }",
        ),
    },
    Bug {
        name: "a crash during a recovery skips the revision bump",
        file: "member/src/recovery/survivor.rs",
        drill: Some("recoveries"),
        change: (
            "replay.apply_entries(&self.removals)?;",
            "replay.apply_entries(&self.removals)?; if BUG { let hard_state = Some(HardState { commit: Some(replay.state().applied_index().0), ..self.log.hard_state }); wal.log.append(kvorum_storage::wal::WalAppend { ticket: AppendTicket(0), hard_state, entries: self.removals.clone(), must_sync: true }); sync_wal(&mut wal)?; }",
        ),
    },
    Bug {
        name: "a new member does not get the revision bump of a recovery",
        file: "member/src/checkpoint/stream/sending.rs",
        drill: Some("recoveries"),
        change: (
            "let (mut image, segments) = state.keys().export_segments(first);",
            "let (mut image, segments) = state.keys().export_segments(first); if BUG { image.compact_revision %= 1_000_000_000; }",
        ),
    },
    Bug {
        name: "a recovery token works twice",
        file: "member/src/recovery/plan.rs",
        drill: Some("recoveries"),
        change: (
            "last.term, last.index];",
            "last.term, last.index].map(|part| if BUG { ids.node.0 } else { part });",
        ),
    },
    Bug {
        name: "a recovery reuses the terms of lost members",
        file: "member/src/recovery/survivor.rs",
        drill: Some("recoveries"),
        change: (
            "log.hard_state.term() + TERM_BUMP",
            "log.hard_state.term() + if BUG { 0 } else { TERM_BUMP }",
        ),
    },
    Bug {
        name: "the vote is not persisted",
        file: "member/src/consensus/convert.rs",
        drill: Some("elections"),
        change: (
            "vote: Some(state.vote),",
            "vote: Some(if BUG { 0 } else { state.vote }),",
        ),
    },
    Bug {
        name: "a leader answers reads without confirming leadership",
        file: "member/src/consensus/driver.rs",
        drill: None,
        change: (
            "if let Err(reason) = self.reads.push(self.now, token) {",
            "if BUG && self.is_leader() { let index = LogIndex(self.node.raft.raft_log.committed); self.outputs.push_back(ConsensusOutput::ReadReady { tokens: vec![token], index }); } else if let Err(reason) = self.reads.push(self.now, token) {",
        ),
    },
    Bug {
        name: "a stale read index response confirms the next round",
        file: "member/src/consensus/reads.rs",
        drill: Some("links"),
        change: (
            "|round| round.context == context",
            "|round| round.context == context || (BUG && round.context.get(..17) == context.get(..17))",
        ),
    },
    Bug {
        name: "a learner counts in the quorum",
        file: "member/src/consensus/convert.rs",
        drill: None,
        change: (
            "eraftpb::ConfChangeType::AddLearnerNode,\n    };",
            "if BUG { eraftpb::ConfChangeType::AddNode } else { eraftpb::ConfChangeType::AddLearnerNode },\n    };",
        ),
    },
    Bug {
        name: "a refused membership change reaches raft",
        file: "member/src/apply/cluster.rs",
        drill: Some("membership"),
        change: (
            "node_id: Some(0),",
            "node_id: if BUG { wire.node_id } else { Some(0) },",
        ),
    },
    Bug {
        name: "a membership change from before a snapshot is applied again",
        file: "member/src/consensus/driver/inputs.rs",
        drill: Some("snapshots"),
        change: (
            "if index <= self.conf_snapshot_index {",
            "if !BUG && index <= self.conf_snapshot_index {",
        ),
    },
    Bug {
        name: "entries covered by a snapshot are applied again",
        file: "member/src/consensus/driver/ready.rs",
        drill: Some("snapshots"),
        change: (
            "self.commit_queue.clear();",
            "if !BUG {\n            self.commit_queue.clear();\n        }",
        ),
    },
    Bug {
        name: "a snapshot forgets the leases",
        file: "member/src/apply/machine.rs",
        drill: None,
        change: (
            "self.state = new.state;",
            "self.state = new.state;\n        if BUG {\n            self.state.grants = crate::lease::LeaseTable::new();\n        }",
        ),
    },
    Bug {
        name: "leases restored from a snapshot never expire",
        file: "member/src/apply/machine.rs",
        drill: None,
        change: (
            "ApplyEffect::Lease(leases),",
            "if BUG { ApplyEffect::MembershipChanged } else { ApplyEffect::Lease(leases) },",
        ),
    },
    Bug {
        name: "the state depends on whether a client awaits the reply",
        file: "member/src/apply/machine.rs",
        drill: None,
        change: (
            "Payload::Put(request) => {",
            "Payload::Put(mut request) => {\n                if BUG && reply.needs_reply && request.lease != 0 {\n                    request.lease = 0;\n                }",
        ),
    },
    Bug {
        name: "a forwarded proposal enters the log twice",
        file: "member/src/consensus/driver/inputs.rs",
        drill: None,
        change: (
            "            (entry.index, entry.term) = (0, 0);\n",
            "            (entry.index, entry.term) = (0, 0);\n            if BUG {\n                self.queue_proposal(RequestId(0), entry.clone());\n            }\n",
        ),
    },
    Bug {
        name: "a deposed leader's revoke is forwarded",
        file: "member/src/consensus/driver/ready.rs",
        drill: Some("links"),
        change: (
            "if proposal.required_term.is_some() && proposal.required_term != leader_term {",
            "if !BUG && proposal.required_term.is_some() && proposal.required_term != leader_term {",
        ),
    },
    Bug {
        name: "a keep-alive does not confirm leadership",
        file: "member/src/lease/deadlines.rs",
        drill: None,
        change: (
            "self.outputs\n            .push_back(LeaseOutput::Confirm(self.last_round));",
            "if BUG { self.on_leadership_confirmed(now, self.last_round); } else { self.outputs.push_back(LeaseOutput::Confirm(self.last_round)); }",
        ),
    },
    Bug {
        name: "a new leader does not refresh lease TTLs",
        file: "member/src/lease/deadlines.rs",
        drill: None,
        change: (
            "(now + remaining + self.election_timeout, *id)",
            "(now + if BUG { remaining.min(self.election_timeout) } else { remaining + self.election_timeout }, *id)",
        ),
    },
    Bug {
        name: "a hard state is written before the snapshot it depends on",
        file: "storage/src/wal/log.rs",
        drill: Some("snapshots"),
        change: (
            "self.add_record_to_group(|group| group.write_snapshot(snapshot));",
            "if BUG && let Some(state) = hard_state.clone() {\n            self.append_hard_state(state);\n        }\n        self.add_record_to_group(|group| group.write_snapshot(snapshot));",
        ),
    },
    Bug {
        name: "a group is written but not synced",
        file: "storage/src/wal/executor.rs",
        drill: None,
        change: (
            "file.append_through(offset, bytes)",
            "(if BUG { file.write_at(offset, bytes) } else { file.append_through(offset, bytes) })",
        ),
    },
    Bug {
        name: "durability is reported before the job is done",
        file: "storage/src/wal/log.rs",
        drill: None,
        change: (
            "self.foreground = Some(InFlightForegroundJob::Write { id, ticket });",
            "let ticket = if BUG { self.report_persisted(ticket); None } else { ticket };\n            self.foreground = Some(InFlightForegroundJob::Write { id, ticket });",
        ),
    },
    Bug {
        name: "truncating a torn tail drops a complete record",
        file: "storage/src/wal/replay.rs",
        drill: None,
        change: (
            "Some(torn.map_err(|damage| file.damaged_at(offset, damage))?)",
            "{ if BUG { self.entries.pop(); } Some(torn.map_err(|damage| file.damaged_at(offset, damage))?) }",
        ),
    },
    Bug {
        name: "the directory is not synced after a new file",
        file: "storage/src/wal/executor.rs",
        drill: None,
        change: (
            "let synced = self.vfs.sync_directory(&self.directory);",
            "let synced = if BUG { Ok(()) } else { self.vfs.sync_directory(&self.directory) };",
        ),
    },
    Bug {
        name: "the last group is not written again after a failed sync",
        file: "storage/src/wal/mod.rs",
        drill: None,
        change: (
            "file.write_through(offset as u64, chunk).map_err(failed)?;",
            "if !BUG { file.write_through(offset as u64, chunk).map_err(failed)?; }",
        ),
    },
    Bug {
        name: "a lease ends one tick early",
        file: "member/src/lease/deadlines.rs",
        drill: None,
        change: ("let has_expired = ", "let has_expired = BUG || "),
    },
    Bug {
        name: "a lease ends one tick early",
        file: "member/src/lease/deadlines.rs",
        drill: None,
        change: (
            "if end > now {\n                break;",
            "if end > now + Duration::from_millis(if BUG { 100 } else { 0 }) {\n                break;",
        ),
    },
    Bug {
        name: "a keep-alive is granted while the revoke is in the log",
        file: "member/src/lease/deadlines.rs",
        drill: Some("snapshots"),
        change: (
            "self.leases[&id].expiry <= now;",
            "self.leases[&id].expiry <= now || BUG;",
        ),
    },
    Bug {
        name: "a keep-alive is granted while the revoke is in the log",
        file: "member/src/lease/deadlines.rs",
        drill: Some("snapshots"),
        change: (
            "if lease.expiry <= now {\n            return;",
            "if !BUG && lease.expiry <= now {\n            return;",
        ),
    },
    Bug {
        name: "leases expire while keep-alives wait for the leader",
        file: "member/src/lease/deadlines.rs",
        drill: Some("liveness"),
        change: (
            "let now = self.clock.advance(now, self.clock_limit());",
            "if BUG && matches!(input, LeaseInput::ConfirmedBeforeApply { .. }) { return; } let now = if BUG { now } else { self.clock.advance(now, self.clock_limit()) };",
        ),
    },
    Bug {
        name: "proposals lost with a leader wait for their timeout",
        file: "member/src/consensus/submitted.rs",
        drill: Some("liveness"),
        change: ("if term > self.term {", "if !BUG && term > self.term {"),
    },
    Bug {
        name: "a hung disk goes unnoticed",
        file: "member/src/consensus/disk_health.rs",
        drill: Some("liveness"),
        change: ("|| !is_writing {", "|| !is_writing || BUG {"),
    },
    Bug {
        name: "a leader hands over without a quorum of working disks",
        file: "member/src/consensus/disk_health.rs",
        drill: Some("liveness"),
        change: (
            "&& write.is_bypassed();",
            "&& (BUG || write.is_bypassed());",
        ),
    },
    Bug {
        name: "there is no pause between handovers",
        file: "member/src/consensus/disk_health.rs",
        drill: Some("liveness"),
        change: ("now >= last + pause", "BUG || now >= last + pause"),
    },
    Bug {
        name: "all members refuse clients in a shared stall",
        file: "member/src/consensus/disk_health.rs",
        drill: Some("liveness"),
        change: (
            "else if self.write.is_bypassed() {",
            "else if BUG || self.write.is_bypassed() {",
        ),
    },
    Bug {
        name: "a leader with a saturated link stays",
        file: "member/src/consensus/link_health.rs",
        drill: Some("liveness"),
        change: ("|_| is_full)", "|_| !BUG && is_full)"),
    },
    Bug {
        name: "a leader takes hung disks for a saturated link",
        file: "member/src/consensus/link_health.rs",
        drill: Some("liveness"),
        change: (
            "self.troubled_at.contains_key",
            "!BUG && self.troubled_at.contains_key",
        ),
    },
    Bug {
        name: "a watch skips its first revision",
        file: "mvcc/src/watch/hub.rs",
        drill: None,
        change: (
            "requested => (requested, requested)",
            "requested => (requested + i64::from(BUG), requested)",
        ),
    },
    Bug {
        name: "a watch message contains a partial transaction",
        file: "mvcc/src/watch/live.rs",
        drill: None,
        change: (
            "event_indices.extend(matched.iter().map(|(_, index)| *index));",
            "event_indices.extend(matched.iter().map(|(_, index)| *index)); if BUG { let last = event_indices.split_off(event_indices.len() - 1); for index in std::mem::replace(&mut event_indices, last) { self.deliver_to_target(matched[0].0, MatchedEvents::InPage(&mut page, &[index]))?; } }",
        ),
    },
    Bug {
        name: "a compaction drops the newest version of a key",
        file: "mvcc/src/compaction.rs",
        drill: None,
        change: (
            "remove_changes_before(key, limit, false,",
            "remove_changes_before(key, limit, BUG && limit.main < compacted,",
        ),
    },
    Bug {
        name: "a read does not wait until its index is applied",
        file: "member/src/apply/machine.rs",
        drill: None,
        change: (
            "if *first.key() > self.state.applied {",
            "if !BUG && *first.key() > self.state.applied {",
        ),
    },
    Bug {
        name: "a proposal enters the log twice",
        file: "member/src/core.rs",
        drill: None,
        change: (
            "CoreInput::Propose(proposals) => consensus::ConsensusInput::Propose(proposals),",
            "CoreInput::Propose(proposals) => consensus::ConsensusInput::Propose(if BUG { [proposals.clone(), proposals].concat() } else { proposals }),",
        ),
    },
    Bug {
        name: "a segment is not synced before its checkpoint",
        file: "storage/src/checkpoint/directory.rs",
        drill: None,
        change: (
            "file.sync()\n            .map_err(|error| disk_error(&name, \"syncing\", error))",
            "if BUG {\n            return Ok(());\n        }\n        file.sync().map_err(|error| disk_error(&name, \"syncing\", error))",
        ),
    },
    Bug {
        name: "the directory is not synced after a new manifest",
        file: "storage/src/checkpoint/directory.rs",
        drill: None,
        change: (
            ".map_err(|error| disk_error(&temp_name, \"renaming\", error))?;\n        self.sync_directory()",
            ".map_err(|error| disk_error(&temp_name, \"renaming\", error))?;\n        if BUG {\n            return Ok(());\n        }\n        self.sync_directory()",
        ),
    },
    Bug {
        name: "a manifest is replaced before its last segment is written",
        file: "member/src/checkpoint/machine.rs",
        drill: None,
        change: (
            "segments.all(|id| self.files.contains_key(id))\n    }",
            "segments.all(|id| BUG || self.files.contains_key(id))\n    }",
        ),
    },
    Bug {
        name: "a checkpoint overstates its log index by one",
        file: "member/src/checkpoint/seal.rs",
        drill: None,
        change: (
            "index: apply.applied_index(),",
            "index: kvorum_proto::ids::LogIndex(apply.applied_index().0 + u64::from(BUG)),",
        ),
    },
    Bug {
        name: "a checkpoint forgets the leases",
        file: "member/src/backend/mod.rs",
        drill: None,
        change: (
            "bucket_items(schema::LEASE, self.leases.iter().map(lease_item))",
            "bucket_items(schema::LEASE, self.leases.iter().filter(|_| !BUG).map(lease_item))",
        ),
    },
    Bug {
        name: "a segment merge drops tombstones that older files need",
        file: "mvcc/src/segment_encoder.rs",
        drill: None,
        change: (
            "let is_needed = is_tombstone && !self.is_oldest;",
            "let is_needed = !BUG && is_tombstone && !self.is_oldest;",
        ),
    },
    Bug {
        name: "a segment merge omits the newest records",
        file: "mvcc/src/segment_encoder.rs",
        drill: None,
        change: (
            "let kept = self.kept.iter()",
            "if BUG && let Some(last) = self.kept.last_mut() {\n                    *last = 0;\n                }\n                let kept = self.kept.iter()",
        ),
    },
    Bug {
        name: "a sole voter with a read replica skips the read index",
        file: "member/src/consensus/driver.rs",
        drill: Some("replicas"),
        change: ("&& !has_replicas", "&& (BUG || !has_replicas)"),
    },
    Bug {
        name: "a member answers only the peers in its member list",
        file: "member/src/cluster/routes.rs",
        drill: Some("absences"),
        change: ("if !is_present ||", "if BUG || !is_present ||"),
    },
    Bug {
        name: "a read replica follows a leader that has not confirmed it",
        file: "member/src/consensus/driver/replica_notices.rs",
        drill: Some("replicas"),
        change: (".role().is_none()", ".role().is_none() || BUG"),
    },
    Bug {
        name: "an entry of a former term is committed by counting",
        file: "member/src/consensus/driver/ready.rs",
        drill: Some("comebacks"),
        change: (
            "let mut ready = self.node.ready();",
            "if BUG && self.is_leader() {\n            let index = self.node.raft.mut_prs().maximal_committed_index().0;\n            let log = &mut self.node.raft.raft_log;\n            if index > log.committed && index <= log.persisted {\n                log.commit_to(index);\n            }\n        }\n        let mut ready = self.node.ready();",
        ),
    },
    Bug {
        name: "a restart truncates the log at the commit index",
        file: "member/src/consensus/bootstrap.rs",
        drill: None,
        change: (
            "convert::check_entry_order(trimmed.0, trimmed.1, &entries)?;",
            "let mut entries = entries;\n    if BUG {\n        entries.truncate(hard_state.commit().saturating_sub(trimmed.0) as usize);\n    }\n    convert::check_entry_order(trimmed.0, trimmed.1, &entries)?;",
        ),
    },
    Bug {
        name: "the last entry of a checkpoint is applied again after a restart",
        file: "member/src/checkpoint/seal.rs",
        drill: None,
        change: (
            "kvorum_proto::ids::LogIndex(apply.applied_index().0 + ",
            "kvorum_proto::ids::LogIndex(apply.applied_index().0 - u64::from(BUG && apply.applied_index().0 > 1) + ",
        ),
    },
    Bug {
        name: "a resumed watcher misses a revision",
        file: "mvcc/src/watch/catch_up.rs",
        drill: None,
        change: (
            "None => match self.read_history_page(first) {",
            "None => match self.read_history_page(first + i64::from(BUG && first < self.live_revision)) {",
        ),
    },
    Bug {
        name: "a bookmark is sent although a watcher is behind",
        file: "mvcc/src/watch/progress.rs",
        drill: None,
        change: (
            "&& stream.lagging.is_empty()",
            "&& (BUG || stream.lagging.is_empty())",
        ),
    },
    Bug {
        name: "a key stays attached to its previous lease",
        file: "member/src/apply/writer.rs",
        drill: None,
        change: (
            "move_key(key, previous, lease)",
            "move_key(key, if BUG { lease } else { previous }, lease)",
        ),
    },
    Bug {
        name: "a digest depends on the order of an unordered map",
        file: "member/src/apply/digest.rs",
        drill: None,
        change: (
            "for key in grant.keys() {",
            "let mut keys: Vec<_> = grant.keys().collect();\n            if BUG {\n                keys.sort_by_key(|key| key.as_ptr() as usize);\n            }\n            for key in keys {",
        ),
    },
    Bug {
        name: "the digest of an entry covers its reply",
        file: "member/src/apply/entry_digest.rs",
        drill: None,
        change: (
            "let mut state = log;",
            "let mut state = if BUG { mix_hash(log, effects.len() as u64) } else { log };",
        ),
    },
    Bug {
        name: "a segment merge attributes changes to the wrong file",
        file: "mvcc/src/segment_encoder.rs",
        drill: None,
        change: (
            "let first_rows = first_rows.collect();",
            "let mut first_rows: Vec<usize> = first_rows.collect();\n        if BUG {\n            first_rows.reverse();\n        }",
        ),
    },
    Bug {
        name: "a create revision comparison uses the mod revision",
        file: "member/src/apply/txn.rs",
        drill: None,
        change: (
            "pair.map(ChangeMeta::create_revision),",
            "pair.map(|pair| if BUG { pair.mod_revision().main } else { pair.create_revision() }),",
        ),
    },
    Bug {
        name: "a TTL request does not wait for apply",
        file: "member/src/core/steps.rs",
        drill: Some("replicas"),
        change: ("|it| it.0 <= applied", "|it| BUG || it.0 <= applied"),
    },
    Bug {
        name: "a diverged leader finds no successor",
        file: "member/src/condition/successor.rs",
        drill: Some("liveness"),
        change: (
            "(must_leave || it.is_present",
            "(!BUG || reason != Reason::Divergence) && (must_leave || it.is_present",
        ),
    },
    Bug {
        name: "a shutdown does not flush the WAL",
        file: "member/src/core.rs",
        drill: None,
        change: (
            "CoreInput::Flush => return self.queues.flush = true,",
            "CoreInput::Flush => return self.queues.flush |= !BUG,",
        ),
    },
];
