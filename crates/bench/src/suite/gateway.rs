//! Benchmark scenarios for one member's JSON gateway.

use super::{ScenarioClusterSpec, ScenarioGroup, ScenarioSpec, SuiteSize};
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let load = |kind, connections| LoadConfig {
        connections,
        keys: KeySpace::with_short_keys(size.pick(200, 10_000, 10_000), 256),
        is_json: true,
        ..LoadConfig::sequential(kind)
    };
    let many = size.pick(4, 100, 100);
    vec![ScenarioGroup {
        fixture: ScenarioClusterSpec::empty_each_round(1),
        scenarios: vec![
            ScenarioSpec::from_load(
                "json-put",
                "put as JSON, 100 HTTP/1.1 connections",
                load(LoadKind::Put, many),
            ),
            ScenarioSpec::from_load(
                "json-range",
                "range of one key as JSON, 100 HTTP/1.1 connections",
                load(LoadKind::Range, many),
            ),
            ScenarioSpec::from_load(
                "json-list",
                "list of 10,000 keys as JSON, sequential",
                load(LoadKind::List, 1),
            ),
        ],
    }]
}
