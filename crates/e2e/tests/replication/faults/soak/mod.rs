//! Runs one cluster with TLS and users through many faults, under the recorded workload and heavy reads.
//!
//! Each round has one fault and its own history, which is checked and dropped, so the checkers' memory and time do not
//! depend on the length of the soak.

pub(crate) mod clients;
mod resources;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::network::FaultInjectingProxy;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::recorder::{RecordingWorkload, find_violations};
use kvorum_e2e::rng::TestRng;
use rustix::process::Signal;

use crate::faults::worker_threads::launch_with_varied_worker_threads;
use resources::{ResourceUsage, find_leaks};

/// This member is never killed, because a restart would hide its leaks.
const SURVIVOR: usize = 0;
/// The writes that must succeed before, during and after each fault.
const WRITES_PER_PHASE: u64 = 100;
/// How long a round of the long soak is under load. The checks take the rest of its minute.
const LOAD_SECONDS: u64 = 56;
const FAULT_SECONDS_MAX: u64 = 20;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    Partition,
    HungDisk,
    LeaderMove,
}

const FAULTS: [Fault; 5] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::HungDisk,
    Fault::LeaderMove,
];

struct Soak {
    cluster: TestCluster,
    network: FaultInjectingProxy,
    rng: TestRng,
    is_long: bool,
}

#[test]
fn random_faults_cause_no_violations_or_leaks() {
    let minutes = number_from_environment("KVORUM_E2E_SOAK_MINUTES");
    let rounds = minutes.map_or(FAULTS.len(), |minutes| minutes.max(1) as usize);
    let seed = number_from_environment("KVORUM_E2E_SEED").unwrap_or(1);
    let Some(mut soak) = Soak::start(seed, minutes.is_some()) else {
        return;
    };
    let (mut faults, mut samples) = (Vec::new(), Vec::new());
    for round in 1..=rounds {
        // Drawing without replacement gives the short soak every fault.
        if faults.is_empty() {
            faults.extend(FAULTS);
        }
        let fault = faults.swap_remove(soak.rng.random_below(faults.len() as u64) as usize);
        eprintln!("round {round} of {rounds}: {fault:?}");
        // Only root may compact, and only other users have their permissions checked.
        soak.run_round(fault, ["root", "worker"][round % 2]);
        let usage = [0, 1, 2].map(|member| ResourceUsage::of_process(soak.cluster.pid(member)));
        eprintln!("  {usage:?}");
        samples.push(usage[SURVIVOR]);
    }
    // The first quarter is warm-up.
    let mut leaks = find_leaks(
        &samples[rounds / 4..rounds.div_ceil(2)],
        &samples[rounds * 3 / 4..],
    );
    // Buffers are still filling when the short soak ends.
    leaks.retain(|leak| soak.is_long || !leak.starts_with("memory"));
    assert!(leaks.is_empty(), "{leaks:?}");
}

fn number_from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a whole number")),
    )
}

