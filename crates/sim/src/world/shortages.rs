//! Members that run short of disk space or memory: as a random fault, and as a drill with deadlines.
//!
//! The drill fills any set of members, under the steady writer of the liveness drill. While a majority has
//! room, writes must succeed. Otherwise they must stop, and deletes must still work. A member must keep within its
//! margin, return when it is needed, and return once the store has shrunk.

use std::mem::take;
use std::time::Duration;

use kvorum_member::condition::{Condition, Resource};
use kvorum_member::consensus::{Shortage, ShortageNotice};
use kvorum_member::core::CoreInput;
use kvorum_proto::ids::Moment;

use super::liveness::{LivenessDrill, Verdict};
use super::node::NodeIndex;
use super::{FaultIntensity, SimEvent, Simulation};
use crate::checkers::Violation;
use crate::history::{ClientRequest, KeySpan, RequestOutcome};

/// On average, a member runs short once in this many ticks.
const SHORTAGE_ONE_IN: u64 = 500;
const MARGINS: [u64; 3] = [0, 5_000, AMPLE];
pub(super) const AMPLE: u64 = 1 << 40;
/// More than an empty store takes.
const SMALL_STORE_BYTES: u64 = 40_000;
const SECOND: Duration = Duration::from_secs(1);
/// The grace, a handover and a trial.
const VERDICT_MAX: Duration = Duration::from_secs(3);
/// The pause between two trials, a handover and a trial.
const RETRIAL_MAX: Duration = Duration::from_secs(8);
/// A stall, the leader's resignation, an election, the wait for its first commit, a snapshot, and the log after it.
const STAND_IN_MAX: Duration = Duration::from_secs(15);
/// The pause between two offers of a snapshot, and its transfer.
const RETURN_MAX: Duration = Duration::from_secs(20);

/// A member's resource is short for as long as the store takes at least `store_bytes` of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResourceLimit {
    resource: Resource,
    store_bytes: u64,
    spare_bytes: u64,
    last_resort_bytes: u64,
    has_inodes: bool,
    until: Moment,
}

impl ResourceLimit {
    fn shortage(self) -> Shortage {
        Shortage {
            is_acute: true,
            spare_bytes: self.spare_bytes,
            last_resort_bytes: self.last_resort_bytes,
            room_bytes: AMPLE,
            has_inodes: self.has_inodes,
        }
    }
}

impl Simulation {
    /// Does what the server's monitors do.
    pub(super) fn measure_resources(&mut self, node_index: NodeIndex) {
        let is_random = self.config.has_random_faults
            && self.config.intensity != FaultIntensity::Quiet
            && !self.is_recovering;
        if is_random && self.shortage_rng.chance(1, SHORTAGE_ONE_IN) {
            let length = Duration::from_millis(self.shortage_rng.between(200, 8_000));
            let spare_bytes = *self.shortage_rng.pick(&MARGINS);
            self.make_short(node_index, spare_bytes, length);
            let limit = self.nodes[node_index].limit.as_mut().expect("just set");
            // Its WAL file then outgrows its size, and must still survive every crash.
            limit.has_inodes = limit.resource == Resource::Memory || spare_bytes < AMPLE;
        }
        let node = &mut self.nodes[node_index];
        node.limit
            .take_if(|it| it.until <= self.now || self.is_recovering);
        let Some(process) = &mut node.process else {
            return;
        };
        let is_reached =
            |it: &ResourceLimit| process.view.footprint().of(it.resource) >= it.store_bytes;
        let short = node.limit.filter(is_reached);
        let short = short.map(|it| (it.resource, it.shortage()));
        let before = std::mem::replace(&mut process.upkeep.shortage, short);
        if before != short {
            if let Some((resource, _)) = before {
                process.input(CoreInput::Shortage(resource, None));
            }
            if let Some((resource, shortage)) = short {
                process.input(CoreInput::Shortage(resource, Some(shortage)));
            }
        }
        if short.is_some() {
            node.was_short = true;
            self.note_trouble(node_index, self.now);
        }
    }

