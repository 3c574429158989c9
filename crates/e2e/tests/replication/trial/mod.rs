//! A learner on trial beside etcd (`docs/manual/trial.md`).

mod harmless;
mod neighbours;
mod proof;
mod switching;
mod tools;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdutl_binary};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};

const TIMEOUT: Duration = Duration::from_secs(120);
const FOR_LEARNER: &str = "rpc not supported for learner";

macro_rules! beside {
    ($module:ident, $release:ident) => {
        mod $module {
            use kvorum_e2e::peers::ServerUnderTest::$release;

            use crate::trial::{harmless, proof, switching, tools};

            #[test]
            fn trial_adds_only_its_name_to_the_log() {
                harmless::check($release);
            }

            #[test]
            fn trial_counts_matches_and_reports_a_wrong_value() {
                proof::check($release);
            }

            #[test]
            fn trial_serves_tools_and_a_backup() {
                tools::check($release);
            }

            #[test]
            fn trial_goes_on_while_the_voters_are_switched() {
                switching::check($release);
            }
        }
    };
}

beside!(etcd_3_7, Official371);

mod full_tier {
    beside!(etcd_3_5, Official3536);
    beside!(etcd_3_6, Official3614);
}

/// Starts a learner with a backup, and waits for its first match and its first base.
fn attach(cluster: &mut TestCluster, flags: &[&str]) -> usize {
    let added = cluster.add_member(ServerUnderTest::Kvorum, true);
    let learner = added.expect("Kvorum is built");
    let url = format!("--kvorum-backup-url={}", backup_url(cluster));
    cluster.add_flags(learner, &["--kvorum-serve-as-learner", &url]);
    cluster.add_flags(learner, flags);
    cluster.restart(learner);
    wait_for_gauge(cluster, "trial_matched_comparisons", 1);
    wait_for_gauge(cluster, "backup_revision", 1);
    learner
}

fn backup_url(cluster: &TestCluster) -> String {
    format!("file://{}/backup", cluster.folder().display())
}

/// A gauge of the learner, which is the last member.
fn gauge(cluster: &TestCluster, name: &str) -> i64 {
    let page = http::get(cluster.client_port(cluster.size() - 1), "/metrics");
    http::parse_metric_samples(&page.expect("the learner runs").body)[&format!("kvorum_{name}")]
        as i64
}

fn wait_for_gauge(cluster: &TestCluster, name: &str, least: i64) {
    cluster.poll_until(name, || (gauge(cluster, name) >= least).then_some(()));
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

/// Both streams in one line, because the tools wrap their sentences.
fn printed(output: &ProcessOutput) -> String {
    words(&format!("{} {}", output.stdout, output.stderr)).join(" ")
}

/// Runs Kvorum's etcdctl, which must print `text`.
#[track_caller]
fn expect(cluster: &TestCluster, member: usize, command: &str, text: &str) -> String {
    let output = printed(&cluster.kvorum_etcdctl_on(member, &words(command)));
    assert!(output.contains(text), "{command}: no {text:?} in {output}");
    output
}

fn run_in(cluster: &TestCluster, program: &Path, arguments: &str) -> ProcessOutput {
    let mut command = Command::new(program);
    command.current_dir(cluster.folder()).args(words(arguments));
    run_to_completion(&mut command, "", TIMEOUT)
}

fn run_on_backup(cluster: &TestCluster, arguments: &str) -> ProcessOutput {
    let arguments = format!("backup {arguments} {}", backup_url(cluster));
    run_in(cluster, &kvorum_etcdutl_binary(), &arguments)
}

/// Writes through the first voter, and returns the revision.
fn write(cluster: &TestCluster) -> i64 {
    cluster.etcdctl_ok_on(0, &["put", "filler", "v"]);
    (cluster.poll_until("status", || cluster.endpoint_status(0))).revision
}

fn write_and_compact(cluster: &TestCluster) -> i64 {
    let revision = write(cluster);
    cluster.etcdctl_ok_on(0, &["compact", "--physical", &revision.to_string()]);
    revision
}

fn count_logged(cluster: &TestCluster, member: usize, text: &str) -> usize {
    let lines = cluster.log_lines(member);
    lines.iter().filter(|it| it.contains(text)).count()
}
