//! Three writers with lagging views compete for one v2 key, which must behave like a register.
//!
//! Every write has a value of its own. A tick is a millisecond.

use std::collections::BTreeSet;

use fastrand::Rng;
use kvorum_mvcc::Store;
use kvorum_proto::etcdserverpb::compare::TargetUnion;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::ids::LeaseId;

use super::*;

struct Proposal {
    member: usize,
    commits_at: usize,
    writes: Vec<V2Write>,
    outcomes: Vec<WriteResult>,
    txn: TxnRequest,
    /// False if the writer got an error instead.
    is_awaited: bool,
}

struct Writer {
    /// Ticks by which the member's view is behind.
    lag: usize,
    sleeps_until: usize,
    attempt: WriteAttempt,
    is_planning: bool,
    /// Each write with the tick of its arrival.
    waiting: Vec<(usize, V2Write)>,
    last_reply: usize,
    longest_wait: usize,
}

struct Model {
    seed: u64,
    rng: Rng,
    has_faults: bool,
    store: Store,
    register: Bytes,
    /// The view and the register at the start of each tick.
    history: Vec<(View, Bytes)>,
    executed: BTreeSet<Bytes>,
    proposals: Vec<Proposal>,
    writers: [Writer; 3],
}

fn succeeds(write: &V2Write, register: &Bytes) -> bool {
    write.previous_value.is_empty() || write.previous_value == register
}

impl Model {
    fn new(seed: u64, has_faults: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let writers = [0, 1, 2].map(|member| Writer {
            lag: member * rng.usize(1..4),
            sleeps_until: 0,
            attempt: WriteAttempt::new(MemberId(member as u64)),
            is_planning: false,
            waiting: Vec::new(),
            last_reply: 0,
            longest_wait: 0,
        });
        Self {
            seed,
            rng,
            has_faults,
            store: Store::new(),
            register: Bytes::new(),
            history: Vec::new(),
            executed: BTreeSet::new(),
            proposals: Vec::new(),
            writers,
        }
    }

    /// Runs the first `members` writers for some ticks.
    fn run(&mut self, members: usize, ticks: usize) {
        for now in (self.history.len()..).take(ticks) {
            while let Some(at) = self.proposals.iter().position(|it| it.commits_at == now) {
                let proposal = self.proposals.remove(at);
                self.commit(proposal, now);
            }
            self.history
                .push((self.store.view(), self.register.clone()));
            for member in 0..members {
                self.step_writer(member, now);
            }
        }
    }

    fn step_writer(&mut self, member: usize, now: usize) {
        let writer = &mut self.writers[member];
        writer.longest_wait = writer.longest_wait.max(now - writer.last_reply);
        if now < writer.sleeps_until {
            return;
        }
        let view = &self.history[now.saturating_sub(writer.lag)].0;
        if !writer.is_planning {
            if !writer
                .attempt
                .poll_may_write(view, Duration::from_millis(now as u64))
            {
                return;
            }
            let mut write = V2Write::new("PUT", "/1/key");
            write.value = format!("{member}/{now}").into();
            if self.rng.bool() {
                write.previous_value = self.register.clone();
            }
            writer.waiting.push((now, write));
            writer.is_planning = true;
        }
        let writes = writer.waiting.iter().map(|(_, write)| write);
        match writer.attempt.plan(view, writes.clone()) {
            WriteStep::ReadIndex => writer.sleeps_until = now + writer.lag,
            WriteStep::Reply(outcomes) => {
                for ((arrival, write), outcome) in writer.waiting.iter().zip(&outcomes) {
                    let mut states = self.history[*arrival..].iter();
                    let could_fail = states.any(|(_, register)| !succeeds(write, register));
                    assert!(
                        outcome.is_err() && could_fail,
                        "seed {}: reply from a stale view",
                        self.seed
                    );
                }
                self.end_attempt(member, &outcomes, now);
            }
            WriteStep::Propose(outcomes, txn) => {
                let is_awaited = !self.has_faults || self.rng.u8(..5) > 0;
                let proposal = Proposal {
                    member,
                    commits_at: now + writer.lag + self.rng.usize(1..4),
                    writes: writes.cloned().collect(),
                    outcomes: outcomes.clone(),
                    txn,
                    is_awaited,
                };
                writer.sleeps_until = usize::MAX;
                if !is_awaited {
                    self.end_attempt(member, &replies(outcomes, Err(RequestError::Timeout)), now);
                }
                if is_awaited || self.rng.bool() {
                    self.proposals.push(proposal);
                }
            }
        }
    }

