//! Times the steps of a procedure. Each gives the figures `STEP` and `STEP_silence`, in seconds, and `STEP_memory`,
//! in megabytes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::silence::longest_silence_during;
use crate::floor::copy::{copy_durably, hash_and_copy_durably};
use crate::results::RoundOutcome;
use crate::servers::LocalCluster;
use crate::usage::peak_memory_during;

const MEGABYTE: f64 = 1e6;

#[derive(Default)]
pub(super) struct Stopwatch {
    pub(super) outcome: RoundOutcome,
}

impl Stopwatch {
    pub(super) fn record(&mut self, name: &str, number: f64) {
        self.outcome.figures.insert(name.to_owned(), number);
    }

    /// Times a member from its start to its first linearizable read. Only the first member is a founder.
    pub(super) fn time_start(
        &mut self,
        step: &str,
        servers: &mut LocalCluster,
        index: usize,
    ) -> Result<()> {
        let began = sync_and_begin();
        let pid = servers.spawn_member(index, if index == 0 { "new" } else { "existing" })?;
        let log = servers.log_path(index);
        self.finish(step, began, &[pid], &log, || {
            servers.wait_for_first_read(index)
        })
    }

    /// Times a tool. The memory includes that of the `members` that work for it.
    pub(super) fn time_tool(
        &mut self,
        step: &str,
        command: &mut Command,
        members: &[u32],
        directory: &Path,
    ) -> Result<()> {
        let log = directory.join("tool.log");
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log)?);
        let began = sync_and_begin();
        let tool = command.spawn();
        let mut tool = tool.with_context(|| format!("cannot run {command:?}"))?;
        let mut pids = members.to_vec();
        pids.push(tool.id());
        self.finish(step, began, &pids, &log, || {
            let status = tool.wait()?;
            ensure!(status.success(), "{status}: {}", fs::read_to_string(&log)?);
            Ok(())
        })
    }

    /// Times a plain copy of the files into `directory`, and the floor.
    pub(super) fn time_floors(&mut self, files: &[PathBuf], directory: &Path) -> Result<()> {
        let copy = directory.join("copy");
        let began = sync_and_begin();
        copy_durably(files, &copy)?;
        self.record("copy", began.elapsed().as_secs_f64());
        fs::remove_file(&copy)?;

        let began = sync_and_begin();
        hash_and_copy_durably(files, &copy)?;
        self.record("floor", began.elapsed().as_secs_f64());
        self.record("megabytes", fs::metadata(&copy)?.len() as f64 / MEGABYTE);
        self.record("files", files.len() as f64);
        Ok(fs::remove_file(&copy)?)
    }

    fn finish(
        &mut self,
        step: &str,
        began: Instant,
        pids: &[u32],
        log: &Path,
        wait: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let (peak, silence) = longest_silence_during(log, || peak_memory_during(pids, wait));
        let peak = peak.with_context(|| format!("step {step} failed"))?;
        self.record(step, began.elapsed().as_secs_f64());
        self.record(&format!("{step}_silence"), silence.as_secs_f64());
        self.record(&format!("{step}_memory"), peak as f64 / MEGABYTE);
        Ok(())
    }
}

/// A step must not pay for the writes of the previous one.
fn sync_and_begin() -> Instant {
    rustix::fs::sync();
    Instant::now()
}
