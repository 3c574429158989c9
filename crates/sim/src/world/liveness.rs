//! The liveness drill: one fault at a time in a healthy cluster, each with a deadline.
//!
//! The other runs require progress only after faults and workloads have stopped, because random faults excuse
//! any delay. So they pass even if a member needs snapshot after snapshot, or if a leader ends the leases that
//! it fails to renew. Here the workloads continue, joined by a steady writer and by a client that keeps renewing
//! one lease.

use std::time::Duration;

use kvorum_member::condition::Data;
use kvorum_member::core::{Core, CoreInput};
use kvorum_proto::ids::{LeaseId, Moment, RequestId, Term};

use super::client::SimClient;
use super::network::SATURATION_LENGTH;
use super::node::NodeIndex;
use super::traffic::REQUEST_TIMEOUT;
use super::{FaultDrill, OperationId, Simulation};
use crate::checkers::Violation;
use crate::history::{ClientRequest, KeySpan};
use crate::workload::WorkloadKind;

/// No workload uses this ID.
const LEASE: LeaseId = LeaseId(i64::MAX);
const TTL_SECONDS: i64 = 3;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than the TTL.
const FAULT_LENGTH: Duration = Duration::from_secs(5);
/// Between one and two disk timeouts.
const HICCUP: Duration = Duration::from_millis(850);
/// Shorter than the disk timeout, and longer than a write and a read of this drill.
const STALL: Duration = Duration::from_millis(350);
const SLOW_CHUNK_GAP_MICROS: (u64, u64) = (200_000, 400_000);
const SECOND: Duration = Duration::from_secs(1);
const HANDOVER_MAX: Duration = Duration::from_millis(1_500);
/// The time allowed for an election or for catching up.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

pub(super) type Verdict = Result<(), Violation>;

pub(super) struct LivenessDrill<'a> {
    pub(super) world: &'a mut Simulation,
    /// The member that led when the current fault began. Faults hit it and the members after it.
    pub(super) leader: NodeIndex,
    pub(super) writer: usize,
    pub(super) is_writing: bool,
    pub(super) holder: usize,
    /// `None` until the lease is granted.
    next_renewal: Option<Moment>,
}

impl Simulation {
    pub(super) fn run_liveness_drill(&mut self, end: Moment) {
        let [writer, holder] = [0, 1].map(|offset| self.clients.len() + offset);
        for name in [writer, holder] {
            let mut client = SimClient::new(
                name as u32,
                WorkloadKind::Registers,
                self.config.value_bytes,
            );
            client.runs_workload = false;
            self.clients.push(client);
        }
        let mut drill = LivenessDrill {
            world: self,
            leader: 0,
            writer,
            is_writing: true,
            holder,
            next_renewal: None,
        };
        if let Err(violation) = drill.run(end)
            && self.violations.is_empty()
        {
            self.report_violation(violation.property, violation.details);
        }
    }
}

