//! A cluster with a large store, and the containers in which its members and the tools run.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::memory_guard::Container;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary, kvorum_etcdutl_binary};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::{http, official};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, TxnResponse};
use rustix::fs::{Advice, fadvise};

const LIMIT_BYTES: u64 = 128 << 20;
const TIMEOUT: Duration = Duration::from_secs(600);
/// Writes between two calls of the `pause` of [`Site::fill_with_pauses`]. A backup can queue that much.
const BYTES_PER_PAUSE: usize = 32 << 20;

const FLAGS: [&str; 3] = [
    "--quota-backend-bytes=8000000000",
    "--heartbeat-interval=50",
    "--election-timeout=500",
];

#[derive(Clone, Copy)]
pub(super) enum Contents {
    Keys {
        keys: usize,
        value_bytes: usize,
        keys_per_entry: usize,
    },
    /// Versions of one key, written with `ignore_value`.
    Copies { copies: usize, value_bytes: usize },
}

impl Contents {
    pub(super) const fn large_values(keys: usize) -> Self {
        Self::Keys {
            keys,
            value_bytes: 200_000,
            keys_per_entry: 1,
        }
    }

    /// The number of entries, and the bytes that each adds to the store.
    fn entries(self) -> (usize, usize) {
        match self {
            Self::Keys {
                keys,
                value_bytes,
                keys_per_entry,
            } => (keys / keys_per_entry, keys_per_entry * value_bytes),
            Self::Copies {
                copies,
                value_bytes,
            } => (copies, value_bytes),
        }
    }

    /// Each value is another part of `random`.
    fn entry(self, number: usize, random: &bytes::Bytes) -> TxnRequest {
        let put = |key: usize, value_bytes: usize| {
            let start = key.wrapping_mul(1_000_003) % (random.len() - value_bytes);
            PutRequest {
                key: format!("/key/{key}").into(),
                value: random.slice(start..start + value_bytes),
                ignore_value: value_bytes == 0,
                ..PutRequest::default()
            }
        };
        let puts = match self {
            Self::Keys {
                value_bytes,
                keys_per_entry,
                ..
            } => (0..keys_per_entry)
                .map(|at| put(number * keys_per_entry + at, value_bytes))
                .collect(),
            Self::Copies { value_bytes, .. } if number == 0 => vec![put(0, value_bytes)],
            Self::Copies { .. } => vec![put(0, 0)],
        };
        let operation = |put| RequestOp {
            request: Some(Request::RequestPut(put)),
        };
        TxnRequest {
            success: puts.into_iter().map(operation).collect(),
            ..TxnRequest::default()
        }
    }
}

/// The hash of the history, and its revision.
pub(super) type Hash = (u32, i64);

pub(super) struct Site {
    /// Comes first, because only empty containers can be removed.
    pub(super) cluster: TestCluster,
    member_container: Container,
    tool_container: Container,
}

impl Site {
    pub(super) fn new(members: &[ServerUnderTest], flags: &[&str]) -> Option<Self> {
        let mut cluster = TestCluster::new_unstarted(members, &FLAGS)?;
        for member in 0..members.len() {
            cluster.add_flags(member, flags);
        }
        Some(Self {
            cluster,
            member_container: Container::new(LIMIT_BYTES),
            tool_container: Container::new(LIMIT_BYTES),
        })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.cluster.folder().join(name)
    }

    pub(super) fn fill(&self, contents: Contents) -> Hash {
        self.fill_with_pauses(contents, |_| ())
    }

    /// Writes through the first member. `pause` gets the revision so far.
    pub(super) fn fill_with_pauses(&self, contents: Contents, pause: impl Fn(i64)) -> Hash {
        let mut rng = TestRng::new(1);
        // Larger than the window of a backup's compression.
        let random: Vec<_> = (0..2 << 20).map(|_| rng.next_u64().to_le_bytes()).collect();
        let random = bytes::Bytes::from(random.into_flattened());
        let (entries, entry_bytes) = contents.entries();
        let numbers = Vec::from_iter(1..entries);
        let batches = numbers.chunks(BYTES_PER_PAUSE / entry_bytes);
        for batch in [&[0][..]].into_iter().chain(batches) {
            pause(block_on(async {
                let port = self.cluster.client_port(0);
                let client = RawGrpcConnection::open(port).await.expect("connect");
                let writes = stream::iter(batch).map(async |number| {
                    let entry = contents.entry(*number, &random);
                    let response = client.call("etcdserverpb.KV/Txn", &entry).await;
                    let response: TxnResponse = response.expect("write");
                    response.header.unwrap_or_default().revision
                });
                let revisions: Vec<_> = writes.buffer_unordered(16).collect().await;
                revisions.into_iter().max().unwrap_or_default()
            }));
        }
        self.hash(0)
    }

    pub(super) fn hash(&self, member: usize) -> Hash {
        let hash = block_on(official::hash_kv(self.cluster.client_port(member)));
        let (hash, revision, _) = hash.expect("the member is alive");
        (hash, revision)
    }

