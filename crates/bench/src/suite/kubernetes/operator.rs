//! Causes the faults of a run, and restarts members that die, as a supervisor would.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::{
    CALL_TIMEOUT, CYCLES_PER_PASS, MEMBERS, POLL, Phase, Run, SPARED_MEMBER, ServingMember, lock,
};
use crate::api;
use crate::http2::GrpcConnection;
use crate::servers::LocalCluster;
use crate::usage::{CpuTime, idle_and_total_ticks};

/// The times of the faults, in cycles since the start of a pass. None coincides with the start of a compaction.
const LEAVES_AT: f64 = 4.5;
const RETURNS_AT: f64 = 6.5;
const WIPED_AT: f64 = 9.25;
const LEADER_MOVED_AT: f64 = 11.5;
const KILLED_AT: f64 = 12.5;
/// A leader needs more memory, so passes are comparable only if the spared member leads in each.
const LEADER_MOVED_BACK_AT: f64 = 14.5;
/// The `RestartSec` of the packaged unit.
const RESTART_DELAY: Duration = Duration::from_secs(5);

pub(super) struct OperatorReport {
    pub(super) before_faults: Duration,
    pub(super) cpu_us_before_faults: u64,
    pub(super) idle_percent: f64,
    /// The longest of all passes, as is `transfer`.
    pub(super) catch_up: Duration,
    pub(super) transfer: Duration,
    pub(super) killed_at: Vec<Instant>,
    pub(super) deaths: u32,
    pub(super) snapshots: f64,
}

pub(super) struct Operator<'a> {
    servers: &'a mut LocalCluster,
    run: &'a Run,
    connections: Sender<GrpcConnection>,
    deaths: u32,
    /// Received by processes that have been stopped since.
    snapshots: f64,
}

impl<'a> Operator<'a> {
    pub(super) fn new(
        servers: &'a mut LocalCluster,
        run: &'a Run,
        connections: Sender<GrpcConnection>,
    ) -> Result<Self> {
        let operator = Self {
            servers,
            run,
            connections,
            deaths: 0,
            snapshots: 0.0,
        };
        (0..MEMBERS).try_for_each(|member| operator.put_in_service(member))?;
        Ok(operator)
    }

    pub(super) fn cause_faults(mut self) -> Result<OperatorReport> {
        let (idle_at_start, ticks_at_start) = idle_and_total_ticks();
        let cpu_at_start = self.cpu_time()?;
        self.supervise_until(self.run.time_of(LEAVES_AT))?;
        let (before_faults, cpu) = (
            self.run.began.elapsed(),
            self.cpu_time()?.since(cpu_at_start),
        );

        let (mut catch_up, mut transfer) = (Duration::ZERO, Duration::ZERO);
        let (run, mut killed_at) = (self.run, Vec::new());
        for pass in 0..run.passes {
            let time_of = |cycles: f64| run.time_of(f64::from(pass) * CYCLES_PER_PASS + cycles);
            self.supervise_until(time_of(LEAVES_AT))?;
            catch_up = catch_up.max(self.stop_follower_until(time_of(RETURNS_AT))?);
            self.supervise_until(time_of(WIPED_AT))?;
            transfer = transfer.max(self.replace_follower()?);
            self.supervise_until(time_of(LEADER_MOVED_AT))?;
            self.set_spared_member_leading(false)?;
            self.supervise_until(time_of(KILLED_AT))?;
            killed_at.push(self.kill_and_restart_leader()?);
            self.supervise_until(time_of(LEADER_MOVED_BACK_AT))?;
            self.set_spared_member_leading(true)?;
            self.supervise_until(time_of(CYCLES_PER_PASS))?;
            eprintln!("finished pass {} of {}", pass + 1, run.passes);
        }
        for member in 0..MEMBERS {
            self.snapshots += self.servers.snapshots_received(member)?;
        }
        let (idle, ticks) = idle_and_total_ticks();
        Ok(OperatorReport {
            idle_percent: 100.0 * (idle - idle_at_start) / (ticks - ticks_at_start).max(1.0),
            before_faults,
            cpu_us_before_faults: cpu.total_us(),
            catch_up,
            transfer,
            killed_at,
            deaths: self.deaths,
            snapshots: self.snapshots,
        })
    }