// The faults.
impl LivenessDrill<'_> {
    fn run(&mut self, end: Moment) -> Verdict {
        self.await_healthy_cluster()?;
        // Followers forward nothing before the first request, which a real leader makes by publishing its attributes.
        self.write_through(self.leader);
        if self.world.is_drill_active(FaultDrill::Pairs) {
            return self.run_pairs_of_faults(end);
        }
        // Its faults can cut off the member that a lease holder uses.
        while self.world.is_drill_active(FaultDrill::Shortages) {
            if self.world.now >= end {
                return Ok(());
            }
            self.await_healthy_cluster()?;
            self.run_short_of_resources()?;
        }
        let grant = ClientRequest::Grant {
            lease: LEASE.0,
            ttl_seconds: TTL_SECONDS,
        };
        self.send(self.holder, self.endpoint(), grant);
        self.run_for(SECOND)?;
        self.next_renewal = Some(self.world.now);
        while self.world.now < end {
            self.await_healthy_cluster()?;
            match self.world.fault_rng.below(14) {
                0 => self.hang_one_disk(self.leader),
                1 => self.hang_one_disk(self.follower(1)),
                2 => self.hang_all_disks(),
                3 => self.hang_disk_that_quorum_needs(),
                4 => self.hang_leader_disk_briefly_twice(),
                5 => self.stall_leader_apply(),
                6 => self.isolate_leader(),
                7 => self.outvote_leader(),
                8 => self.saturate_leader(),
                9 => self.hang_disks_of_followers(),
                10 => self.stall_each_disk_briefly(),
                11 => self.renew_lease_after_its_revoke(),
                12 => self.renew_lease_at_deposed_leader(),
                _ => self.isolate_follower(),
            }?;
            self.world.count_event("liveness faults survived");
        }
        Ok(())
    }

    fn hang_one_disk(&mut self, member: NodeIndex) -> Verdict {
        self.hang_disk(member, FAULT_LENGTH);
        self.await_state(
            "a member with a hung disk must step aside",
            HANDOVER_MAX,
            |it| {
                it.world.leader().is_some_and(|leader| leader != member)
                    && it.refuses_clients(member)
            },
        )?;
        self.run_for(FAULT_LENGTH)
    }

    fn stall_each_disk_briefly(&mut self) -> Verdict {
        // With the tiny limits of other seeds, even a short stall reaches one.
        let config = &self.world.config;
        if config.state.segment_bytes.min(config.in_flight_bytes_max()) < 20 << 10 {
            return Ok(());
        }
        for member in 0..self.world.nodes.len() {
            // Even a quiet network delays or reorders some messages, and a member gets over that only with its disk.
            let mut is_served = false;
            for _ in 0..3 {
                is_served = is_served || self.is_served_during_stall(member)?;
            }
            self.require(
                "a short stall of one disk must not hold up requests",
                is_served,
            )?;
            self.world.count_event("requests served during a stall");
        }
        Ok(())
    }

    fn is_served_during_stall(&mut self, member: NodeIndex) -> Result<bool, Violation> {
        let end = self.world.now + STALL;
        self.hang_disk(member, STALL);
        let world = &mut *self.world;
        let put = world.clients[self.holder].probe_put_request(&mut world.traffic_rng);
        let read = ClientRequest::Range {
            keys: KeySpan::all_keys(),
            revision: 0,
            serializable: false,
            limit: 1,
        };
        let is_served = self.call_between_renewals(member, put)?
            && self.call_between_renewals(member, read)?
            && self.world.now < end;
        self.expect_nobody_steps_aside(2 * STALL)?;
        Ok(is_served)
    }

    /// The leader's disk stalls a little earlier, so that the others may commit an entry without it.
    fn hang_all_disks(&mut self) -> Verdict {
        self.hang_disk(self.leader, FAULT_LENGTH);
        self.run_for(2 * WRITE_INTERVAL)?;
        for member in 0..self.world.nodes.len() {
            self.hang_disk(member, FAULT_LENGTH);
        }
        self.expect_nobody_steps_aside(FAULT_LENGTH + SECOND)
    }

    fn hang_disk_that_quorum_needs(&mut self) -> Verdict {
        for offset in 1..self.world.nodes.len().div_ceil(2) {
            self.isolate(self.follower(offset), FAULT_LENGTH + SECOND);
        }
        self.hang_disk(self.leader, FAULT_LENGTH);
        self.expect_nobody_steps_aside(FAULT_LENGTH + SECOND)
    }

    /// To the leader, this looks almost like its own saturated link.
    fn hang_disks_of_followers(&mut self) -> Verdict {
        for offset in 1..self.world.nodes.len() {
            self.hang_disk(self.follower(offset), SATURATION_LENGTH);
        }
        self.expect_nobody_steps_aside(SATURATION_LENGTH + SECOND)
    }

    fn saturate_leader(&mut self) -> Verdict {
        let term = self.term();
        self.world.saturate_link(self.leader);
        self.await_state(
            "a leader with a saturated link must be replaced",
            REQUEST_TIMEOUT + HANDOVER_MAX,
            |it| it.has_leader_after(term),
        )?;
        self.run_for(SATURATION_LENGTH - REQUEST_TIMEOUT)
    }

    fn hang_leader_disk_briefly_twice(&mut self) -> Verdict {
        self.hang_disk(self.leader, HICCUP);
        self.run_for(2 * SECOND)?;
        let Some(successor) = self.world.leader().filter(|it| *it != self.leader) else {
            return Ok(());
        };
        self.world
            .transfer_leadership(successor, self.world.nodes[self.leader].id);
        self.run_for(SECOND)?;
        self.hang_disk(self.leader, HICCUP);
        self.expect_nobody_steps_aside(2 * SECOND)
    }

    fn stall_leader_apply(&mut self) -> Verdict {
        self.world
            .log_and_count_fault(self.leader, "stops applying entries", "apply stalls");
        self.world.nodes[self.leader].stalled_until = self.world.now + FAULT_LENGTH;
        self.world
            .note_trouble(self.leader, self.world.now + FAULT_LENGTH);
        self.await_state(
            "a leader that applies nothing must step aside",
            FAULT_LENGTH,
            |it| it.refuses_clients(it.leader),
        )?;
        self.run_for(FAULT_LENGTH)
    }

    fn isolate_leader(&mut self) -> Verdict {
        let term = self.term();
        let first = self.next_request_id();
        self.isolate(self.leader, RECOVERY_MAX);
        self.await_state("a majority must elect a leader", RECOVERY_MAX, |it| {
            it.has_leader_after(term)
        })?;
        let last = self.next_request_id();
        self.await_state(
            "writes must be answered after a leader change",
            SECOND,
            |it| {
                let process = it.world.nodes[it.endpoint()].process.as_ref();
                process.is_some_and(|it| it.proposed.range(first..last).next().is_none())
            },
        )?;
        self.world.cuts.clear();
        Ok(())
    }

    /// The member's state stays correct, so it returns to service afterwards.
    fn outvote_leader(&mut self) -> Verdict {
        let set_data = |it: &mut Self, data| {
            let process = it.world.nodes[it.leader].process.as_mut();
            let process = process.expect("this drill kills no member");
            process.input(CoreInput::Compared(data));
        };
        set_data(self, Data::Diverged);
        self.await_state("a diverged leader must hand over", HANDOVER_MAX, |it| {
            it.world.leader().is_some_and(|leader| leader != it.leader)
        })?;
        set_data(self, Data::Sound);
        Ok(())
    }

    fn isolate_follower(&mut self) -> Verdict {
        let installed = |it: &Self| {
            it.world
                .counts
                .get("snapshots installed")
                .copied()
                .unwrap_or(0)
        };
        let allowed = installed(self) + u64::from(!self.world.config.keeps_log_for_absent);
        self.isolate(self.follower(1), FAULT_LENGTH);
        // More is written during a transfer than some seeds keep in memory.
        let gaps = std::mem::replace(
            &mut self.world.config.chunk_gap_micros,
            SLOW_CHUNK_GAP_MICROS,
        );
        self.run_for(2 * FAULT_LENGTH)?;
        self.world.config.chunk_gap_micros = gaps;
        self.await_healthy_cluster()?;
        self.require(
            "a lagging member must not need extra snapshots",
            installed(self) <= allowed,
        )
    }
}

