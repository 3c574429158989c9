//! The load of a Kubernetes API server on the voters: updates, gets, paged lists, a watch, leases and compactions.
//!
//! `clients/go/load` verifies each response and event. It runs for a given time, so it is started again and again.

use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{self, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvorum_e2e::process::run_to_completion;
use serde_json::Value;

const ROUND: Duration = Duration::from_secs(20);
const ROUND_LIMIT: Duration = Duration::from_secs(180);
const FLAGS: [&str; 7] = [
    "--load=kubernetes",
    "--clients=1",
    "--keys=20",
    "--rate=10",
    "--trusted-ca-file=ca.pem",
    "--cert-file=apiserver.pem",
    "--key-file=apiserver.key",
];

pub(super) struct KubernetesLoad {
    /// Dropping this ends the load after its round.
    keep_running: Sender<()>,
    rounds: JoinHandle<Vec<Duration>>,
}

impl KubernetesLoad {
    pub(super) fn start(program: PathBuf, certificates: PathBuf, endpoints: String) -> Self {
        let (keep_running, signal) = mpsc::channel();
        let rounds = thread::spawn(move || {
            let numbers = (0_u32..).take_while(|_| signal.try_recv() == Err(TryRecvError::Empty));
            Vec::from_iter(numbers.flat_map(|number| {
                let mut command = Command::new(&program);
                command.current_dir(&certificates).args(FLAGS);
                command.args(["--endpoints", &endpoints]);
                run_round(command.arg(format!("--prefix=/registry/{number}/")))
            }))
        });
        Self {
            keep_running,
            rounds,
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.rounds.is_finished()
    }

    /// Returns the latency of each update.
    pub(super) fn finish(self) -> Vec<Duration> {
        drop(self.keep_running);
        self.rounds.join().expect("a call failed; see above")
    }
}

fn run_round(command: &mut Command) -> Vec<Duration> {
    let output = run_to_completion(command, &format!("0 {}\n", ROUND.as_nanos()), ROUND_LIMIT);
    // The library also logs the failed calls that it repeats.
    assert_eq!((output.code, &*output.stderr), (Some(0), ""));
    let result = output.stdout.lines().last().unwrap_or_default();
    let result: Value = serde_json::from_str(result).expect("the result is JSON");
    let by_member = result["latencies_ns"].as_object().expect("latencies");
    let latencies = by_member.values().filter_map(Value::as_array).flatten();
    Vec::from_iter(
        latencies
            .filter_map(Value::as_u64)
            .map(Duration::from_nanos),
    )
}
