//! Runs example programs against a three-member cluster, and injects faults.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_client::{FluentClient, LeaseId};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::{
    ServerUnderTest, kvorum_etcdctl_binary, kvorum_examples_dir, third_party_file,
};
use kvorum_e2e::process::BackgroundProcess;

const TIMEOUT: Duration = Duration::from_secs(120);
/// A short lease TTL, in seconds. On a slow machine the lease may expire at any time, so assertions must
/// allow for that.
pub(crate) const SHORT_TTL: u32 = 2;
/// A lease TTL, in seconds, so long that the lease ends only when the test revokes it.
pub(crate) const LONG_TTL: u32 = 3600;

pub(crate) enum Language {
    Rust,
    /// Holds the path of one compiled Go example. The others are in the same directory.
    Go(PathBuf),
    /// Holds the path of the Python interpreter.
    Python(PathBuf),
}

impl Language {
    pub(crate) fn go() -> Option<Self> {
        third_party_file("examples-go", "config").map(Self::Go)
    }

    pub(crate) fn python() -> Option<Self> {
        third_party_file("client-python-aetcd", "bin/python").map(Self::Python)
    }
}

pub(crate) struct ExampleRunner {
    pub(crate) cluster: TestCluster,
    /// The client endpoints of all members, including killed ones.
    endpoints: Vec<String>,
    language: Language,
}

impl ExampleRunner {
    pub(crate) fn start(language: Language) -> Option<Self> {
        let cluster = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[])?;
        // Clients try the first endpoint first, so its failure affects them most.
        cluster.move_leader_to(0);
        Some(Self {
            endpoints: cluster.endpoints(),
            cluster,
            language,
        })
    }

    pub(crate) fn spawn(&self, command_line: &str, lease_ttl_seconds: u32) -> RunningExample {
        let mut words = command_line.split(' ');
        let name = words.next().expect("a program name");
        let mut command = match &self.language {
            Language::Rust => Command::new(kvorum_examples_dir().join(name)),
            Language::Go(sibling) => Command::new(sibling.with_file_name(name)),
            Language::Python(interpreter) => {
                let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/python");
                let mut command = Command::new(interpreter);
                command.arg("-uB").arg(scripts.join(format!("{name}.py")));
                command
            }
        };
        command
            .args(words)
            .env("ETCD_ENDPOINTS", self.endpoints.join(","))
            .env("LEASE_TTL", lease_ttl_seconds.to_string());
        RunningExample::spawn(&mut command)
    }

    pub(crate) fn spawn_etcdctl(&self, command_line: &str) -> RunningExample {
        let mut command = Command::new(kvorum_etcdctl_binary());
        command.args(["--endpoints", &self.endpoints.join(",")]);
        RunningExample::spawn(command.args(command_line.split(' ')))
    }

    pub(crate) fn kill_leader(&mut self) {
        self.cluster.kill(0);
        self.cluster.wait_for_leader();
    }

    /// Returns a client for use within one `block_on`.
    pub(crate) fn client(&self) -> FluentClient {
        let client = FluentClient::new(self.cluster.endpoints()).expect("valid endpoints");
        client.with_write_retries().with_timeout(TIMEOUT)
    }

    pub(crate) fn wait_for_key_count(&self, prefix: &str, count: i64) {
        self.cluster
            .poll_until(&format!("{count} keys under {prefix}"), || {
                let response = block_on(self.client().get(prefix).prefix().into_future()).ok()?;
                (response.count == count).then_some(())
            });
    }

    /// Revokes the lease of the `rank`th oldest key under `prefix`, counting from 0, unless it has expired.
    pub(crate) fn revoke_lease_of_nth_oldest_key(&self, prefix: &str, rank: usize) {
        let client = self.client();
        block_on(async {
            let mut kvs = client.get(prefix).prefix().await.expect("a range").kvs;
            kvs.sort_by_key(|kv| kv.create_revision);
            if let Some(kv) = kvs.get(rank)
                && let Err(error) = client.lease_revoke(LeaseId(kv.lease)).await
            {
                assert_eq!(error.to_string(), "etcdserver: requested lease not found");
            }
        });
    }
}

pub(crate) struct RunningExample {
    pub(crate) process: BackgroundProcess,
    next_line: usize,
}

impl RunningExample {
    fn spawn(command: &mut Command) -> Self {
        Self {
            process: BackgroundProcess::spawn_with_input(command),
            next_line: 0,
        }
    }

    /// Waits for `text` on a line after the previous match, and returns the rest of that line.
    #[track_caller]
    pub(crate) fn expect(&mut self, text: &str) -> String {
        let found = self
            .process
            .wait_for_output_line(text, self.next_line, TIMEOUT);
        let lines = self.process.output_lines();
        let Some(index) = found else {
            panic!("no {text:?} from line {} on: {lines:?}", self.next_line);
        };
        self.next_line = index + 1;
        lines[index].split_once(text).expect("a match").1.to_owned()
    }

    #[track_caller]
    pub(crate) fn expect_number_after(&mut self, text: &str) -> u64 {
        let rest = self.expect(text);
        let word = rest.split(' ').next().unwrap_or_default();
        word.parse().expect("a number")
    }

    #[track_caller]
    pub(crate) fn expect_exit(&mut self, code: i32) {
        let exit = self.process.wait_exit(TIMEOUT);
        let actual = exit.and_then(|(status, _)| status.code());
        assert_eq!(actual, Some(code), "{:?}", self.process.output_lines());
    }

    /// Returns the rest of each line so far that begins with `prefix`.
    pub(crate) fn output_after_prefix(&self, prefix: &str) -> Vec<String> {
        let lines = self.process.output_lines();
        lines
            .iter()
            .filter_map(|line| Some(line.strip_prefix(prefix)?.to_owned()))
            .collect()
    }
}
