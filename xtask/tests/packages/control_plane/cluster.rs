//! A Kubernetes cluster that lasts as long as a test. `support/kubernetes/cluster` does the work.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, anyhow, ensure};
use tempfile::TempDir;

use crate::artifacts::{self, REPOSITORY};
use crate::transcript;

/// Only stops a hung transcript.
const TIMEOUT: &str = "30m";

/// What the control plane runs as its etcd.
#[derive(Clone, Copy)]
pub(super) enum Store {
    Kvorum,
    Etcd,
}

pub(super) struct Cluster {
    artifacts: &'static Path,
    directory: TempDir,
}

impl Cluster {
    /// Sets up nodes with kubeadm. Returns `None` if this machine cannot run them.
    pub(super) fn start_or_skip(nodes: usize, store: Store) -> Result<Option<Self>> {
        if !Path::new("/sys/fs/cgroup/memory/tasks").exists() {
            artifacts::record_skip("packages: Kubernetes nodes require cgroup v1")?;
            return Ok(None);
        }
        let Some(artifacts) = artifacts::build_or_skip()? else {
            return Ok(None);
        };
        artifacts::install_tools(artifacts, "package-tools --kubernetes")?;
        artifacts::install_tools(artifacts, "peers")?;
        let cluster = Self {
            artifacts,
            directory: TempDir::new()?,
        };
        let image = match store {
            Store::Kvorum => artifacts.join(format!(
                "dist/kvorum-{}-image.tar",
                env!("CARGO_PKG_VERSION")
            )),
            Store::Etcd => cluster.write_etcd_image()?,
        };
        artifacts::run(cluster.command("up").arg(nodes.to_string()).arg(image))?;
        Ok(Some(cluster))
    }

    /// Packs the release of etcd that this kubeadm would install.
    fn write_etcd_image(&self) -> Result<PathBuf> {
        let (root, image) = (
            Path::new(REPOSITORY),
            self.directory.path().join("etcd.tar"),
        );
        let status = Command::new(root.join("xtask/tests/packages/support/kubernetes/write-image"))
            .args(["localhost/official/etcd:3.6.14", ""])
            .arg(root.join("target/peers/etcd-3.6.14/etcd"))
            .stdout(File::create(&image)?)
            .status()?;
        ensure!(status.success(), "cannot write the image of etcd");
        Ok(image)
    }

    /// Runs a transcript on the first node's network, in a new directory with this name.
    pub(super) fn run_transcript(&self, name: &str, text: &str) -> Result<()> {
        let directory = self.directory.path().join(name);
        let steps = transcript::parse(text)?;
        fs::create_dir(&directory)?;
        fs::write(directory.join("script"), transcript::to_script(&steps))?;
        // A pipe would stay open as long as any background job.
        let output = File::create(directory.join("transcript"))?;
        self.command("connect")
            .args(["timeout", "--foreground", TIMEOUT, "bash", "script"])
            .current_dir(&directory)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .status()?;
        let read = |name| {
            let bytes = fs::read(directory.join(name)).unwrap_or_default();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        transcript::verify(&steps, &read("transcript"))
            .map_err(|error| anyhow!("{error}{}", read("last-state")))
    }

    fn command(&self, verb: &str) -> Command {
        let script = "xtask/tests/packages/support/kubernetes/cluster";
        let mut command = Command::new(Path::new(REPOSITORY).join(script));
        command
            .arg(verb)
            .arg(self.directory.path())
            .env("REPOSITORY", REPOSITORY)
            .env("ARTIFACTS", self.artifacts);
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = artifacts::run(&mut self.command("down")) {
            eprintln!("cannot stop the cluster: {error}");
        }
    }
}