    pub(super) fn send_shortage_notice(&mut self, from: NodeIndex, notice: ShortageNotice) {
        for to in 0..self.nodes.len() {
            let boot = self.nodes[to].process.as_ref().map(|it| it.boot);
            if let Some(boot) = boot.filter(|_| to != from && self.is_connected(from, to)) {
                let input = CoreInput::PeerShortage(self.nodes[from].id, notice);
                let delay = self.random_peer_latency(from, to);
                self.schedule(delay, SimEvent::Input { boot, input });
            }
        }
    }

    /// Whether the member holds writes for any resource.
    pub(super) fn holds_writes(&self, node_index: NodeIndex) -> bool {
        let condition = self.condition(node_index);
        condition.holds_writes(Resource::Disk) || condition.holds_writes(Resource::Memory)
    }

    pub(super) fn make_short(&mut self, node_index: NodeIndex, spare_bytes: u64, length: Duration) {
        self.log_and_count_fault(node_index, "runs short", "members short of a resource");
        self.nodes[node_index].limit = Some(ResourceLimit {
            resource: *self.shortage_rng.pick(&[Resource::Disk, Resource::Memory]),
            store_bytes: 0,
            spare_bytes,
            last_resort_bytes: spare_bytes,
            has_inodes: true,
            until: self.now + length,
        });
    }
}

