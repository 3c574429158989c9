//! Drives Chromium through the dashboard test steps in `crates/dashboard/web/test`.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use serde_json::json;

const STEP_LIMIT: Duration = Duration::from_secs(240);
const DRIVER: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../dashboard/web/test/driver.ts"
);

pub(crate) struct Browser(BackgroundProcess);

impl Browser {
    /// Starts a browser and prepares three members. The long election timeout tolerates a busy machine.
    pub(crate) fn launch_with_unstarted_cluster(flags: &[&str]) -> Option<(Self, TestCluster)> {
        let chromium = third_party_file("browser", "chromium")?;
        let modules = chromium.with_file_name("node_modules");
        let cluster = TestCluster::new_unstarted(
            &[ServerUnderTest::Kvorum; 3],
            &[&["--election-timeout=3000"], flags].concat(),
        )?;
        let driver = cluster.folder().join("driver.cjs");
        let mut bundle = Command::new(modules.join(".bin/esbuild"));
        bundle
            .args([DRIVER, "--bundle", "--platform=node", "--packages=external"])
            .arg(format!("--outfile={}", driver.display()));
        let bundled = run_to_completion(&mut bundle, "", STEP_LIMIT);
        assert_eq!(bundled.code, Some(0), "{}", bundled.stderr);
        let mut browser = Self(BackgroundProcess::spawn_with_input(
            Command::new("node")
                .args([driver, chromium])
                .env("NODE_PATH", modules),
        ));
        browser.run_step("use", &cluster.endpoint(0));
        Some((browser, cluster))
    }

    pub(crate) fn run_step(&mut self, name: &str, argument: &str) {
        let from = self.0.output_lines().len();
        self.0
            .write_stdin(&format!("{}\n", json!([name, argument])));
        let passed = self.0.wait_for_output_line("step passed", from, STEP_LIMIT);
        let output = self.0.output_lines()[from..].join("\n");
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
