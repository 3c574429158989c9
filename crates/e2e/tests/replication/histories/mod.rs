//! Mistakes that make a second cluster with the IDs of the real one; see `docs/design/history.md`.

mod checked_restores;
mod empty_clusters;
mod missing_lists;
mod recoveries;
mod restores;
mod steps;
mod swapped_folders;
mod used_hosts;
mod used_restores;
mod wrong_settings;

use std::fs;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;

const TIMEOUT: Duration = Duration::from_secs(120);
const KEY: &str = "precious";

/// Starts Kvorum members that all have [`KEY`].
fn start_with_data(size: usize, flags: &[&str]) -> Option<TestCluster> {
    let cluster = TestCluster::start(&vec![Kvorum; size], flags)?;
    cluster.put(KEY, "v");
    cluster.wait_for_equal_hashes();
    Some(cluster)
}

fn has_data(cluster: &TestCluster, member: usize) -> bool {
    !cluster.etcdctl_ok_on(member, &["get", KEY]).is_empty()
}

fn has_set_data_aside(cluster: &TestCluster, member: usize) -> bool {
    let entries = fs::read_dir(cluster.data_directory(member).join("member")).expect("a directory");
    let mut names = entries.flatten().map(|it| it.file_name());
    names.any(|name| name.to_string_lossy().starts_with("replaced-"))
}

/// The ID in the member's metrics.
pub(crate) fn history_of(cluster: &TestCluster, member: usize) -> Option<String> {
    let page = http::get(cluster.client_port(member), "/metrics").ok()?;
    let (_, label) = page.body.split_once("kvorum_history_info{history=\"")?;
    Some(label.split_once('"')?.0.to_owned())
}

/// Waits until all running members show the same ID.
pub(crate) fn wait_for_one_history(cluster: &TestCluster) -> String {
    cluster.poll_until("one history", || {
        let running = (0..cluster.size()).filter(|it| cluster.is_running(*it));
        let mut ids = running.map(|member| history_of(cluster, member));
        let first = ids.next()??;
        ids.all(|id| id.as_ref() == Some(&first)).then_some(first)
    })
}

#[track_caller]
pub(crate) fn assert_no_alarm_about_histories(cluster: &TestCluster) {
    let alarms = ["another history", "different histories", "contradict"];
    for line in (0..cluster.size()).flat_map(|member| cluster.log_lines(member)) {
        assert!(!alarms.iter().any(|it| line.contains(it)), "{line}");
    }
}
