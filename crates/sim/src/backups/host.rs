//! A member that does nothing but apply entries and ship them.

use std::time::Duration;

use kvorum_backup::{
    Action, Bookmark, Chain, ChainId, Cleanup, Now, Object, ObjectName, Obstacle, Outcome,
    Position, Predecessors, Reading, Shipper, StartingMember, WallTime, format,
};
use kvorum_member::apply::AppliedEntry;
use kvorum_member::divergence::EntryChecksums;
use kvorum_member::history::{HistoryId, HistoryStamp};
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, Moment, Term};
use kvorum_proto::raftpb::Entry;

use super::{BackupSite, EntryId};
use crate::bucket::BucketCall;

const START_MILLIS: i64 = 1_800_000_000_000;
/// A restart replays up to this many entries.
const REPLAYED_MAX: u64 = 40;

pub(super) struct Host {
    pub(super) member: MemberId,
    /// The cluster whose entries it applies.
    pub(super) log: usize,
    pub(super) applied: u64,
    pub(super) bookmark: Bookmark,
    /// The note of a restore or a recovery, until the bucket has the record.
    pub(super) predecessors: Predecessors,
    /// How far its wall clock is ahead.
    pub(super) clock_millis: i64,
    pub(super) is_cut_off: bool,
    pub(super) process: Option<Process>,
}

pub(super) struct Process {
    pub(super) shipper: Shipper,
    pub(super) started: Moment,
    /// Requests that the bucket gets at the next tick, even if the process has ended by then.
    pub(super) calls: Vec<BucketCall>,
}

impl Host {
    pub(super) fn new(member: u64) -> Self {
        Self {
            member: MemberId(member),
            log: 0,
            applied: 0,
            bookmark: Bookmark::default(),
            predecessors: Predecessors::new(),
            clock_millis: 0,
            is_cut_off: false,
            process: None,
        }
    }

    /// A copy of the disk.
    pub(super) fn copy(&self) -> Self {
        Self {
            log: self.log,
            applied: self.applied,
            bookmark: self.bookmark.clone(),
            ..Self::new(self.member.0)
        }
    }
}

impl BackupSite {
    pub(super) fn start(&mut self, index: usize) {
        let replayed = self.random.below(REPLAYED_MAX);
        self.start_and_replay(index, replayed);
    }

    pub(super) fn start_and_replay(&mut self, index: usize, entries: u64) {
        let log = self.hosts[index].log;
        if !self.is_serving(log) {
            self.append(log, (1, 0));
        }
        self.append(log, (0, 0));
        let host = &mut self.hosts[index];
        host.applied = host.applied.saturating_sub(entries);
        let host = &self.hosts[index];
        let member = StartingMember {
            cluster: ClusterId(1),
            member: host.member,
            history: Some(HistoryId::from_random(self.histories[log])),
            is_forced: false,
            checkpoint: self.position_of(index),
            bookmark: host.bookmark.clone(),
            random: self.random.next_u64(),
        };
        let shipper = Shipper::new(self.policy, member, self.clocks_of(index));
        self.note(|| format!("host {index} starts"));
        self.hosts[index].process = Some(Process {
            shipper,
            started: self.now,
            calls: Vec::new(),
        });
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.note(|| format!("host {index} is killed"));
        for call in self.hosts[index]
            .process
            .take()
            .into_iter()
            .flat_map(|it| it.calls)
        {
            if self.random.chance(1, 2) {
                self.call_bucket(index, call);
            }
        }
    }

    pub(super) fn step(&mut self, index: usize) {
        let Some(mut process) = self.hosts[index].process.take() else {
            return;
        };
        let (now, shipper) = (self.clocks_of(index), &mut process.shipper);
        let host = &self.hosts[index];
        let is_cut_off = host.is_cut_off;
        if !is_cut_off {
            let new = &self.logs[host.log][host.applied as usize + 1..];
            let entries: Vec<_> = new.iter().map(|id| self.applied_entry(*id)).collect();
            self.hosts[index].applied += entries.len() as u64;
            shipper.push(&entries, now);
        }
        for call in std::mem::take(&mut process.calls) {
            shipper.finish(self.call_bucket(index, call), now.moment);
        }
        while let Some(action) = shipper.poll(now) {
            let applied = LogIndex(self.hosts[index].applied);
            process.calls.push(match action {
                Action::Confirm => {
                    let read = (!is_cut_off).then_some((applied, 0));
                    shipper.finish(Outcome::Confirmed(read), now.moment);
                    continue;
                }
                Action::Save(bookmark) => {
                    let text = bookmark.to_string();
                    self.hosts[index].bookmark =
                        Bookmark::parse(&text).expect("it was just written");
                    shipper.finish(Outcome::Saved(true), now.moment);
                    continue;
                }
                Action::PutBase => {
                    let number = self.histories[self.hosts[index].log];
                    let history = HistoryStamp::Known(HistoryId::from_random(number));
                    let name = shipper.name_base(self.position_of(index), history, now);
                    let name = name.expect("nothing has changed since the poll");
                    self.chain_histories.insert(name.chain, number);
                    // Attempts on a full disk leave nothing behind.
                    if !self.is_bucket_full {
                        self.count("bases");
                    }
                    self.note_contents(index, name);
                    BucketCall::Put(name, format::encode_header(&name).into())
                }
                Action::PutLog(name, records) => {
                    self.note_contents(index, name);
                    BucketCall::Put(name, format::encode_log(&name, records).concat().into())
                }
                Action::List(id) => BucketCall::List(id),
                Action::Claim(id, run) => BucketCall::Claim(id, run),
                Action::Check(id, _) => BucketCall::Check(id),
                Action::ReadBack(id, objects) => BucketCall::ReadBack(id, objects),
                Action::Survey(survey) => BucketCall::Survey(survey),
                Action::CleanUp(cleanups) => BucketCall::CleanUp(cleanups),
            });
        }
        self.hosts[index].process = Some(process);
    }

