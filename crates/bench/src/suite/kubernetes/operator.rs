//! Causes the faults of a run, and restarts members that die, as a supervisor would.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::{CALL_TIMEOUT, CYCLES, MEMBERS, POLL, Phase, Run, ServingMember, lock};
use crate::api;
use crate::http2::GrpcConnection;
use crate::servers::LocalCluster;
use crate::usage::CpuTime;

/// The times of the faults, in cycles. None coincides with the start of a compaction.
const LEAVES_AT: f64 = 4.5;
const RETURNS_AT: f64 = 6.5;
const WIPED_AT: f64 = 9.25;
const KILLED_AT: f64 = 12.5;
/// The `RestartSec` of the packaged unit.
const RESTART_DELAY: Duration = Duration::from_secs(5);

pub(super) struct OperatorReport {
    pub(super) before_faults: Duration,
    pub(super) cpu_us_before_faults: u64,
    pub(super) catch_up: Duration,
    pub(super) transfer: Duration,
    pub(super) killed_at: Instant,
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
        let cpu_at_start = self.cpu_time()?;
        self.supervise_until(self.run.time_of(LEAVES_AT))?;
        let (before_faults, cpu) = (
            self.run.began.elapsed(),
            self.cpu_time()?.since(cpu_at_start),
        );

        let absent = self.servers.find_follower()?;
        self.take_out_of_service(absent, Phase::Absence)?;
        self.servers.stop_gracefully(absent)?;
        self.supervise_until(self.run.time_of(RETURNS_AT))?;
        let catch_up = self.restart(absent, Phase::CatchUp)?;

        self.supervise_until(self.run.time_of(WIPED_AT))?;
        let wiped = self.servers.find_follower()?;
        let status = api::status(&self.run.endpoint_near(wiped)?, CALL_TIMEOUT)?;
        self.take_out_of_service(wiped, Phase::Absence)?;
        self.servers.stop_gracefully(wiped)?;
        self.servers
            .wipe_and_add_again(wiped, status.header.unwrap_or_default().member_id)?;
        let transfer = self.restart(wiped, Phase::Transfer)?;

        self.supervise_until(self.run.time_of(KILLED_AT))?;
        let leader = self.servers.wait_for_leader()?;
        self.take_out_of_service(leader, Phase::Election)?;
        let killed_at = Instant::now();
        self.servers.kill(leader)?;
        self.supervise_until(killed_at + RESTART_DELAY.min(self.run.cycle))?;
        self.restart(leader, Phase::Election)?;

        self.supervise_until(self.run.time_of(CYCLES))?;
        for member in 0..MEMBERS {
            self.snapshots += self.servers.snapshots_received(member)?;
        }
        Ok(OperatorReport {
            before_faults,
            cpu_us_before_faults: cpu.total_us(),
            catch_up,
            transfer,
            killed_at,
            deaths: self.deaths,
            snapshots: self.snapshots,
        })
    }

    fn cpu_time(&self) -> Result<CpuTime> {
        CpuTime::for_processes(&self.servers.target_all_members().pids)
    }

    fn supervise_until(&mut self, moment: Instant) -> Result<()> {
        while Instant::now() < moment {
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