    fn commit(&mut self, proposal: Proposal, now: usize) {
        let has_succeeded = apply_txn(&mut self.store, proposal.txn);
        let results = proposal.writes.iter().zip(&proposal.outcomes);
        for (write, outcome) in results.filter(|_| has_succeeded) {
            let seed = self.seed;
            assert!(
                self.executed.insert(write.value.clone()),
                "seed {seed}: a write ran twice"
            );
            assert_eq!(
                outcome.is_ok(),
                succeeds(write, &self.register),
                "seed {seed}"
            );
            if let Ok(event) = outcome {
                let previous = event.previous.clone().and_then(|node| node.value);
                assert_eq!(previous.unwrap_or_default(), self.register, "seed {seed}");
                self.register = write.value.clone();
            }
        }
        if proposal.is_awaited {
            self.end_attempt(
                proposal.member,
                &replies(proposal.outcomes, Ok(has_succeeded)),
                now,
            );
        }
    }

    fn end_attempt(&mut self, member: usize, replies: &[WriteResult], now: usize) {
        let writer = &mut self.writers[member];
        for ((_, write), reply) in writer.waiting.drain(..replies.len()).zip(replies) {
            assert!(
                reply.is_err() || self.executed.contains(&write.value),
                "seed {}: an acknowledged write is lost",
                self.seed
            );
            writer.last_reply = now;
        }
        writer.attempt = WriteAttempt::new(MemberId(member as u64));
        writer.is_planning = false;
        writer.sleeps_until = now + writer.lag;
    }

    fn has_claim(&self, member: usize) -> bool {
        self.store
            .view()
            .key_metadata(&self.writers[member].attempt.own_claim)
            .is_some()
    }
}

fn apply_txn(store: &mut Store, txn: TxnRequest) -> bool {
    let holds = txn.compare.iter().all(|compare| {
        let revision = store
            .view()
            .key_metadata(&compare.key)
            .map_or(0, |it| it.mod_revision().main);
        compare.target_union == Some(TargetUnion::ModRevision(revision))
    });
    let mut write = store.begin();
    for op in if holds { txn.success } else { txn.failure } {
        match op.request {
            Some(Request::RequestPut(put)) => {
                write.put(&put.key, &put.value, LeaseId(0));
            }
            Some(Request::RequestDeleteRange(delete)) => {
                write.delete_range(&Interval::from_wire(delete.key, delete.range_end));
            }
            other => panic!("unexpected operation {other:?}"),
        }
    }
    let _ = write.finish();
    holds
}

#[test]
fn v2_writes_stay_linearizable_when_proposals_time_out() {
    for seed in 0..100 {
        let mut model = Model::new(seed, true);
        model.run(3, 300);
        assert!(model.executed.len() > 10, "seed {seed}");
    }
}

#[test]
fn leader_cannot_starve_v2_writers_on_lagging_members() {
    for seed in 0..20 {
        let mut model = Model::new(seed, false);
        model.run(3, 1000);
        let waits = model.writers.map(|writer| writer.longest_wait);
        assert!(
            waits.iter().all(|ticks| *ticks < 100),
            "seed {seed}: {waits:?}"
        );
    }
}

#[test]
fn claim_of_a_dead_member_is_dropped() {
    for seed in 0..20 {
        let mut model = Model::new(seed, false);
        while !model.has_claim(2) {
            assert!(
                model.history.len() < 1000,
                "seed {seed}: the slowest member left no claim"
            );
            model.run(3, 1);
        }
        model.run(2, CLAIM_TIMEOUT.as_millis() as usize + 100);
        assert!(!model.has_claim(2), "seed {seed}");
    }
}