// The clients and the checks.
impl LivenessDrill<'_> {
    /// Waits until there is a leader, and all members have applied all committed entries.
    pub(super) fn await_healthy_cluster(&mut self) -> Verdict {
        self.await_state(
            "a lagging member must catch up under load",
            RECOVERY_MAX,
            |it| {
                let committed = it.cores().map(|core| core.status().committed).max();
                let applied = it.cores().map(|core| core.status().applied).min();
                it.world.leader().is_some() && applied == committed
            },
        )?;
        self.run_for(SECOND)?;
        self.leader = self.world.leader().unwrap_or(self.leader);
        Ok(())
    }

    pub(super) fn await_state(
        &mut self,
        property: &'static str,
        limit: Duration,
        is_reached: impl Fn(&Self) -> bool,
    ) -> Verdict {
        let deadline = self.world.now + limit;
        while !is_reached(self) {
            self.require(property, self.world.now < deadline)?;
            self.step()?;
        }
        Ok(())
    }

    pub(super) fn expect_nobody_steps_aside(&mut self, length: Duration) -> Verdict {
        let (end, term) = (self.world.now + length, self.term());
        while self.world.now < end {
            self.step()?;
            let refuses = (0..self.world.nodes.len()).any(|member| self.refuses_clients(member));
            self.require(
                "members must not step aside in vain",
                self.term() == term && !refuses,
            )?;
        }
        Ok(())
    }

    pub(super) fn run_for(&mut self, length: Duration) -> Verdict {
        let end = self.world.now + length;
        while self.world.now < end {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Verdict {
        if self.is_writing {
            self.write_through(self.endpoint());
        }
        if self.next_renewal.is_some_and(|due| due <= self.world.now) {
            self.next_renewal = Some(self.world.now + RENEWAL_INTERVAL);
            let renewal = ClientRequest::KeepAlive { lease: LEASE.0 };
            self.send(self.holder, self.endpoint(), renewal);
            let exists = self
                .cores()
                .all(|core| core.applied_state().grants().lease(LEASE).is_some());
            self.require("a lease that is being renewed must not end", exists)?;
        }
        self.world.run_until(self.world.now + WRITE_INTERVAL);
        // Time stands still after another checker has failed.
        self.world.violations.first().cloned().map_or(Ok(()), Err)
    }

    fn write_through(&mut self, member: NodeIndex) {
        let world = &mut *self.world;
        let put = world.clients[self.writer].probe_put_request(&mut world.traffic_rng);
        self.send(self.writer, member, put);
    }

    /// The lease holder makes the call, and waits for one response at a time.
    pub(super) fn call_between_renewals(
        &mut self,
        member: NodeIndex,
        request: ClientRequest,
    ) -> Result<bool, Violation> {
        let renewal = self.next_renewal.take();
        let has_succeeded = self.call(member, request);
        self.next_renewal = renewal;
        has_succeeded
    }

    /// Sends a request without waiting for the client's previous one.
    pub(super) fn send(
        &mut self,
        client: usize,
        member: NodeIndex,
        request: ClientRequest,
    ) -> Option<OperationId> {
        let boot = self.world.boot_if_serving(member)?;
        Some(self.world.send_request(client, boot, request))
    }

    pub(super) fn require(&self, property: &'static str, holds: bool) -> Verdict {
        if holds {
            return Ok(());
        }
        let states = self.cores().map(|core| (core.status(), core.condition()));
        let details = format!("the members are at {:?}", states.collect::<Vec<_>>());
        Err(Violation { property, details })
    }

    pub(super) fn hang_disk(&mut self, member: NodeIndex, length: Duration) {
        self.world
            .log_and_count_fault(member, "has a disk that hangs", "disk jobs hung");
        self.world.nodes[member].disk_hung_until = self.world.now + length;
    }

    pub(super) fn isolate(&mut self, member: NodeIndex, length: Duration) {
        self.world
            .log_and_count_fault(member, "is isolated from all peers", "partitions");
        self.world.isolate_member(member, length);
    }

    pub(super) fn follower(&self, offset: usize) -> NodeIndex {
        (self.leader + offset) % self.world.nodes.len()
    }

    /// The member that the writer and the lease holder use.
    fn endpoint(&self) -> NodeIndex {
        let followers = (0..self.world.nodes.len())
            .rev()
            .map(|it| self.follower(it));
        let has_room = |it: &NodeIndex| self.world.nodes[*it].limit.is_none();
        let is_reached = |it: &NodeIndex| {
            let mut others = (0..self.world.nodes.len()).filter(|other| other != it);
            others.any(|other| self.world.is_connected(*it, other))
        };
        let mut usable = followers.filter(has_room).filter(is_reached);
        usable.next().unwrap_or(self.leader)
    }

    fn next_request_id(&mut self) -> RequestId {
        let endpoint = self.endpoint();
        let process = self.world.nodes[endpoint].process.as_mut();
        process
            .expect("this drill kills no member")
            .next_request_id()
    }

    fn cores(&self) -> impl Iterator<Item = &Core> {
        let nodes = self.world.nodes.iter();
        nodes.filter_map(|node| Some(&node.process.as_ref()?.core))
    }

    fn term(&self) -> Term {
        let terms = self.cores().map(|core| core.status().leadership.term);
        terms.max().unwrap_or_default()
    }

    fn has_leader_after(&self, term: Term) -> bool {
        let mut leaderships = self.cores().map(|core| core.status().leadership);
        leaderships.any(|it| it.settled && it.term > term)
    }

    fn refuses_clients(&self, member: NodeIndex) -> bool {
        self.world.condition(member).aside().is_some()
    }
}
