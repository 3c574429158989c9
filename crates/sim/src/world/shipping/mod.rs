//! Continuous backup. In some runs, every member ships to one bucket whose calls are late, fail, or succeed and
//! report a failure.
//!
//! A member keeps its bookmark through everything, also a recovery, so the shipper's own checks must end the chain.

mod checks;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvorum_backup::{
    Action, Bookmark, ChainId, Cleanup, Now, Object, ObjectName, Outcome, Policy, Position,
    Shipper, StartingMember, WallTime, format,
};
use kvorum_member::apply::{AppliedEntry, Apply};
use kvorum_member::backend::BackendExport;
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamEncoder};
use kvorum_member::consensus::ReadToken;
use kvorum_member::core::CoreInput;
use kvorum_proto::ids::{MemberId, Moment};

use super::node::NodeIndex;
use super::process::CLUSTER;
use super::{FaultDrill, RunConfig, SimEvent, Simulation};
use crate::bucket::{BucketCall, SimBucket};
use crate::random::SimRng;

/// Read tokens from here on belong to shippers. The core gives the top bits a meaning.
const FIRST_TOKEN: u64 = 1 << 40;
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The wall clock at the start of a run.
const START_MILLIS: u64 = 1_000_000;

pub(super) struct Backups {
    is_enabled: bool,
    random: SimRng,
    policy: Policy,
    /// Bucket calls with a fault, per hundred.
    fault_percent: u64,
    bucket: SimBucket,
    members: BTreeMap<NodeIndex, ShippingMember>,
    bookmarks: BTreeMap<MemberId, Bookmark>,
    /// The recovery that each chain follows, which identifies its history.
    histories: BTreeMap<ChainId, Option<i64>>,
    next_token: u64,
    next_restore: Moment,
}

struct ShippingMember {
    boot: u64,
    shipper: Shipper,
    /// The pending read index and its deadline.
    read: Option<(ReadToken, Moment)>,
    outage_until: Moment,
}

pub(super) enum BucketEvent {
    /// A call takes effect, even if its process has ended or has given up on it.
    Call {
        caller: MemberId,
        call: BucketCall,
        reply_to: Option<u64>,
    },
    Reply {
        boot: u64,
        outcome: Outcome,
    },
}

impl Backups {
    pub(super) fn new(mut random: SimRng, config: &RunConfig) -> Self {
        let interval = Duration::from_millis(*random.pick(&[50, 500]));
        let policy = Policy {
            object_bytes: *random.pick(&[2 << 10, 64 << 10]),
            queue_bytes_max: *random.pick(&[16 << 10, 16 << 20]),
            base_log_bytes: 256 << 10,
            check_interval: Duration::from_secs(5),
            ..Policy::new(interval, Duration::from_secs(*random.pick(&[0, 12, 30])))
        };
        // This chain stands for the backup of a member that was removed long ago.
        let (mut bucket, start) = (SimBucket::default(), Moment::default());
        let ancient = ChainId {
            cluster: CLUSTER,
            ..ChainId::default()
        }
        .name(Object::Base(Position::default()));
        bucket.execute(BucketCall::Put(ancient, Bytes::new()), start, start);
        Self {
            is_enabled: config.has_random_faults
                && !matches!(
                    config.drill,
                    Some(
                        FaultDrill::Liveness
                            | FaultDrill::Shortages
                            | FaultDrill::Pairs
                            | FaultDrill::Absences
                    )
                )
                && random.chance(1, 5),
            fault_percent: *random.pick(&[2, 10, 30]),
            random,
            policy,
            bucket,
            members: BTreeMap::new(),
            bookmarks: BTreeMap::new(),
            histories: BTreeMap::new(),
            next_token: FIRST_TOKEN,
            next_restore: Moment::default(),
        }
    }
}

pub(super) fn is_shipper_token(token: ReadToken) -> bool {
    token.0 >= FIRST_TOKEN
}

fn on_both_clocks(moment: Moment) -> Now {
    Now {
        moment,
        wall: WallTime(START_MILLIS + moment.0.as_millis() as u64),
    }
}

