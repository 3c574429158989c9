//! Measures whether disk usage tracks the live data under sustained overwrites and compaction.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize, fixed_rate_puts,
};
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::keys::KeySpace;
use crate::load::{self, LoadConfig, LoadKind};
use crate::measure::{self, RunDurations};
use crate::results::{RoundOutcome, TimeSeries, median};
use crate::usage::{MemoryUsage, directory_disk_bytes, file_disk_bytes};

const MEGABYTE: f64 = 1e6;

/// Fraction of puts that overwrite an existing key.
const OVERWRITES: f64 = 0.9;

/// Kvorum's fixed-size reserve file for full disks. It holds no data, so it is not counted.
const RESERVE: &str = "reserve";

pub(super) fn scenario_group(size: SuiteSize) -> ScenarioGroup {
    let short = ChurnConfig {
        keys: KeySpace::with_short_keys(size.pick(100, 20_000, 20_000), 1024),
        rate: size.pick(200.0, 2500.0, 2000.0),
        length: Duration::from_secs(size.pick(1, 30, 600)),
        compact_every: Duration::from_millis(size.pick(300, 3000, 10_000)),
        sample_every: Duration::from_millis(size.pick(100, 500, 2000)),
        retained: size.pick(50, 10_000, 20_000),
    };
    // Use a lower put rate, because new keys already add 190 MB of live data in an hour.
    let hour = ChurnConfig {
        rate: 500.0,
        length: Duration::from_secs(3600),
        sample_every: Duration::from_secs(10),
        ..short
    };
    let mut scenarios = vec![short.into_scenario("churn")];
    if size == SuiteSize::Full {
        scenarios.push(hour.into_scenario("churn-hour"));
    }
    ScenarioGroup {
        fixture: ScenarioClusterSpec::empty_each_round(1).with_large_quota(),
        scenarios,
    }
}

#[derive(Clone, Copy)]
struct ChurnConfig {
    keys: KeySpace,
    rate: f64,
    length: Duration,
    compact_every: Duration,
    sample_every: Duration,
    /// Number of revisions each compaction retains.
    retained: i64,
}

/// Storage sizes in megabytes at one point in time.
#[derive(Default)]
struct ChurnSample {
    seconds: f64,
    /// Disk usage without the WAL and the reserve.
    disk: f64,
    /// Database size as reported by the server.
    size: f64,
    in_use: f64,
    /// The size of the live key-value pairs plus uncompacted old versions.
    kept: f64,
    resident: f64,
}

impl ChurnConfig {
    fn into_scenario(self, name: &str) -> ScenarioSpec {
        let seconds = self.length.as_secs();
        let description = format!(
            "{} puts per second for {seconds} s, 90% overwrites",
            self.rate
        );
        ScenarioSpec::new(name, &description, move |context| self.run_round(context))
            .with_preload_description(&format!("{}, once", self.keys.describe()))
            .with_figure(
                "ratio",
                "disk usage (without reserve) / live and retained data, median of second half",
                "",
            )
            .with_figure("ratio_max", "same ratio, maximum", "")
            .with_figure("resident", "final resident memory", "MB")
            .with_figure("refused", "puts refused", "")
            .single_round()
    }

    fn run_round(self, context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
        let target = context.servers.target_all_members();
        let data = context.servers.data_directory(0).join("member");
        load::preload_keys(self.keys, self.keys.count, &target)?;
        let puts = LoadConfig {
            kind: LoadKind::Churn,
            slice_seconds: Some(self.sample_every.as_secs_f64() * 2.0),
            ..fixed_rate_puts(self.keys, self.rate)
        };
        let times = RunDurations {
            window: self.length,
            ..context.times
        };
        let (endpoint, pids) = (target.first_endpoint()?, target.pids.clone());
        let (run, samples) = measure::measure_load_during(&puts, &target, times, move |window| {
            let (mut samples, mut compacted) = (Vec::new(), 0);
            let mut last_compaction = Instant::now();
            while Instant::now() < window.until {
                std::thread::sleep(self.sample_every);
                let (live, revision) = api::key_count_and_revision(endpoint)?;
                if last_compaction.elapsed() >= self.compact_every {
                    last_compaction = Instant::now();
                    compacted = revision - self.retained;
                    api::compact(endpoint, compacted, false)?;
                }
                let mut sample = sample_disk_and_memory_usage(endpoint, &pids, &data)?;
                let at = Instant::now().saturating_duration_since(window.from);
                sample.seconds = at.as_secs_f64();
                sample.kept = self.retained_megabytes(live, revision - compacted);
                samples.push(sample);
            }
            Ok(samples)
        })?;
        // Disk usage is still meaningful if the server refused some puts.
        let refused: u64 = run.refused.values().sum();
        let outcome = RoundOutcome::default()
            .with_phase("", run)
            .with_figure("refused", refused as f64);
        summarize_samples(outcome, &samples)
    }

    /// Estimates the readable data: live pairs plus versions overwritten since the last compaction.
    fn retained_megabytes(self, live: u64, revisions: i64) -> f64 {
        let overwritten = revisions as f64 * OVERWRITES;
        let pair = (self.keys.key_bytes + self.keys.value_bytes) as f64;
        (live as f64 + overwritten) * pair / MEGABYTE
    }
}

fn sample_disk_and_memory_usage(
    endpoint: &ServerEndpoint,
    pids: &[u32],
    data: &Path,
) -> Result<ChurnSample> {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let status = api::status(endpoint, TIMEOUT)?;
    let state = data.join("state");
    let disk = directory_disk_bytes(&data.join("snap")) + directory_disk_bytes(&state)
        - file_disk_bytes(&state.join(RESERVE));
    Ok(ChurnSample {
        disk: disk as f64 / MEGABYTE,
        size: status.db_size as f64 / MEGABYTE,
        in_use: status.db_size_in_use as f64 / MEGABYTE,
        resident: MemoryUsage::for_processes(pids)?.resident_bytes as f64 / MEGABYTE,
        ..ChurnSample::default()
    })
}

fn summarize_samples(outcome: RoundOutcome, samples: &[ChurnSample]) -> Result<RoundOutcome> {
    let second_half = &samples[samples.len() / 2..];
    let ratios: Vec<f64> = second_half
        .iter()
        .map(|sample| sample.disk / sample.kept)
        .collect();
    let most = ratios.iter().copied().fold(0.0, f64::max);
    let last = samples
        .last()
        .context("the churn scenario ended before disk usage was first sampled")?;
    let series = |name: &str, number: fn(&ChurnSample) -> f64| TimeSeries {
        name: name.to_owned(),
        unit: "MB".to_owned(),
        points: samples
            .iter()
            .map(|sample| (sample.seconds, number(sample)))
            .collect(),
    };
    let mut outcome = outcome
        .with_figure("ratio", median(ratios).unwrap_or_default())
        .with_figure("ratio_max", most)
        .with_figure("resident", last.resident);
    outcome.series = vec![
        series("data on disk", |sample| sample.disk),
        series("reported size", |sample| sample.size),
        series("reported size in use", |sample| sample.in_use),
        series("live and retained", |sample| sample.kept),
        series("resident memory", |sample| sample.resident),
    ];
    Ok(outcome)
}
