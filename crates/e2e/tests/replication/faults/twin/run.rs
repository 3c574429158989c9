//! Runs one cell once, on the three clusters at the same time, so that they share the machine's noise.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_proto::etcdserverpb::{
    MemberPromoteRequest, MemberPromoteResponse, RangeRequest, RangeResponse,
};

use super::bad_client::range_of_prefix;
use super::cell::{Cell, How, What, When};
use super::judge::{Measure, Measurements};
use super::load::{self, Load, Record, unix_millis};
use super::probe::{self, Sample, lasting_seconds};
use super::site::{FOUNDERS, LEADER, LEARNER, Lineup, OTHER_FOLLOWER, Site};

const LINEUPS: [Lineup; 3] = [Lineup::Etcd, Lineup::Kvorum, Lineup::Mixed];
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Longer than the leases' TTL, the calls' timeout, and the time in which a member notices a hung disk.
const FAULT_TIME: Duration = Duration::from_millis(11_500);
/// The second fault of a pair begins this much later, by when a member has stepped aside. Both then last [`FAULT_TIME`].
const SECOND_FAULT_DELAY: Duration = Duration::from_secs(4);
/// A flapping fault lasts longer than an election timeout, and comes three times.
const FLAP_TIME: Duration = Duration::from_millis(2500);
const FLAP_PERIOD: Duration = Duration::from_millis(4500);
/// A cluster that is not whole after this much machine time counts as broken.
const RECOVERY_LIMIT: Duration = Duration::from_secs(30);
/// How long the clients may take to settle. TCP backs off for about as long as packets were dropped.
const CLIENTS_LIMIT: Duration = Duration::from_secs(15);
/// More entries than etcd keeps for a follower, so that it sends a snapshot.
const BACKLOG_KEYS: usize = 5500;
const BACKLOG_VALUE_BYTES: usize = 256;

/// Returns the measurements of etcd, of Kvorum and of the mixed cluster, and leaves the logs in `logs`. Records a skip and
/// returns `None` if the machine cannot run the cell.
pub(super) fn run(cell: Cell, logs: &Path) -> Option<[Measurements; 3]> {
    let [etcd, kvorum, mixed] = side_by_side(LINEUPS, |lineup| Site::start(cell, lineup));
    let mut sites = [etcd?, kvorum?, mixed?];
    let endpoints = |site: &Site| FOUNDERS.map(|host| site.cluster.endpoint(host)).join(",");
    let load = Load::start(&sites.each_ref().map(endpoints))?;
    side_by_side(sites.each_mut(), Site::set_the_scene);
    // The JVM's warm-up and the backlog must be over.
    wait_for_all_records(&mut sites, &load, Record::is_calm);

    let began = unix_millis();
    let mut measurements = side_by_side(sites.each_mut(), Site::suffer_and_recover);
    let window = began..unix_millis();

    wait_for_all_records(&mut sites, &load, |it| it.is_complete(window.end));
    for (cluster, (site, into)) in sites.iter_mut().zip(&mut measurements).enumerate() {
        let records = load.records(cluster);
        records.iter().for_each(|it| it.measure(&window, into));
        site.measure_damage(&records, window.end, into);
        site.write_logs(&records, logs);
    }
    drop(load);
    side_by_side(sites, drop);
    Some(measurements)
}

/// Gives up after [`CLIENTS_LIMIT`], because the measures then show what is amiss.
fn wait_for_all_records(sites: &mut [Site; 3], load: &Load, condition: impl Fn(&Record) -> bool) {
    let waited = StallTolerantStopwatch::start();
    let holds = |cluster| load.records(cluster).iter().all(&condition);
    while !(0..sites.len()).all(holds) && waited.elapsed() < CLIENTS_LIMIT {
        sites.iter_mut().for_each(Site::supervise);
        // The clients are other processes, so their records are polled.
        sleep(5 * TICK);
    }
}

