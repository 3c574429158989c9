//! Benchmark scenarios for one member's v2 API.

use super::{ScenarioClusterSpec, ScenarioGroup, ScenarioSpec, SuiteSize};
use crate::json_load;
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};
use crate::results::RoundOutcome;

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let keys = KeySpace::with_short_keys(size.pick(200, 100_000, 100_000), 16);
    let scenario = |name: &str, description: &str, kind, connections| {
        let load = LoadConfig {
            connections,
            keys,
            is_json: true,
            is_v2: true,
            ..LoadConfig::sequential(kind)
        };
        let mut spec = ScenarioSpec::new(name, description, {
            let load = load.clone();
            move |context| {
                let target = context.servers.target_all_members();
                json_load::preload_v2_nodes(keys, &target)?;
                Ok(RoundOutcome::from_run(
                    context.measure_load(&load, &target)?,
                ))
            }
        });
        spec.load = Some(load);
        spec.with_preload_description(&format!("{} v2 nodes in one directory", keys.count))
    };
    let fixture = ScenarioClusterSpec {
        members: 1,
        ..ScenarioClusterSpec::default()
    };
    vec![ScenarioGroup {
        fixture: fixture.with_flag("--enable-v2"),
        scenarios: vec![
            scenario(
                "v2-put",
                "v2 writes to 100,000 nodes, 64 connections",
                LoadKind::Put,
                size.pick(4, 64, 64),
            ),
            scenario("v2-list", "v2 listing of 100,000 nodes", LoadKind::List, 1),
        ],
    }]
}