    /// A series that does not exist yet counts as 0.
    pub(super) fn metric(&self, member: usize, name: &str) -> f64 {
        let page = http::get(self.cluster.client_port(member), "/metrics").expect("metrics");
        let samples = http::parse_metric_samples(&page.body);
        samples.get(name).copied().unwrap_or(0.0)
    }

    /// Starts a member in the container, and waits until it is ready.
    pub(super) fn start_limited(&mut self, step: &str, member: usize) {
        let prefix = self.member_container.command_prefix();
        let prefix = Vec::from_iter(prefix.iter().map(String::as_str));
        self.cluster.set_wrapper_command(member, &prefix);
        self.measure_member(step, |site| {
            site.cluster.launch(member);
            let ready = ServerUnderTest::Kvorum.ready_log_message();
            assert!(
                site.cluster.wait_for_log_line(member, ready, TIMEOUT),
                "{step}: the member has been killed, or has failed"
            );
        });
    }

    /// Checks the memory of the member in the container, during `work` and since the last check.
    pub(super) fn measure_member<T>(&mut self, step: &str, work: impl FnOnce(&mut Self) -> T) -> T {
        evict_from_page_cache(self.cluster.folder());
        let started = Instant::now();
        let result = work(self);
        check_peak(step, &self.member_container, started);
        result
    }

    /// Runs our `etcdutl` in a container, and returns its output.
    pub(super) fn etcdutl(&self, line: &str) -> String {
        self.run_limited(
            line,
            Command::new(kvorum_etcdutl_binary()).args(line.split(' ')),
        )
    }

    /// Likewise for our `etcdctl`, against the first member.
    pub(super) fn etcdctl(&self, line: &str) -> String {
        let mut command = Command::new(kvorum_etcdctl_binary());
        command.args(["--endpoints", &self.cluster.endpoint(0)]);
        self.run_limited(line, command.args(line.split(' ')))
    }

    /// Runs the first member with a flag that makes it exit.
    pub(super) fn run_member_with(&self, flag: &str) -> String {
        self.run_limited(flag, self.cluster.build_launch_command(0).arg(flag))
    }

    pub(super) fn run_limited(&self, step: &str, command: &Command) -> String {
        let prefix = self.tool_container.command_prefix();
        let variables = command.get_envs();
        let variables = variables.filter_map(|(name, value)| Some((name, value?)));
        let mut limited = Command::new(&prefix[0]);
        limited
            .args(&prefix[1..])
            .arg(command.get_program())
            .args(command.get_args())
            .envs(variables)
            .env("TMPDIR", self.cluster.folder())
            .current_dir(self.cluster.folder());
        evict_from_page_cache(self.cluster.folder());
        let started = Instant::now();
        let output = run_to_completion(&mut limited, "", TIMEOUT);
        assert_eq!(output.code, Some(0), "{step}: {output:?}");
        check_peak(step, &self.tool_container, started);
        output.stdout
    }

    /// Checks a database file with `etcdutl hashkv`.
    pub(super) fn assert_file_has(&self, file: &str, (hash, revision): Hash) {
        let output = self.etcdutl(&format!("hashkv {file}"));
        assert_eq!(output.trim(), format!("{hash}, {revision}, -1"));
    }

    /// Replaces the first member's directory with a copy of `source`. Files that never change are only linked.
    pub(super) fn reset_data_to(&mut self, source: &Path) {
        let data = self.cluster.data_directory(0);
        if data.exists() {
            self.cluster.wipe_data(0);
        }
        copy_or_link(source, &data);
    }
}

#[expect(
    clippy::print_stdout,
    reason = "the figures in the docs come from here"
)]
fn check_peak(step: &str, container: &Container, started: Instant) {
    let (peak, seconds) = (container.take_peak_bytes(), started.elapsed().as_secs_f32());
    println!("{:4} MiB {seconds:6.1} s  {step}", peak >> 20);
    assert!(peak <= LIMIT_BYTES, "{step} needs {} MiB", peak >> 20);
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|it| it.path()));
    paths.sort();
    paths
}

/// A cached page counts for the cgroup that has read or written it first, so a container would get it for free. Dirty
/// pages stay, but are on their way to the disk afterwards.
fn evict_from_page_cache(directory: &Path) {
    for path in children(directory) {
        if path.is_dir() {
            evict_from_page_cache(&path);
        } else if let Ok(file) = File::open(&path) {
            fadvise(&file, 0, None, Advice::DontNeed).expect("a regular file");
        }
    }
}

fn copy_or_link(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a new directory");
    fs::set_permissions(to, from.metadata().expect("a directory").permissions()).expect("ours");
    let paths = children(from);
    let has_extension = |path: &Path, it| path.extension() == Some(OsStr::new(it));
    let last_wal = paths.iter().rfind(|it| has_extension(it, "wal"));
    for path in &paths {
        let target = to.join(path.file_name().expect("a name"));
        let is_rotated = has_extension(path, "wal") && Some(path) != last_wal;
        if path.is_dir() {
            copy_or_link(path, &target);
        } else if is_rotated || has_extension(path, "seg") {
            fs::hard_link(path, target).expect("one file system");
        } else {
            fs::copy(path, target).expect("a readable file");
        }
    }
}