fn side_by_side<T: Send, U: Send>(inputs: [T; 3], work: impl Fn(T) -> U + Sync) -> [U; 3] {
    thread::scope(|scope| {
        let threads = inputs.map(|input| scope.spawn(|| work(input)));
        threads.map(|it| {
            it.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

/// The samples of each founder, one per [`probe::INTERVAL`].
#[derive(Default)]
struct Samples {
    by_host: [Vec<JoinHandle<Sample>>; FOUNDERS.len()],
    next_at: Duration,
}

impl Site {
    /// The member that has a backlog in the cells about catching up.
    fn laggard(&self) -> usize {
        match self.cell.is_victim_leading() {
            true => OTHER_FOLLOWER,
            false => self.cell.victim_hosts()[0],
        }
    }

    pub(super) fn set_the_scene(&mut self) {
        self.add_learner();
        if self.cell.when == When::CatchUp {
            self.kill_member(self.laggard());
            self.write_keys("backlog/", BACKLOG_KEYS, BACKLOG_VALUE_BYTES);
        }
        // A busy machine may have caused an election.
        self.cluster.move_leader_to(LEADER);
    }

    /// Begins the fault together with the cell's circumstances.
    fn open_the_scene(&mut self) {
        let cell = Cell {
            second: None,
            ..self.cell
        };
        let starters = match cell.when {
            When::Serving => Vec::new(),
            When::Start => cell.victim_hosts().to_vec(),
            When::CatchUp => vec![self.laggard()],
            When::Membership => vec![LEARNER],
        };
        if cell.when == When::Start {
            starters.iter().for_each(|&host| self.kill_member(host));
            self.switch_if_due();
        }
        self.begin_fault(cell);
        // A fault that needs a process must be in place before the server's first instruction.
        fs::write(self.gate(), "").expect("the test's folder is writable");
        for host in starters {
            let is_absent = cell.what == What::Process && cell.how != How::Tight;
            if !(is_absent && cell.victim_hosts().contains(&host)) {
                self.start_member(host);
            }
        }
        self.sustain_fault(cell, 0);
        fs::remove_file(self.gate()).expect("the gate exists");
    }

    /// Runs the cell's faults from their beginning to their end, and calls `tend` at every tick. Returns when they began.
    pub(super) fn suffer(&mut self, mut tend: impl FnMut(&mut Self, Duration)) -> Instant {
        self.open_the_scene();
        let began = Instant::now();
        let starts = self.cell.faults().zip([Duration::ZERO, SECOND_FAULT_DELAY]);
        let mut faults =
            Vec::from_iter(starts.map(|(fault, start)| (fault, start, start.is_zero())));
        let end = FAULT_TIME + faults[faults.len() - 1].1;
        for tick in 1.. {
            let now = began.elapsed();
            if now >= end {
                break;
            }
            for (fault, start, is_active) in &mut faults {
                let is_due = now.checked_sub(*start).is_some_and(|age| {
                    fault.how != How::Flapping
                        || age.as_millis() % FLAP_PERIOD.as_millis() < FLAP_TIME.as_millis()
                });
                match (std::mem::replace(is_active, is_due), is_due) {
                    (false, true) => self.begin_fault(*fault),
                    (true, false) => self.end_fault(*fault),
                    _ => {}
                }
            }
            tend(self, now);
            for (fault, ..) in faults.iter().filter(|it| it.2) {
                self.sustain_fault(*fault, tick);
            }
            // The fault lasts a fixed time, which is the same for all three clusters.
            sleep(TICK);
        }
        for (fault, ..) in faults.iter().filter(|it| it.2) {
            self.end_fault(*fault);
        }
        began
    }

    fn suffer_and_recover(&mut self) -> Measurements {
        let (mut samples, mut promotion) = (Samples::default(), None);
        let began = self.suffer(|site, now| site.tend(now, &mut samples, &mut promotion));

        let (ended, waited) = (Instant::now(), StallTolerantStopwatch::start());
        let mut check = self.check_wholeness_in_background();
        let is_whole = loop {
            // The supervisor has to poll while the check runs.
            sleep(TICK);
            self.tend(began.elapsed(), &mut samples, &mut promotion);
            if check.is_finished() {
                let is_whole = check.join().expect("a probe does not panic");
                if is_whole || waited.elapsed() >= RECOVERY_LIMIT {
                    break is_whole;
                }
                // A check that fails at once must not flood the recovering members.
                sleep(TICK);
                check = self.check_wholeness_in_background();
            }
        };
        self.note(if is_whole {
            "the cluster is whole"
        } else {
            "the cluster stays broken"
        });
        let mut measurements = Measurements::from([
            (Measure::RecoveryMillis, ended.elapsed().as_millis() as u64),
            (Measure::StaysBroken, u64::from(!is_whole)),
        ]);
        self.measure_samples(samples, &mut measurements);
        measurements
    }

    /// Does the work of the supervisor, the monitoring, and the operator who promotes a new member. It never blocks.
    fn tend(
        &mut self,
        now: Duration,
        samples: &mut Samples,
        promotion: &mut Option<JoinHandle<bool>>,
    ) {
        self.supervise();
        if promotion
            .take_if(|it| it.is_finished())
            .is_some_and(|it| it.join().expect("a probe does not panic"))
        {
            self.learner_id = None;
            self.note("the learner is promoted");
        }
        if now < samples.next_at {
            return;
        }
        samples.next_at += probe::INTERVAL;
        for host in FOUNDERS {
            samples.by_host[host].push(Sample::take_in_background(self.client_port(host)));
        }
        if let Some(id) = self
            .learner_id
            .filter(|_| self.cell.when == When::Membership && promotion.is_none())
        {
            let (voter, learner) = (self.client_port(OTHER_FOLLOWER), self.client_port(LEARNER));
            *promotion = Some(thread::spawn(move || {
                let request = MemberPromoteRequest { id };
                let promoted = probe::call::<MemberPromoteResponse>(
                    &voter,
                    "Cluster/MemberPromote",
                    &request,
                    probe::TIMEOUT,
                );
                // An earlier call may have worked without a response. Only a voter takes writes.
                promoted.is_some() || probe::write(&learner).is_some()
            }));
        }
    }

    /// A cluster is whole if each voter takes a write, and a learner has the first of them.
    fn check_wholeness_in_background(&self) -> JoinHandle<bool> {
        let mut voters =
            Vec::from_iter(self.cell.member_hosts().map(|host| self.client_port(host)));
        let stays_learner = voters.len() > LEARNER && self.cell.when != When::Membership;
        let learner = voters.pop_if(|_| stays_learner);
        thread::spawn(move || {
            let revisions: Option<Vec<_>> = voters.iter().map(probe::write).collect();
            revisions.is_some_and(|it| {
                learner.is_none_or(|learner| probe::read(&learner, true) >= Some(it[0]))
            })
        })
    }

    fn measure_samples(&mut self, samples: Samples, into: &mut Measurements) {
        for (host, samples) in samples.by_host.into_iter().enumerate() {
            let samples = Vec::from_iter(
                samples
                    .into_iter()
                    .map(|it| it.join().expect("a probe does not panic")),
            );
            let spares = |it: Cell| it.what.is_bad_client() || !it.is_victim(host);
            let is_bystander = self.cell.faults().all(spares);
            let outage = lasting_seconds(&samples, |it| !(it.writes && it.watches));
            for (measure, seconds) in [
                (
                    Measure::BystanderOutageSeconds,
                    if is_bystander { outage } else { 0 },
                ),
                (
                    Measure::WrongHealthSeconds,
                    lasting_seconds(&samples, Sample::has_wrong_health),
                ),
                (
                    Measure::WrongReadyzSeconds,
                    lasting_seconds(&samples, |it| it.says_ready != it.reads),
                ),
            ] {
                *into.entry(measure).or_default() += seconds;
            }
            let row = |passes: fn(&Sample) -> bool| {
                String::from_iter(samples.iter().map(|it| if passes(it) { '+' } else { '-' }))
            };
            self.diary.push(format!(
                "n{host} by second: writes {} /health {} reads {} /readyz {} watches {}",
                row(|it| it.writes),
                row(|it| it.says_healthy),
                row(|it| it.reads),
                row(|it| it.says_ready),
                row(|it| it.watches),
            ));
        }
    }

    fn measure_damage(&mut self, records: &[Record], end: u64, into: &mut Measurements) {
        self.supervise();
        let victims = self
            .dead
            .iter()
            .filter(|host| self.cell.is_victim(**host))
            .count();
        into.insert(
            Measure::LostDistantLeases,
            self.lost_distant_leases.load(Ordering::Relaxed),
        );
        into.insert(Measure::DeadVictims, victims as u64);
        into.insert(Measure::DeadBystanders, (self.dead.len() - victims) as u64);
        let panicked = self.dead.iter().filter(|&&host| {
            let log = self.cluster.log_lines(host).concat();
            !self.cell.is_victim(host) && (log.contains("panic: ") || log.contains("panicked"))
        });
        into.insert(Measure::PanickedBystanders, panicked.count() as u64);
        let request = RangeRequest {
            keys_only: true,
            ..range_of_prefix(load::PREFIX)
        };
        let mut lost = BTreeSet::new();
        for host in self.cell.member_hosts() {
            // A voter that does not answer has been counted already, and a learner refuses the call.
            if let Some(list) = probe::call::<RangeResponse>(
                &self.client_port(host),
                "KV/Range",
                &request,
                probe::TIMEOUT,
            ) {
                let stored = BTreeSet::from_iter(list.kvs.iter().map(|it| &it.key[..]));
                let acknowledged = records.iter().flat_map(|it| it.acknowledged(end));
                lost.extend(acknowledged.filter(|key| !stored.contains(key.as_bytes())));
            }
        }
        into.insert(Measure::LostWrites, lost.len() as u64);
    }

    pub(super) fn write_logs(&self, records: &[Record], folder: &Path) {
        let write = |name: &str, lines: &[String]| {
            let file = folder.join(format!("{:?}-{name}.log", self.lineup).to_lowercase());
            fs::create_dir_all(folder)
                .and_then(|()| fs::write(file, lines.join("\n") + "\n"))
                .expect("cannot write a log");
        };
        write("events", &self.diary);
        write(
            "calls",
            &Vec::from_iter(records.iter().flat_map(|it| it.complaints.clone())),
        );
        for host in self.cell.member_hosts() {
            write(&format!("n{host}"), &self.cluster.log_lines(host));
        }
    }
}
