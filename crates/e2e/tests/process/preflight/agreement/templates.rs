//! Data directories that real servers and tools have written, for the cases to copy.
//!
//! Peer URLs are part of the data. Here they name Unix sockets in the working directory, so each copy of a cluster has
//! its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::copy_recursively;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::peers::{kvorum_etcdutl_binary, third_party_file};
use kvorum_e2e::process::run_to_completion;

use crate::preflight::report::{Scratch, TIMEOUT};

/// The folder of the snapshots and their receipts, within that of a cluster.
pub(super) const SOURCES: &str = "sources";
/// The restore that [`Template::RestoredBySetting`] has carried out.
pub(super) const USED_RESTORE: &str = "--kvorum-restore=sources/used.db";

/// The data directory of member 0.
#[derive(Clone, Copy, Debug)]
pub(super) enum Template {
    Empty,
    /// The first of three founders, which has met no other.
    Founding,
    /// A cluster of one without a checkpoint.
    Single,
    /// One of three, with a checkpoint.
    OfThree,
    /// A cluster of one that etcd has run.
    Etcd,
    RestoredBySetting,
    /// Holds the size of the cluster.
    RestoredByUs(usize),
    RestoredByEtcd(usize),
}

pub(super) fn peer_url(member: usize) -> String {
    format!("unix://127.0.0.1:{}", member + 1)
}

pub(super) fn list_flag(members: impl IntoIterator<Item = usize>) -> String {
    let entries = members.into_iter();
    let entries = Vec::from_iter(entries.map(|it| format!("n{it}={}", peer_url(it))));
    format!("--initial-cluster={}", entries.join(","))
}

/// Gives a member its socket and these flags.
pub(super) fn configure(cluster: &mut TestCluster, member: usize, flags: &[impl AsRef<str>]) {
    let url = peer_url(member);
    let urls = [
        "--listen-peer-urls",
        &url,
        "--initial-advertise-peer-urls",
        &url,
    ];
    cluster.replace_flags(member, &urls);
    cluster.add_flags(member, &Vec::from_iter(flags.iter().map(AsRef::as_ref)));
}

pub(super) fn new_cluster(members: &[ServerUnderTest]) -> Option<TestCluster> {
    let flags = [
        "--heartbeat-interval=30",
        "--election-timeout=300",
        "--unsafe-no-fsync",
    ];
    TestCluster::new_unstarted(members, &flags)
}

pub(super) struct Templates(Scratch);

impl Templates {
    /// Returns `None` without the official release.
    pub(super) fn build() -> Option<Self> {
        let templates = Self(Scratch::new());
        templates.run_three()?;
        templates.run_single(Official371, Template::Etcd)?;
        let mut single = templates.run_single(Kvorum, Template::Single)?;
        templates.save_snapshots(&mut single);
        let (ours, official) = (
            kvorum_etcdutl_binary(),
            third_party_file("etcd-3.7.1", "etcdutl")?,
        );
        for size in [1, 3] {
            templates.restore(&ours, Template::RestoredByUs(size), size);
            templates.restore(&official, Template::RestoredByEtcd(size), size);
        }
        Some(templates)
    }

    pub(super) fn directory(&self, template: Template) -> PathBuf {
        self.0.0.join(match template {
            Template::RestoredByUs(size) => format!("ours-{size}"),
            Template::RestoredByEtcd(size) => format!("official-{size}"),
            _ => format!("{template:?}"),
        })
    }

    /// The directory of a peer of [`Template::OfThree`].
    pub(super) fn peer(&self, member: usize) -> PathBuf {
        self.0.0.join(format!("n{member}"))
    }

    pub(super) fn sources(&self) -> PathBuf {
        self.0.0.join(SOURCES)
    }

    fn run_three(&self) -> Option<()> {
        let mut cluster = new_cluster(&[Kvorum; 3])?;
        for member in 0..3 {
            configure(
                &mut cluster,
                member,
                &[&list_flag(0..3), "--snapshot-count=5"],
            );
        }
        cluster.launch(0);
        assert!(cluster.wait_for_log_line(0, super::LAUNCHED, TIMEOUT));
        cluster.terminate(0);
        keep(
            &cluster.data_directory(0),
            &self.directory(Template::Founding),
        );
        cluster.launch_all();
        (0..8).for_each(|number| cluster.put(&format!("k{number}"), "v"));
        cluster.wait_for_equal_hashes();
        let manifest = cluster.data_directory(0).join("member/state/manifest");
        cluster.poll_until("a checkpoint", || manifest.exists().then_some(()));
        (0..3).for_each(|member| cluster.kill(member));
        keep(
            &cluster.data_directory(0),
            &self.directory(Template::OfThree),
        );
        (1..3).for_each(|member| keep(&cluster.data_directory(member), &self.peer(member)));
        Some(())
    }

    fn run_single(&self, server: ServerUnderTest, template: Template) -> Option<TestCluster> {
        let mut cluster = TestCluster::new_unstarted(&[server], &["--election-timeout=500"])?;
        configure(&mut cluster, 0, &[list_flag([0])]);
        cluster.launch_all();
        (0..8).for_each(|number| cluster.put(&format!("k{number}"), "v"));
        cluster.terminate(0);
        keep(&cluster.data_directory(0), &self.directory(template));
        Some(cluster)
    }

    fn save_snapshots(&self, cluster: &mut TestCluster) {
        let sources = cluster.folder().join(SOURCES);
        fs::create_dir(&sources).expect("a writable folder");
        cluster.launch_all();
        for name in ["used.db", "good.db"] {
            cluster.put(name, "v");
            cluster.etcdctl_ok(&["snapshot", "save", &sources.join(name).to_string_lossy()]);
        }
        let good = fs::read(sources.join("good.db")).expect("it was saved");
        fs::write(sources.join("half.db"), &good[..good.len() / 2]).expect("a writable folder");
        fs::write(sources.join("empty.db"), "").expect("a writable folder");
        cluster.add_flags(0, &[USED_RESTORE]);
        cluster.restart(0);
        cluster.terminate(0);
        keep(
            &cluster.data_directory(0),
            &self.directory(Template::RestoredBySetting),
        );
        copy_recursively(&sources, &self.sources());
    }

    fn restore(&self, tool: &Path, template: Template, size: usize) {
        let mut command = Command::new(tool);
        command.args(["snapshot", "restore", "--name=n0", &list_flag(0..size)]);
        command.args(["--initial-advertise-peer-urls", &peer_url(0), "--data-dir"]);
        command
            .arg(self.directory(template))
            .arg(self.sources().join("good.db"));
        let output = run_to_completion(&mut command, "", TIMEOUT);
        assert_eq!(output.code, Some(0), "{output:?}");
        shrink(&self.directory(template));
    }
}

fn keep(directory: &Path, template: &Path) {
    shrink(directory);
    copy_recursively(directory, template);
}

/// Cuts off the space that the WAL and the reserve have preallocated, which would take long to copy and to compare.
fn shrink(directory: &Path) {
    const USED_BYTES_MAX: u64 = 128 << 10;
    for entry in fs::read_dir(directory).expect("a directory").flatten() {
        let (path, metadata) = (entry.path(), entry.metadata().expect("a file"));
        if metadata.is_dir() {
            shrink(&path);
        } else if metadata.len() > USED_BYTES_MAX && !path.ends_with("db") {
            let file = fs::File::options().write(true).open(path);
            file.and_then(|it| it.set_len(USED_BYTES_MAX))
                .expect("a writable file");
        }
    }
}