impl Simulation {
    pub(super) fn start_shipper(&mut self, node_index: NodeIndex) {
        let (node, backups) = (&mut self.nodes[node_index], &mut self.backups);
        let Some(process) = node.process.as_mut().filter(|_| backups.is_enabled) else {
            return;
        };
        process.core.record_applied_entries();
        let member = StartingMember {
            cluster: CLUSTER,
            member: node.id,
            history: process.core.history().id(),
            is_forced: false,
            checkpoint: Position::of_view(&process.view),
            bookmark: backups.bookmarks.get(&node.id).cloned().unwrap_or_default(),
            random: backups.random.next_u64(),
        };
        let shipper = Shipper::new(backups.policy, member, on_both_clocks(self.now));
        backups.members.insert(
            node_index,
            ShippingMember {
                boot: process.boot,
                shipper,
                read: None,
                outage_until: self.now,
            },
        );
    }

    pub(super) fn ship_entries(&mut self, node_index: NodeIndex, entries: &[AppliedEntry]) {
        if let Some(member) = self.backups.members.get_mut(&node_index) {
            member.shipper.push(entries, on_both_clocks(self.now));
        }
    }

    pub(super) fn finish_shipper_read(
        &mut self,
        node_index: NodeIndex,
        token: ReadToken,
        is_confirmed: bool,
    ) {
        if let Some(member) = self.backups.members.get_mut(&node_index)
            && member.read.take_if(|read| read.0 == token).is_some()
            && let Some(process) = &self.nodes[node_index].process
        {
            let read = is_confirmed
                .then(|| (process.view.applied, process.view.keys.sizes().in_use_bytes));
            member.shipper.finish(Outcome::Confirmed(read), self.now);
            self.check_backup_status(node_index);
        }
    }

    pub(super) fn poll_shipper(&mut self, node_index: NodeIndex) {
        let Some(member) = self.backups.members.get(&node_index) else {
            return;
        };
        if let Some((token, _)) = member.read.filter(|read| read.1 <= self.now) {
            self.finish_shipper_read(node_index, token, false);
        }
        let now = on_both_clocks(self.now);
        while let Some(action) = self.shipping_member(node_index).shipper.poll(now) {
            self.start_backup_action(node_index, action);
        }
        self.restore_random_point_if_due();
    }

    pub(super) fn handle_bucket_event(&mut self, event: BucketEvent) {
        match event {
            BucketEvent::Call {
                caller,
                call,
                reply_to,
            } => {
                let outcome = self.execute_bucket_call(caller, call);
                if let Some(boot) = reply_to {
                    self.schedule_bucket_event(30, BucketEvent::Reply { boot, outcome });
                }
            }
            BucketEvent::Reply { boot, outcome } => {
                if let Some(node_index) = self.node_index_by_boot(boot) {
                    let now = self.now;
                    self.log
                        .write_line(now, || format!("member {node_index}: backup {outcome:?}"));
                    self.shipping_member(node_index)
                        .shipper
                        .finish(outcome, now);
                    self.check_backup_status(node_index);
                    self.poll_shipper(node_index);
                }
            }
        }
    }

    fn shipping_member(&mut self, node_index: NodeIndex) -> &mut ShippingMember {
        self.backups
            .members
            .get_mut(&node_index)
            .expect("the member has a shipper")
    }

    fn start_backup_action(&mut self, node_index: NodeIndex, action: Action) {
        let (now, id, backups) = (self.now, self.nodes[node_index].id, &mut self.backups);
        let (Some(process), Some(member)) = (
            &mut self.nodes[node_index].process,
            backups.members.get_mut(&node_index),
        ) else {
            return;
        };
        let call = match action {
            Action::Confirm => {
                backups.next_token += 1;
                let token = ReadToken(backups.next_token);
                member.read = Some((token, now + READ_TIMEOUT));
                return process.input(CoreInput::Read(token));
            }
            Action::Save(bookmark) => {
                backups.bookmarks.insert(id, bookmark);
                return member.shipper.finish(Outcome::Saved(true), now);
            }
            Action::List(chain) => BucketCall::List(chain),
            Action::Claim(chain, run) => BucketCall::Claim(chain, run),
            Action::Check(chain, _) => BucketCall::Check(chain),
            Action::ReadBack(chain, objects) => BucketCall::ReadBack(chain, objects),
            Action::Survey(survey) => BucketCall::Survey(survey),
            Action::CleanUp(cleanups) => BucketCall::CleanUp(cleanups),
            Action::PutLog(name, records) => {
                BucketCall::Put(name, format::encode_log(&name, records).concat().into())
            }
            Action::PutBase => {
                let state = process.core.applied_state();
                let name = member.shipper.name_base(
                    Position::of_view(&state.read_view()),
                    process.core.history(),
                    on_both_clocks(now),
                );
                let Some(call) =
                    name.and_then(|name| Some(BucketCall::Put(name, encode_base(name, state)?)))
                else {
                    return member.shipper.finish(Outcome::Base(None), now);
                };
                call
            }
        };
        if let BucketCall::Put(name, content) = &call {
            self.check_shipped_object(name, content);
        }
        self.send_bucket_call(node_index, call);
    }

