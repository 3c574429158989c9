//! Varies the number of worker threads within a cluster: one worker exposes blocking, and eight expose races.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::{ServerUnderTest, record_skip};
use kvorum_e2e::process::run_to_completion;

/// A member has at most one worker per core, so this preloaded library reports eight cores.
const EIGHT_CORES: &str = "
#include <string.h>
int sched_getaffinity(int pid, size_t size, unsigned char *mask) {
    memset(mask, 0, size);
    mask[0] = 0xff;
    return 0;
}";

/// Compiles the library for `LD_PRELOAD`.
pub(crate) fn build_eight_cores_library(folder: &Path) -> PathBuf {
    let library = folder.join("eight-cores.so");
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-xc", "-", "-o"])
        .arg(&library);
    let compiled = run_to_completion(&mut compiler, EIGHT_CORES, Duration::from_secs(120));
    assert_eq!(compiled.code, Some(0), "{compiled:?}");
    library
}

/// Starts the members with eight workers and with one, in turn. Each kind gets to lead, as the tests move the leader.
pub(crate) fn launch_with_varied_worker_threads(cluster: &mut TestCluster) {
    let library = build_eight_cores_library(cluster.folder());
    for member in 0..cluster.size() {
        cluster.set_variable(member, "LD_PRELOAD", &library);
        cluster.set_variable(member, "GOMAXPROCS", ["8", "1"][member % 2]);
    }
    cluster.launch_all();
    let has_eight = cluster
        .log_lines(0)
        .concat()
        .contains(r#""max-cpu-set":8,"#);
    if cluster.server_under_test(0) == ServerUnderTest::Kvorum && !has_eight {
        record_skip("eight_worker_threads", "the member started fewer workers");
    }
}