impl Soak {
    fn start(seed: u64, is_long: bool) -> Option<Self> {
        let mut cluster =
            TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &["--bcrypt-cost=4"])?;
        let network = FaultInjectingProxy::between_members(&mut cluster, seed);
        clients::enable_tls(&mut cluster);
        launch_with_varied_worker_threads(&mut cluster);
        clients::enable_users(&cluster);
        Some(Self {
            cluster,
            network,
            rng: TestRng::new(seed),
            is_long,
        })
    }

    fn run_round(&mut self, fault: Fault, user: &str) {
        let members = [0, 1, 2].map(|member| self.cluster.client_address(member));
        let root = clients::connector(self.cluster.folder(), "root");
        self.cluster.poll_until("the reset of the store", || {
            let reset = block_on(clients::reset_store(&root, members[SURVIVOR]));
            reset
                .inspect_err(|error| eprintln!("  cannot reset the store: {error}"))
                .ok()
        });
        let (_, revision) = self.cluster.wait_for_equal_hashes();
        let connect = clients::connector(self.cluster.folder(), user);
        let load =
            RecordingWorkload::start_at_revision(&members, self.rng.next_u64(), revision, connect);
        let listings = Arc::new(AtomicU64::new(0));
        let readers = members.map(|member| self.spawn_heavy_reader(member, &listings));

        let fault_seconds = 1 + self.rng.random_below(FAULT_SECONDS_MAX);
        self.sustain(&load, FAULT_SECONDS_MAX - fault_seconds);
        self.inject_and_heal(fault, &load, fault_seconds);
        self.cluster.wait_for_leader();
        self.sustain(&load, LOAD_SECONDS - FAULT_SECONDS_MAX);

        let listed = self.cluster.poll_until("a heavy read", || {
            Some(listings.load(Ordering::Relaxed)).filter(|&count| count > 0)
        });
        drop(listings);
        let (requests, gap) = (load.completed_requests(), load.take_longest_write_gap());
        eprintln!("  {requests} requests, {listed} heavy reads, longest write gap {gap:?}");
        let violations = find_violations(&load.stop_and_collect());
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        for reader in readers {
            reader.join().expect("a heavy read was wrong");
        }
        self.cluster.wait_for_equal_hashes();
    }

    /// Counts successful reads in `listings`, and stops when that is dropped.
    fn spawn_heavy_reader(
        &self,
        member: SocketAddr,
        listings: &Arc<AtomicU64>,
    ) -> thread::JoinHandle<()> {
        // This certificate names no user, so only the token grants access.
        let connect = clients::connector(self.cluster.folder(), "member");
        let listings = Arc::downgrade(listings);
        thread::spawn(move || {
            loop {
                let listed = block_on(clients::list_bulk_keys(&connect, member));
                let Some(listings) = listings.upgrade() else {
                    return;
                };
                listings.fetch_add(listed.is_ok().into(), Ordering::Relaxed);
            }
        })
    }

    fn inject_and_heal(&mut self, fault: Fault, load: &RecordingWorkload, seconds: u64) {
        let leader = self.cluster.wait_for_leader();
        let follower = (leader + self.rng.pick(&[1, 2])) % 3;
        let victim = match (fault, self.rng.pick(&[leader, follower])) {
            (Fault::LeaderMove, _) => follower,
            (Fault::Kill, SURVIVOR) => SURVIVOR + 1,
            (_, member) => member,
        };
        eprintln!("  on member {victim}, while member {leader} leads");
        match fault {
            Fault::Kill => {
                self.cluster.kill(victim);
                self.sustain(load, seconds);
                self.cluster.restart(victim);
            }
            Fault::Pause => {
                self.cluster.signal(victim, Signal::STOP);
                self.sustain(load, seconds);
                self.cluster.signal(victim, Signal::CONT);
            }
            Fault::Partition => {
                self.network.isolate(&[victim]);
                self.sustain(load, seconds);
                self.network.heal();
            }
            Fault::HungDisk => {
                let disk = HungDisk::of_process(self.cluster.pid(victim));
                // The short soak has recorded a skip.
                assert!(
                    disk.is_some() || !self.is_long,
                    "cannot hang the disk of member {victim}: strace did not attach"
                );
                self.sustain(load, seconds);
            }
            Fault::LeaderMove => {
                self.cluster.move_leader_to(victim);
                self.sustain(load, seconds);
            }
        }
    }

    /// Lets the load run for `seconds` in a long soak, then requires that writes succeed.
    fn sustain(&self, load: &RecordingWorkload, seconds: u64) {
        if self.is_long {
            sleep(Duration::from_secs(seconds));
        }
        let goal = load.acknowledged_writes() + WRITES_PER_PHASE;
        self.cluster.poll_until("acknowledged writes", || {
            (load.acknowledged_writes() >= goal).then_some(())
        });
    }
}