    fn send_bucket_call(&mut self, node_index: NodeIndex, call: BucketCall) {
        let (caller, outcome) = (self.nodes[node_index].id, call.failure());
        let ShippingMember {
            boot, outage_until, ..
        } = *self.shipping_member(node_index);
        let (failure, reply_to) = (BucketEvent::Reply { boot, outcome }, Some(boot));
        if outage_until > self.now {
            return self.schedule_bucket_event(1_000, failure);
        }
        if self.is_recovering || !self.backups.random.chance(self.backups.fault_percent, 100) {
            return self.schedule_bucket_event(
                30,
                BucketEvent::Call {
                    caller,
                    call,
                    reply_to,
                },
            );
        }
        match self.backups.random.below(10) {
            0..3 => {
                self.count_event("bucket calls delayed");
                return self.schedule_bucket_event(
                    3_000,
                    BucketEvent::Call {
                        caller,
                        call,
                        reply_to,
                    },
                );
            }
            3..6 => {
                self.count_event("bucket calls that succeed unnoticed");
                self.schedule_bucket_event(
                    5_000,
                    BucketEvent::Call {
                        caller,
                        call,
                        reply_to: None,
                    },
                );
            }
            6..9 => self.count_event("bucket calls failed"),
            _ => {
                self.count_event("bucket outages");
                let until = self.now + Duration::from_millis(self.backups.random.below(15_000));
                self.shipping_member(node_index).outage_until = until;
            }
        }
        self.schedule_bucket_event(100, failure);
    }

    fn execute_bucket_call(&mut self, caller: MemberId, call: BucketCall) -> Outcome {
        let BucketCall::CleanUp(cleanups) = call else {
            return self.backups.bucket.execute(call, self.now, self.now);
        };
        for cleanup in cleanups {
            let before = self.backups.bucket.catalog();
            // Some are interrupted.
            let objects_max = *self.backups.random.pick(&[1, 5, usize::MAX, usize::MAX]);
            self.backups.bucket.clean_up(&cleanup, objects_max);
            match cleanup {
                Cleanup::Delete {
                    chain,
                    is_whole,
                    log_before,
                    ..
                } => {
                    self.check_retention(caller, (chain, is_whole.then_some(log_before)), &before);
                }
                Cleanup::Keep(chain) | Cleanup::Outlive(chain, _) => self.check_kept_chain(chain),
                Cleanup::NotePeriod(..) => {}
            }
        }
        Outcome::CleanedUp(true)
    }

    fn schedule_bucket_event(&mut self, millis_max: u64, event: BucketEvent) {
        // A backlog of tiny objects must be gone by the end of the run.
        let millis_max = if self.is_recovering { 3 } else { millis_max };
        let delay = Duration::from_millis(self.backups.random.between(1, millis_max));
        self.schedule(delay, SimEvent::Bucket(Box::new(event)));
    }
}

/// Returns `None` if a segment is damaged.
fn encode_base(name: ObjectName, state: &Apply) -> Option<Bytes> {
    let mut content = format::encode_header(&name);
    let mut stream = SnapshotStreamEncoder::new(&BackendExport::new(state));
    loop {
        match stream.step().ok()? {
            SendStep::Read(_) => {}
            SendStep::Bytes(bytes) => content.extend_from_slice(&bytes),
            SendStep::End => return Some(content.into()),
        }
    }
}
