//! A member starts outside our unit while a volume that its host lists is not mounted.

use std::fs;
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::record_skip;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings;

const GONE: &str = "/dev/no-such-disk";
/// Runs systemd, as far as the member can tell, wherever the test itself runs.
const HOST: &str = "mkdir -p /run/systemd/system";
const CONTAINER: &str = "true";

fn prepare() -> Option<TestCluster> {
    let allowed = Command::new("unshare")
        .args(["--mount", "--pid", "--fork", "true"])
        .status();
    if !allowed.is_ok_and(|it| it.success()) || !fs::exists("/etc/fstab").is_ok_and(|it| it) {
        record_skip("missing_volumes", "needs namespaces and /etc/fstab");
        return None;
    }
    TestCluster::new_unstarted(&[Kvorum], &["--unsafe-no-fsync"])
}

/// Lists `source` for the mount point `path` in the cluster's folder, and runs `setup` before each start.
fn list_volume(cluster: &mut TestCluster, (source, path): (&str, &str), setup: &str) {
    let folder = cluster.folder();
    let path = folder.join(path);
    fs::create_dir_all(&path).expect("a writable folder");
    let line = format!("{source} {} ext4 nofail 0 0\n", path.display());
    fs::write(folder.join("fstab"), line).expect("a writable folder");
    let script = format!(
        "mount --bind fstab /etc/fstab && mount -t tmpfs run /run && {setup} && exec \"$@\""
    );
    let words = "unshare --mount --pid --fork --kill-child sh -c".split(' ');
    cluster.set_wrapper_command(0, &Vec::from_iter(words.chain([&*script, "sh"])));
}

#[track_caller]
fn assert_refused(cluster: &TestCluster, path: &str) {
    let text = format!("/{path} is not mounted, but /etc/fstab lists it");
    for flags in [&[][..], &["--kvorum-check"]] {
        let output = run_to_completion(cluster.build_launch_command(0).args(flags), "", LIMIT);
        let said = format!("{}{}", output.stdout, output.stderr);
        assert!(output.code == Some(1) && said.contains(&text), "{output:?}");
    }
}

/// A single member founded an empty store there, and served it.
#[test]
fn nothing_is_founded_on_a_bare_mount_point() {
    for flag in ["--data-dir=volume/data", "--wal-dir=volume/wal"] {
        let Some(mut cluster) = prepare() else { return };
        cluster.add_flags(0, &[flag]);
        list_volume(&mut cluster, (GONE, "volume"), HOST);
        assert_refused(&cluster, "volume");
        let entries = fs::read_dir(cluster.folder().join("volume"));
        assert_eq!(entries.expect("a folder").count(), 0);

        list_volume(
            &mut cluster,
            (GONE, "volume"),
            &format!("{HOST} && mount --bind volume volume"),
        );
        cluster.restart(0);
        cluster.kill(0);
    }
}

#[test]
fn data_beneath_a_mount_point_is_used_only_if_the_volume_is_gone() {
    warnings::allow(&["using the data beneath a mount point"]);
    let Some(mut cluster) = prepare() else { return };
    cluster.add_flags(0, &["--data-dir=volume/data"]);
    // The table of a container's image means nothing.
    list_volume(&mut cluster, (GONE, "volume"), CONTAINER);
    cluster.restart(0);
    cluster.put("key", "beneath");
    cluster.kill(0);

    list_volume(&mut cluster, ("/dev/null", "volume"), HOST);
    assert_refused(&cluster, "volume");
    list_volume(&mut cluster, (GONE, "volume"), HOST);
    cluster.restart(0);
    assert!(cluster.wait_for_log_line(0, "using the data beneath a mount point", LIMIT));
    assert_eq!(cluster.etcdctl_ok(&["get", "key"]), "key\nbeneath\n");
    let mut doctor = Command::new(kvorum_e2e::peers::kvorum_etcdctl_binary());
    let endpoint = format!("--endpoints=127.0.0.1:{}", cluster.client_port(0));
    let doctor = run_to_completion(doctor.args([&endpoint, "doctor"]), "", LIMIT);
    assert!(
        doctor.stdout.contains("beneath the mount point"),
        "{doctor:?}"
    );
}
