//! Varies connections, value size and read share on one member, to find weak spots.

use std::time::Duration;

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize,
    ensure_no_failed_calls,
};
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};
use crate::measure::{self, RunDurations};
use crate::results::RoundOutcome;

const READ_PERCENTS: [u64; 3] = [2, 50, 98];

/// With more bytes in flight, no disk can finish requests within their 7 s timeout. Such scenarios count
/// rejected requests instead of failing, and get one round in quick mode.
const OVERLOAD_BYTES: usize = 1 << 30;

/// From this value size on, each round starts new servers. Keeping both would exhaust memory and disk, and
/// few large values are quick to preload.
const FRESH_BYTES: usize = 64 << 10;

const SIZES: [(usize, &str); 4] = [
    (16, "16 B"),
    (1 << 10, "1 KB"),
    (64 << 10, "64 KB"),
    (1 << 20, "1 MB"),
];

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let connections: &[usize] = size.pick(&[1, 3], &[1, 16, 256, 2048], &[1, 16, 256, 2048]);
    let group = |(value_bytes, label): &(usize, &str)| {
        // Limits the preloaded data, so that preloading is shorter than the measurement.
        const FILL_BYTES: u64 = 64 << 20;
        let count = FILL_BYTES / *value_bytes as u64;
        let keys =
            KeySpace::with_short_keys(count.clamp(16, size.pick(50, 10_000, 10_000)), *value_bytes);
        let mut scenarios = Vec::new();
        for connections in connections {
            for read_percent in READ_PERCENTS {
                let load = LoadConfig {
                    connections: *connections,
                    in_flight: 1,
                    keys,
                    read_percent,
                    ..LoadConfig::new(LoadKind::Mixed)
                };
                let name = format!("matrix-{connections}-{value_bytes}-{read_percent}");
                let description =
                    format!("{connections} connections, {label}, {read_percent} % reads");
                let is_overload = load.connections * value_bytes > OVERLOAD_BYTES;
                let mut cell = matrix_cell_scenario(&name, &description, load, is_overload);
                cell.is_single_round = is_overload && size == SuiteSize::Quick;
                scenarios.push(cell);
            }
        }
        let mut fixture = ScenarioClusterSpec::preloaded(1, keys).with_large_quota();
        fixture.is_fresh = *value_bytes >= FRESH_BYTES;
        ScenarioGroup { fixture, scenarios }
    };
    SIZES.iter().map(group).collect()
}

fn matrix_cell_scenario(
    name: &str,
    description: &str,
    load: LoadConfig,
    is_overload: bool,
) -> ScenarioSpec {
    let own = load.clone();
    let spec = ScenarioSpec::new(name, description, move |context| {
        let target = context.servers.target_all_members();
        let times = cell_durations(context, own.connections * own.keys.value_bytes);
        let run = measure::measure_load(&own, &target, times)?;
        if !is_overload {
            return Ok(RoundOutcome::from_run(ensure_no_failed_calls(run)?));
        }
        let refused = run.refused.values().sum::<u64>() as f64;
        Ok(RoundOutcome::from_run(run).with_figure("refused", refused))
    });
    let spec = ScenarioSpec {
        load: Some(load),
        ..spec
    };
    if is_overload {
        return spec.with_figure("refused", "calls refused or timed out", "");
    }
    spec
}

/// Quick runs are halved because there are many cells. Durations grow with the bytes in flight, so that each
/// connection gets responses even from a slow disk. Under overload, the warm-up also covers first-touch page
/// faults.
fn cell_durations(context: &ScenarioContext<'_>, bytes_in_flight: usize) -> RunDurations {
    const SLOW_BYTES_PER_SECOND: f64 = 100e6;
    const ROUND_SECONDS_MAX: f64 = 12.0;
    let round = bytes_in_flight as f64 / SLOW_BYTES_PER_SECOND;
    let round = Duration::from_secs_f64(round.min(ROUND_SECONDS_MAX));
    let short = context.size.pick(1.0, 0.5, 1.0);
    let settles = if bytes_in_flight > OVERLOAD_BYTES {
        round
    } else {
        round / 2
    };
    RunDurations {
        warm_up: context.times.warm_up.mul_f64(short) + settles,
        window: context.times.window.mul_f64(short).max(round * 2),
    }
}

#[cfg(test)]
mod tests {
    use super::{FRESH_BYTES, SuiteSize, scenario_groups};

    #[test]
    fn large_value_scenarios_get_new_servers_each_round() {
        for size in [SuiteSize::Smoke, SuiteSize::Quick, SuiteSize::Full] {
            for group in scenario_groups(size) {
                let bytes = group.fixture.keys.map_or(0, |keys| keys.value_bytes);
                assert_eq!(group.fixture.is_fresh, bytes >= FRESH_BYTES, "{bytes}");
            }
        }
    }
}