// The faults.
impl LivenessDrill<'_> {
    pub(super) fn run_short_of_resources(&mut self) -> Verdict {
        let mut members = Vec::from_iter(0..self.world.nodes.len());
        for last in (1..members.len()).rev() {
            members.swap(last, self.draw(0, last));
        }
        let spare = (members.len() - 1) / 2;
        match self.draw(0, 7) {
            0 | 1 => {
                let (short, with_room) = members.split_at(self.draw(1, spare));
                self.fill_minority(short, with_room)
            }
            2 => {
                let count = self.draw(spare + 1, members.len());
                self.fill_majority(&members[..count])
            }
            3 => self.lose_members_beside_a_short_one(members[0], &members[1..=spare]),
            4 => self.cut_off_a_needed_member(&members[..=spare]),
            5 | 6 => self.lose_members_beside_one_that_has_left(members[0], &members[1..=spare]),
            _ => self.shrink_the_store(members[0]),
        }?;
        self.world.cuts.clear();
        self.world.nodes.iter_mut().for_each(|it| it.limit = None);
        self.await_state("a member with room must return", RETURN_MAX, |it| {
            (members.iter()).all(|member| it.world.condition(*member) == Condition::default())
        })
    }

    fn fill_minority(&mut self, short: &[NodeIndex], with_room: &[NodeIndex]) -> Verdict {
        let spare_bytes = *self.world.shortage_rng.pick(&MARGINS);
        // Only the trial's own entry can show the verdict to a member whose cluster is idle.
        self.is_writing = self.draw(0, 1) == 0;
        let paused = match self.is_writing {
            true => Vec::new(),
            false => self.pause_other_clients()?,
        };
        self.fill(short, spare_bytes);
        // The leadership can move through each of them.
        let limit = VERDICT_MAX * short.len() as u32;
        self.await_aside(short, limit)?;
        self.resume_writes(paused);
        self.expect_writes(with_room[0])?;
        if spare_bytes == 0 {
            let progress = |it: &Self, member: NodeIndex| {
                let process = it.world.nodes[member].process.as_ref();
                let taken = process.map(|it| (it.snapshots_taken, it.incoming.is_some()));
                (it.revision(member), taken)
            };
            let before = Vec::from_iter(short.iter().map(|it| progress(self, *it)));
            self.run_for(SECOND)?;
            let has_kept = short.iter().zip(before).all(|(member, (revision, taken))| {
                let (revision_now, taken_now) = progress(self, *member);
                // The snapshot of a store that has shrunk takes no margin.
                revision_now == revision || taken_now != taken
            });
            self.require("a member must keep within its margin", has_kept)?;
        }
        self.world.count_event("full minorities bypassed");
        Ok(())
    }

    fn fill_majority(&mut self, short: &[NodeIndex]) -> Verdict {
        let is_together = self.draw(0, 1) == 0;
        for member in short {
            let spare_bytes = *self.world.shortage_rng.pick(&MARGINS);
            self.fill(&[*member], if is_together { AMPLE } else { spare_bytes });
            if !is_together {
                self.run_for(VERDICT_MAX)?;
            }
        }
        self.await_stop_of_writes(VERDICT_MAX)?;
        if is_together {
            self.expect_nobody_steps_aside(RETRIAL_MAX)?;
        }
        self.expect_deletes()?;
        self.world.count_event("full clusters emptied");
        Ok(())
    }

    fn lose_members_beside_a_short_one(&mut self, short: NodeIndex, lost: &[NodeIndex]) -> Verdict {
        self.fill(&[short], AMPLE);
        self.await_aside(&[short], VERDICT_MAX)?;
        lost.iter()
            .for_each(|it| self.isolate(*it, 10 * RETURN_MAX));
        self.await_state("a needed member must return", RETRIAL_MAX, |it| {
            it.world.condition(short).aside().is_none() && it.world.holds_writes(short)
        })?;
        self.expect_deletes_through(short)?;
        self.world.cuts.clear();
        self.await_aside(&[short], RETURN_MAX)?;
        self.run_for(SECOND)?;
        self.expect_writes(lost[0])?;
        self.world
            .count_event("short members needed and spared again");
        Ok(())
    }

    /// Its last resort must go to a snapshot, because a real disk may have no room for all the log that it has missed.
    fn lose_members_beside_one_that_has_left(
        &mut self,
        short: NodeIndex,
        lost: &[NodeIndex],
    ) -> Verdict {
        // Other clients would shrink the store, which brings a snapshot too.
        let paused = self.pause_other_clients()?;
        self.fill(&[short], 0);
        let limit = self.world.nodes[short].limit.as_mut().expect("just set");
        limit.last_resort_bytes = AMPLE;
        self.await_state("a member must keep within its margin", RETURN_MAX, |it| {
            it.world.condition(short).has_left_log()
        })?;
        // With so short a lag the next leader still has the log, and sends a snapshot only by choice.
        self.await_state("the others must go on", VERDICT_MAX, |it| {
            it.revision(it.leader_now()) > it.revision(short) + 1
        })?;
        let snapshots = |it: &Self| {
            let process = it.world.nodes[short].process.as_ref();
            process.map_or(0, |it| it.snapshots_taken)
        };
        let (before, length) = (snapshots(self), STAND_IN_MAX + RETRIAL_MAX + 2 * SECOND);
        let (has_hung_disks, end) = (self.draw(0, 1) == 0, self.world.now + length);
        for member in lost {
            match has_hung_disks {
                true => self.hang_disk(*member, length),
                false => self.isolate(*member, length),
            }
        }
        self.await_state("a member that has left must return", STAND_IN_MAX, |it| {
            it.world.condition(short).aside().is_none()
        })?;
        self.require("it must return by a snapshot", snapshots(self) > before)?;
        self.expect_deletes_through(short)?;
        self.run_for(end.since(self.world.now))?;
        self.resume_writes(paused);
        self.world.count_event("returns by a snapshot in an outage");
        Ok(())
    }

    /// The members with room are one too few, until one more has room and the last loses the cluster.
    fn cut_off_a_needed_member(&mut self, short: &[NodeIndex]) -> Verdict {
        self.fill(short, AMPLE);
        self.await_stop_of_writes(VERDICT_MAX)?;
        self.isolate(short[0], 10 * RETURN_MAX);
        for member in &short[1..] {
            self.world.nodes[*member].limit = None;
        }
        self.run_for(2 * VERDICT_MAX)?;
        self.expect_writes(short[1])
    }

    fn shrink_the_store(&mut self, short: NodeIndex) -> Verdict {
        // Other clients would fill or compact the store at their own pace.
        let paused = self.pause_other_clients()?;
        self.fill(&[short], SMALL_STORE_BYTES);
        let node = &mut self.world.nodes[short];
        let (process, limit) = node
            .process
            .as_ref()
            .zip(node.limit.as_mut())
            .expect("just set");
        limit.store_bytes = process.view.footprint().of(limit.resource);
        self.await_aside(&[short], VERDICT_MAX)?;
        self.await_state("a member must keep within its margin", RETURN_MAX, |it| {
            it.world.condition(short).has_left_log()
        })?;
        self.is_writing = false;
        self.expect_deletes()?;
        let leader = self.leader_now();
        // A compaction keeps the tombstones of its own revision.
        self.put(leader)?;
        let revision = self.revision(leader);
        self.send(self.writer, leader, ClientRequest::Compact { revision });
        self.await_state(
            "a member must return once the store has shrunk",
            RETURN_MAX,
            |it| it.world.condition(short).aside().is_none(),
        )?;
        self.resume_writes(paused);
        self.world.count_event("returns to a store that has shrunk");
        Ok(())
    }

    /// Stops the random workloads, and waits for their requests and leases to end. Returns their clients.
    fn pause_other_clients(&mut self) -> Result<Vec<usize>, Violation> {
        let clients = &mut self.world.clients;
        let all = 0..clients.len();
        let paused = Vec::from_iter(all.filter(|it| take(&mut clients[*it].runs_workload)));
        self.run_for(15 * SECOND)?;
        Ok(paused)
    }

    fn resume_writes(&mut self, paused: Vec<usize>) {
        self.is_writing = true;
        for client in paused {
            self.world.clients[client].runs_workload = true;
            (self.world).schedule(Duration::ZERO, SimEvent::SendRequest { client });
        }
    }

    fn fill(&mut self, members: &[NodeIndex], spare_bytes: u64) {
        for member in members {
            self.world
                .make_short(*member, spare_bytes, 100 * RETURN_MAX);
        }
    }

    pub(super) fn draw(&mut self, low: usize, high: usize) -> usize {
        self.world.shortage_rng.between(low as u64, high as u64) as usize
    }
}

