//! Times every feature through every interface, and the conditions that users feel.
//!
//! A *row* is one feature through one interface, on a small or a large [`Input`]. Its name is
//! `INTERFACE-FEATURE-INPUT`. Each interface has a file with its rows, and this one gives them their servers. Rows that
//! share servers run in the order of their lists. Those on the stores of `history` and `objects` must leave the keys as
//! they are, so that a row measures the same whichever others are selected.

mod caller;
mod conditions;
mod etcdctl;
mod etcdutl;
mod floors;
mod gateway;
mod grpc_reads;
mod grpc_users;
mod grpc_writes;
mod history;
mod join;
mod leader_loss;
mod members;
mod object_commands;
mod objects;
mod procedures;
mod row;
mod rust_client;
mod tool;
mod v2;

use std::sync::Arc;

use anyhow::Result;

use super::{ScenarioClusterSpec, ScenarioGroup, SuiteSize};
use crate::servers::LocalCluster;
use row::{Input, Row, TXN_OPERATIONS_MAX};

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let mut groups = vec![leader_loss::scenario_group(size)];
    groups.extend(conditions::scenario_groups());
    for input in Input::both(size) {
        groups.extend(row_groups(input));
        groups.push(procedures::scenario_group(input, size));
    }
    groups
}

fn row_groups(input: Input) -> Vec<ScenarioGroup> {
    let empty = |members| {
        let fixture = ScenarioClusterSpec {
            members,
            ..ScenarioClusterSpec::default()
        };
        fixture
            .with_large_quota()
            .with_flag(&format!("--max-txn-ops={TXN_OPERATIONS_MAX}"))
    };
    let filled = |fill: fn(&mut LocalCluster, Input) -> Result<()>| ScenarioClusterSpec {
        prepare: Some(Arc::new(move |servers| fill(servers, input))),
        ..empty(1)
    };
    let group = |fixture, lists: &[&[Row]]| {
        let rows = lists.iter().copied().flatten();
        ScenarioGroup {
            fixture,
            scenarios: rows.filter_map(|row| row.to_scenario(input)).collect(),
        }
    };
    let with_tls = ScenarioClusterSpec {
        has_tls: true,
        ..empty(1)
    };
    let with_v2 = ScenarioClusterSpec {
        needs_v2: true,
        ..filled(v2::fill)
    };
    let with_short_log = |fill| {
        filled(fill)
            .with_flag(&format!("--snapshot-count={}", join::LOG_ENTRIES))
            .with_flag("--snapshot-catchup-entries=10")
    };
    vec![
        group(
            filled(history::fill),
            &[
                grpc_reads::ROWS,
                gateway::READS,
                rust_client::READS,
                etcdctl::READS,
                etcdutl::ROWS,
            ],
        ),
        group(
            empty(1),
            &[
                grpc_writes::ROWS,
                gateway::WRITES,
                rust_client::WRITES,
                etcdctl::WRITES,
            ],
        ),
        group(empty(1), &[grpc_writes::COMPACTION]),
        group(with_tls, &[grpc_writes::OVER_TLS]),
        group(filled(grpc_users::enable_users), &[grpc_users::ROWS]),
        group(empty(3), &[members::ROWS]),
        group(with_v2, &[v2::ROWS]),
        group(filled(object_commands::fill), &[object_commands::ROWS]),
        group(with_short_log(join::fill_with_objects), &[join::OBJECTS]),
        group(with_short_log(join::fill_with_noise), &[join::NOISE]),
    ]
}
