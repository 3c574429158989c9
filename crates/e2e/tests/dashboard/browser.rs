//! Chromium, driven by the steps in `crates/dashboard/web/test`.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::peers::{Subject, peer};
use kvorum_e2e::process::{Process, run};
use serde_json::json;

const STEP_LIMIT: Duration = Duration::from_secs(240);
const DRIVER: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../dashboard/web/test/driver.ts"
);

pub(crate) struct Browser(Process);

impl Browser {
    /// Starts a browser and prepares three members. The long election timeout tolerates a busy machine.
    pub(crate) fn with_cluster(flags: &[&str]) -> Option<(Self, Cluster)> {
        let chromium = peer("browser", "chromium")?;
        let modules = chromium.with_file_name("node_modules");
        let cluster = Cluster::prepare(
            &[Subject::Kvorum; 3],
            &[&["--election-timeout=3000"], flags].concat(),
        )?;
        let driver = cluster.folder().join("driver.cjs");
        let mut bundle = Command::new(modules.join(".bin/esbuild"));
        bundle
            .args([DRIVER, "--bundle", "--platform=node", "--packages=external"])
            .arg(format!("--outfile={}", driver.display()));
        let bundled = run(&mut bundle, "", STEP_LIMIT);
        assert_eq!(bundled.code, Some(0), "{}", bundled.stderr);
        let mut browser = Self(Process::spawn_with_input(
            Command::new("node")
                .args([driver, chromium])
                .env("NODE_PATH", modules),
        ));
        browser.step("use", &cluster.endpoint(0));
        Some((browser, cluster))
    }

    pub(crate) fn step(&mut self, name: &str, argument: &str) {
        let from = self.0.lines().len();
        self.0.write(&format!("{}\n", json!([name, argument])));
        let passed = self.0.wait_for("step passed", from, STEP_LIMIT);
        let output = self.0.lines()[from..].join("\n");
        assert!(passed.is_some(), "{name} {argument}: {output}");
        eprintln!("{name} {argument}: {output}");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.0.close_input();
        self.0.wait_exit(Duration::from_secs(10));
    }
}