// The checks.
impl LivenessDrill<'_> {
    fn await_aside(&mut self, short: &[NodeIndex], limit: Duration) -> Verdict {
        self.await_state(
            "a full member that is not needed must step aside",
            limit,
            |it| (short.iter()).all(|member| it.world.condition(*member).aside().is_some()),
        )
    }

    fn await_stop_of_writes(&mut self, limit: Duration) -> Verdict {
        self.await_state("writes must stop while a quorum is short", limit, |it| {
            (0..it.world.nodes.len()).all(|member| {
                it.world.holds_writes(member) || it.world.condition(member).aside().is_some()
            })
        })
    }

    fn expect_writes(&mut self, member: NodeIndex) -> Verdict {
        // The notice that ends a hold may be on its way.
        self.run_for(SECOND / 2)?;
        for _ in 0..20 {
            let has_succeeded = self.put(member)?;
            self.require(
                "writes must succeed while a majority has room",
                has_succeeded,
            )?;
        }
        Ok(())
    }

    fn expect_deletes(&mut self) -> Verdict {
        self.expect_deletes_through(self.leader_now())
    }

    /// A trial may delay a delete, and a handover may lose it.
    fn expect_deletes_through(&mut self, member: NodeIndex) -> Verdict {
        let end = self.world.now + RETRIAL_MAX;
        while !self.call(member, ClientRequest::Delete(KeySpan::all_keys()))? {
            self.require("a full cluster must take deletes", self.world.now < end)?;
        }
        Ok(())
    }

    pub(super) fn put(&mut self, member: NodeIndex) -> Result<bool, Violation> {
        let world = &mut *self.world;
        let put = world.clients[self.holder].probe_put_request(&mut world.traffic_rng);
        self.call(member, put)
    }

    /// Returns whether the request succeeds in time. It comes from the lease holder, which has nothing else to do.
    pub(super) fn call(
        &mut self,
        member: NodeIndex,
        request: ClientRequest,
    ) -> Result<bool, Violation> {
        let operation = self.send(self.holder, member, request);
        for _ in 0..15 {
            self.run_for(SECOND / 10)?;
            let outcome = operation.map(|it| &self.world.history.operations[it].outcome);
            if matches!(outcome, Some(RequestOutcome::Replied(_))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn leader_now(&self) -> NodeIndex {
        self.world.leader().unwrap_or(self.leader)
    }

    fn revision(&self, member: NodeIndex) -> i64 {
        let process = self.world.nodes[member].process.as_ref();
        process.map_or(0, |it| it.view.keys.current_revision())
    }
}