    fn call_bucket(&mut self, index: usize, call: BucketCall) -> Outcome {
        let now = self.now;
        let listed_until = Moment(now.0.saturating_sub(self.listing_delay));
        let is_upload = matches!(call, BucketCall::Put(..) | BucketCall::Claim(..));
        if self.is_bucket_down || (self.is_bucket_full && is_upload) {
            return call.failure();
        }
        if let BucketCall::ReadBack(..) = call
            && self.spoils_replies
            && self.random.chance(1, 8)
        {
            let obstacle = Some(Obstacle::Damaged);
            let cut = Reading {
                obstacle,
                ..Reading::default()
            };
            return Outcome::ReadBack(*self.random.pick(&[None, Some(cut)]));
        }
        if let Some(disk) = &mut self.local_disk {
            return disk.execute(call, now, now);
        }
        let before = match &call {
            BucketCall::CleanUp(cleanups) => {
                self.note(|| format!("host {index} cleans up: {cleanups:?}"));
                // A member that has stored nothing for a whole period loses its chain to the others.
                let runs = |id: &ChainId| self.hosts.iter().any(|it| it.member == id.member);
                let is_theirs = |id: &ChainId| id.member != self.hosts[index].member && runs(id);
                if cleanups
                    .iter()
                    .any(|it| matches!(it, Cleanup::Delete { chain, .. } if is_theirs(chain)))
                {
                    self.last_loss = Some(now);
                }
                // Nor can anyone help one that returns between the survey and the cleanup.
                let has_grown = |it: &Cleanup| match it {
                    Cleanup::Delete {
                        chain,
                        log_before,
                        is_whole: true,
                        ..
                    } => {
                        let mut positions = self
                            .bucket
                            .folders
                            .get(chain)
                            .into_iter()
                            .flat_map(Chain::positions);
                        positions.any(|at| at.index >= *log_before)
                    }
                    _ => false,
                };
                (!cleanups.iter().any(has_grown))
                    .then(|| self.restorable_entries(self.bucket.catalog()))
            }
            BucketCall::Put(name, _) => {
                self.note(|| format!("host {index} stores {name}"));
                let former = &mut self.hosts[index].predecessors;
                if matches!(name.object, Object::Base(_)) && !former.is_empty() {
                    self.bucket.record_succession(
                        &std::mem::take(former),
                        name.chain,
                        listed_until,
                    );
                }
                None
            }
            _ => None,
        };
        let outcome = self.bucket.execute(call, now, listed_until);
        if let Some(before) = before {
            self.check_cleanup(&before);
        }
        outcome
    }

    fn note_contents(&mut self, index: usize, name: ObjectName) {
        let first = match name.object {
            Object::Base(base) => base.index,
            Object::Log(log) => log.first,
        };
        let indexes = first.0 as usize..=name.object.end().index.0 as usize;
        let ids = self.logs[self.hosts[index].log][indexes].to_vec();
        self.contents.insert(name, ids);
    }

    fn applied_entry(&self, id: EntryId) -> AppliedEntry {
        let logged = self.entries[id];
        AppliedEntry {
            entry: Entry {
                index: Some(logged.index),
                term: Some(logged.term),
                data: Some(id.to_string().into()),
                r#type: None,
            },
            revision: logged.revision,
            checksums: EntryChecksums::default(),
        }
    }

    fn position_of(&self, index: usize) -> Position {
        let host = &self.hosts[index];
        let logged = self.entries[self.logs[host.log][host.applied as usize]];
        Position {
            index: LogIndex(logged.index),
            term: Term(logged.term),
            revision: logged.revision,
            ..Position::default()
        }
    }

    fn clocks_of(&self, index: usize) -> Now {
        let since_start: Duration = self.now.0;
        let millis = START_MILLIS + since_start.as_millis() as i64 + self.hosts[index].clock_millis;
        Now {
            moment: self.now,
            wall: WallTime(millis as u64),
        }
    }
}