    /// Returns the time that the member took to catch up.
    fn stop_follower_until(&mut self, moment: Instant) -> Result<Duration> {
        // This is the first follower, and so never the spared member.
        let absent = self.servers.find_follower()?;
        self.take_out_of_service(absent, Phase::Absence)?;
        self.servers.stop_gracefully(absent)?;
        self.supervise_until(moment)?;
        self.restart(absent, Phase::CatchUp)
    }

    /// Returns the time that the new member took to serve.
    fn replace_follower(&mut self) -> Result<Duration> {
        let wiped = self.servers.find_follower()?;
        let id = self.member_id(wiped)?;
        self.take_out_of_service(wiped, Phase::Absence)?;
        self.servers.stop_gracefully(wiped)?;
        self.servers.wipe_and_add_again(wiped, id)?;
        self.restart(wiped, Phase::Transfer)
    }

    fn set_spared_member_leading(&self, should_lead: bool) -> Result<()> {
        let leader = self.servers.wait_for_leader()?;
        if self.run.passes > 1 && (leader == SPARED_MEMBER) != should_lead {
            let target = self.member_id(if should_lead { SPARED_MEMBER } else { 0 })?;
            *lock(&self.run.fault) = Some(Phase::Election);
            api::move_leader(&self.run.endpoint_near(leader)?, target)?;
            *lock(&self.run.fault) = None;
        }
        Ok(())
    }

    /// Returns the time of the kill.
    fn kill_and_restart_leader(&mut self) -> Result<Instant> {
        let leader = self.servers.wait_for_leader()?;
        self.take_out_of_service(leader, Phase::Election)?;
        let killed_at = Instant::now();
        self.servers.kill(leader)?;
        self.supervise_until(killed_at + RESTART_DELAY.min(self.run.cycle))?;
        self.restart(leader, Phase::Election)?;
        Ok(killed_at)
    }

    fn member_id(&self, member: usize) -> Result<u64> {
        let status = api::status(&self.run.endpoint_near(member)?, CALL_TIMEOUT)?;
        Ok(status.header.unwrap_or_default().member_id)
    }

    fn cpu_time(&self) -> Result<CpuTime> {
        CpuTime::for_processes(&self.servers.target_all_members().pids)
    }

    fn supervise_until(&mut self, moment: Instant) -> Result<()> {
        while Instant::now() < moment {
            ensure!(!self.run.is_over(), "the writer has stopped early");
            std::thread::sleep(POLL);
            while let Some(member) = self.servers.reap_dead_member()? {
                self.deaths += 1;
                lock(&self.run.serving)[member] = None;
                self.servers.restart_and_time_first_read(member)?;
                self.put_in_service(member)?;
            }
        }
        Ok(())
    }

    /// The writer keeps its connection, so it depends on the member to end that well.
    fn take_out_of_service(&mut self, member: usize, phase: Phase) -> Result<()> {
        self.snapshots += self.servers.snapshots_received(member)?;
        lock(&self.run.serving)[member] = None;
        *lock(&self.run.fault) = Some(phase);
        Ok(())
    }

    fn restart(&mut self, member: usize, phase: Phase) -> Result<Duration> {
        *lock(&self.run.fault) = Some(phase);
        let took = self.servers.restart_and_time_first_read(member)?;
        self.put_in_service(member)?;
        *lock(&self.run.fault) = None;
        Ok(took)
    }

    fn put_in_service(&self, member: usize) -> Result<()> {
        let endpoint = self.servers.target_member(member).first_endpoint()?.clone();
        // After an overrun, the writer has finished.
        let _ = self
            .connections
            .send(GrpcConnection::open(&endpoint, &[api::TXN])?);
        lock(&self.run.serving)[member] = Some(ServingMember {
            endpoint,
            pid: self
                .servers
                .pid(member)
                .context("the member is not running")?,
            directory: self.servers.data_directory(member),
        });
        Ok(())
    }
}
