//! A cluster whose first member ships, and the S3 server.

use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_client::FluentClient;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::http;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::server::create_temp_dir;
use rustix::process::{Pid, Signal, kill_process};

pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy)]
pub(super) enum S3Kind {
    SeaweedFs,
    Rclone,
}

/// A server in a network namespace with only loopback.
pub(super) struct S3Server {
    script: BackgroundProcess,
    folder: PathBuf,
    variables: Vec<(String, String)>,
}

impl S3Server {
    /// Starts the server and moves the test's thread, and so all that it starts, into the namespace.
    pub(super) fn start(kind: S3Kind) -> Option<Self> {
        let (name, program) = match kind {
            S3Kind::SeaweedFs => ("seaweedfs", "weed"),
            S3Kind::Rclone => ("rclone", "rclone"),
        };
        third_party_file(name, program)?;
        if !Command::new("unshare")
            .args(["--net", "true"])
            .status()
            .is_ok_and(|it| it.success())
        {
            peers::record_skip("s3_namespace", "needs a network namespace");
            return None;
        }
        let folder = create_temp_dir();
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/with-s3"));
        command
            .env_clear()
            .env("S3_SERVER", name)
            .env("PATH", std::env::var_os("PATH").expect("PATH is set"));
        let script = BackgroundProcess::spawn_with_input(command.arg(&folder).args([
            "sh",
            "-c",
            "env; echo S3 is up; exec cat",
        ]));
        let is_up = script
            .wait_for_output_line("S3 is up", 0, TIMEOUT)
            .is_some();
        let lines = script.output_lines();
        assert!(is_up, "see {}: {lines:#?}", folder.display());
        let namespace =
            File::open(format!("/proc/{}/ns/net", script.pid())).expect("the script runs");
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None)
            .expect("enter the namespace");
        let variables = lines.iter().filter_map(|line| line.split_once('='));
        let variables = variables
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        Some(Self {
            script,
            folder,
            variables,
        })
    }

    pub(super) fn signal(&self, signal: Signal) {
        let pid = self
            .variables
            .iter()
            .find(|(name, _)| name == "S3_SERVER_PID");
        let pid = pid.and_then(|(_, pid)| Pid::from_raw(pid.parse().ok()?));
        kill_process(pid.expect("the script sets it"), signal).expect("the server runs");
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.script.kill();
        if std::thread::panicking() {
            eprintln!("the S3 server's log is in {}", self.folder.display());
        } else {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}

pub(super) struct Site {
    pub(super) cluster: TestCluster,
    pub(super) url: String,
    /// The environment of the tools.
    pub(super) variables: Vec<(String, String)>,
}

impl Site {
    /// Prepares a cluster that ships to `s3`, or else to a folder.
    pub(super) fn new(members: &[ServerUnderTest], s3: Option<&S3Server>) -> Option<Self> {
        let mut cluster = TestCluster::new_unstarted(members, &["--unsafe-no-fsync"])?;
        let (url, variables) = match s3 {
            Some(s3) => ("s3://backups/prod/a b".to_owned(), s3.variables.clone()),
            None => (
                format!("file://{}/back up", cluster.folder().display()),
                Vec::new(),
            ),
        };
        for (name, value) in &variables {
            cluster.set_variable(0, name, value);
        }
        cluster.add_flags(
            0,
            &["--kvorum-backup-url", &url, "--kvorum-backup-interval=1ms"],
        );
        Some(Self {
            cluster,
            url,
            variables,
        })
    }

    /// Starts the members, with more flags for the first, and waits until its backup is current.
    pub(super) fn launch(&mut self, flags: &[&str]) {
        self.cluster.add_flags(0, flags);
        self.cluster.launch_all();
        self.wait_until_shipped(1);
    }

    /// The folder of a backup that is in one.
    pub(super) fn folder(&self) -> PathBuf {
        self.cluster.folder().join("back up")
    }

    /// What `doctor` prints, on one line.
    pub(super) fn doctor(&self) -> String {
        Vec::from_iter(self.etcdctl("doctor").stdout.split_whitespace()).join(" ")
    }

    /// Runs our `etcdctl` on the first member. `URL` in the line stands for that of the backup.
    pub(super) fn etcdctl(&self, line: &str) -> ProcessOutput {
        let mut command = Command::new(peers::kvorum_etcdctl_binary());
        command.args(["--endpoints", &self.cluster.endpoint(0)]);
        self.run(command.args(line.split(' ').map(|it| it.replace("URL", &self.url))))
    }

    /// Starts the members while their backup does not answer, and then lets it answer.
    pub(super) fn launch_while_the_folder_is_away(&mut self) {
        let (folder, away) = (self.folder(), self.cluster.folder().join("away"));
        fs::rename(&folder, &away).expect("a folder");
        std::os::unix::fs::symlink("/dev/null/away", &folder).expect("a writable folder");
        self.cluster.launch_all();
        fs::remove_file(&folder).expect("a link");
        fs::rename(away, folder).expect("a folder");
        self.wait_until_shipped(1);
    }

    pub(super) fn client(&self) -> FluentClient {
        connect(&self.cluster.endpoint(0))
    }

    /// Returns the revision once it is in the backup.
    pub(super) fn put_and_ship(&self, value: &str) -> i64 {
        let response = block_on(async { self.client().put("key", value).await });
        let revision = response.expect("put").header.unwrap_or_default().revision;
        self.wait_until_shipped(revision);
        revision
    }

    pub(super) fn put_random_megabytes(&self, count: u64) {
        let mut random = TestRng::new(count);
        block_on(async {
            let client = self.client();
            for number in 0..count {
                let value: Vec<_> = (0..1 << 17)
                    .map(|_| random.next_u64().to_le_bytes())
                    .collect();
                client
                    .put(format!("large/{number}"), value.as_flattened())
                    .await
                    .expect("put");
            }
        });
    }

    pub(super) fn metric(&self, name: &str) -> f64 {
        let page = http::get(self.cluster.client_port(0), "/metrics").expect("metrics");
        http::parse_metric_samples(&page.body)[&format!("kvorum_backup_{name}")]
    }

    pub(super) fn wait_until_shipped(&self, revision: i64) {
        self.wait_for("the backup", || self.metric("revision") >= revision as f64);
    }

    pub(super) fn wait_for(&self, what: &str, condition: impl Fn() -> bool) {
        self.cluster.poll_until(what, || condition().then_some(()));
    }

    pub(super) fn expect_log_line(&self, text: &str) {
        assert!(
            self.cluster.wait_for_log_line(0, text, TIMEOUT),
            "not logged: {text}"
        );
    }

    pub(super) fn run(&self, command: &mut Command) -> ProcessOutput {
        command
            .env_clear()
            .envs(self.variables.clone())
            .current_dir(self.cluster.folder());
        run_to_completion(command, "", TIMEOUT)
    }

    /// Runs `etcdutl backup LINE URL`.
    pub(super) fn backup(&self, line: &str) -> ProcessOutput {
        self.run(
            Command::new(peers::kvorum_etcdutl_binary())
                .arg("backup")
                .args(line.split(' '))
                .arg(&self.url),
        )
    }

    #[track_caller]
    pub(super) fn assert_restores(&self, line: &str, revision: i64) -> ProcessOutput {
        let output = self.backup(line);
        assert!(
            output.code == Some(0) && output.stdout.contains(&format!("revision {revision} of")),
            "{revision}: {output:?}"
        );
        output
    }

    #[track_caller]
    pub(super) fn assert_fails(&self, line: &str, texts: &[&str]) {
        let output = self.backup(line);
        assert!(
            output.code > Some(0) && texts.iter().all(|text| output.stderr.contains(text)),
            "{texts:?}: {output:?}"
        );
    }

    pub(super) fn spans(&self) -> Vec<serde_json::Value> {
        let output = self.backup("list -w json");
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    /// The finished files of a backup in a folder, oldest first. `kind` is `base` or `log`.
    pub(super) fn files(&self, kind: &str) -> Vec<PathBuf> {
        let children = |path: PathBuf| {
            fs::read_dir(path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.path())
        };
        let chains = children(self.folder()).flat_map(children);
        let files = chains.flat_map(|chain| children(chain.join(kind)));
        let mut files: Vec<_> = files
            .filter(|file| file_name(file).starts_with('0') && !file_name(file).contains('#'))
            // Markers have no term.
            .filter(|file| {
                file_name(file)
                    .split('-')
                    .nth(1)
                    .is_some_and(|term| term != "0")
            })
            .collect();
        files.sort();
        files
    }
}

pub(super) fn start_single_member(flags: &[&str]) -> Option<Site> {
    let mut site = Site::new(&[ServerUnderTest::Kvorum], None)?;
    site.launch(flags);
    Some(site)
}

/// Repeating a write does no harm here, and lets it survive a leader change.
pub(super) fn connect(endpoint: &str) -> FluentClient {
    FluentClient::new([endpoint])
        .expect("a valid endpoint")
        .with_timeout(TIMEOUT)
        .with_write_retries()
}

pub(super) fn file_name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .expect("a name in ASCII")
}
