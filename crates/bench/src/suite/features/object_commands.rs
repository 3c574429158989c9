//! Rows of the commands of `etcdctl` for Kubernetes' objects, which etcd's tool lacks.
//!
//! After the store was filled, the Pods of `team-1` got a new image, and the namespace `team-0` was deleted.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kvorum_proto::etcdserverpb::RangeRequest;

use super::caller::{Caller, prefix_range};
use super::etcdctl::total_keys;
use super::objects::{NAMESPACES, is_pod, namespace, namespace_of, object};
use super::row::{Input, Row, Trial};
use super::tool::{self, Tool, download_floor, expect_output, read_floor, run_tool};
use crate::servers::{self, LocalCluster};

/// Keeps a transaction below the limit of a request.
pub(super) const OBJECTS_PER_TXN: u64 = 500;

const ALL: &str = "/registry/";
const CHANGED_PODS: &str = "/registry/pods/team-1/";
/// Written after all objects, and before their changes.
const LAST_NAMESPACE: &str = "kube-system";
const POD_AS_YAML: &str = "\nkind: Pod\n";
const IMAGE_CHANGE: &str = "spec.containers[web].image";

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "k8s-get",
        "`get -n --kind -w yaml` of a tenth of {half} objects",
        |it| {
            expect_output(
                it.servers,
                "etcdctl get -n team-1 --kind pods -w yaml",
                POD_AS_YAML,
                pods_in(it.input, 1..2),
            )
        },
    )
    .only_beside_floor(|it| download_floor(it.servers, &[prefix_range(CHANGED_PODS)])),
    Row::new("k8s-export", "`export -w yaml` of {half} objects", |it| {
        expect_output(
            it.servers,
            "etcdctl export /registry/ -w yaml",
            POD_AS_YAML,
            pods_in(it.input, 1..NAMESPACES),
        )
    })
    .only_beside_floor(|it| download_floor(it.servers, &[prefix_range(ALL)])),
    Row::new(
        "k8s-export-from",
        "`export -n --for-create --from` a snapshot of {half} objects",
        |it| {
            let words = "etcdctl export -n team-1 -w yaml --for-create --from {snapshot}";
            expect_output(it.servers, words, POD_AS_YAML, pods_in(it.input, 1..2))
        },
    )
    .only_beside_floor(|it| read_floor(it.servers)),
    Row::new("k8s-du", "`du --by namespace` of {half} objects", |it| {
        let keys = object_count(it.input) / NAMESPACES * (NAMESPACES - 1) + NAMESPACES;
        run_tool(it.servers, "etcdctl du --by namespace")?
            .verify(|text| total_keys(text) == Some(keys))
    })
    .only_beside_floor(|it| {
        download_floor(
            it.servers,
            &[RangeRequest {
                keys_only: true,
                ..prefix_range(ALL)
            }],
        )
    }),
    Row::new(
        "k8s-history",
        "`history -n --kind` of a tenth of {half} objects",
        |it| {
            let words = "etcdctl history -n team-1 --kind pods --limit 0";
            expect_output(it.servers, words, IMAGE_CHANGE, pods_in(it.input, 1..2))
        },
    )
    .only_beside_floor(both_versions_floor),
    Row::new(
        "k8s-diff",
        "`diff -n --kind --values` of a tenth of {half} objects",
        |it| {
            let words = format!(
                "etcdctl diff {} -n team-1 --kind pods --values",
                revision_before_changes(it)?
            );
            let changes = Tool::new(it.servers, &words)?.with_findings().run()?;
            changes
                .verify(|text| text.matches(IMAGE_CHANGE).count() as u64 == pods_in(it.input, 1..2))
        },
    )
    .only_beside_floor(both_versions_floor),
    // Applying the plan mostly consists of fixed pauses for Kubernetes' controllers.
    Row::new(
        "k8s-undo-plan",
        "the plan of `undo --namespace` for a tenth of {half} objects",
        |it| {
            let expected = format!(
                "Would restore {} objects.",
                object_count(it.input) / NAMESPACES + 1
            );
            run_tool(it.servers, "etcdctl undo --namespace team-0")?
                .verify(|text| text.replace(',', "").contains(&expected))
        },
    )
    .only_beside_floor(|it| {
        let revision = revision_before_changes(it)?;
        download_floor(
            it.servers,
            &[RangeRequest {
                revision,
                ..prefix_range(ALL)
            }],
        )
    }),
];

fn object_count(input: Input) -> u64 {
    input.keys / 2
}

fn pod_numbers(input: Input, namespaces: std::ops::Range<u64>) -> impl Iterator<Item = u64> {
    (0..object_count(input))
        .filter(move |number| is_pod(*number) && namespaces.contains(&namespace_of(*number)))
}

fn pods_in(input: Input, namespaces: std::ops::Range<u64>) -> u64 {
    pod_numbers(input, namespaces).count() as u64
}

pub(super) fn fill(servers: &mut LocalCluster, input: Input) -> Result<()> {
    if !servers::is_kvorum(&servers.setup.binary)? {
        return Ok(());
    }
    let mut caller = Caller::new(servers.endpoint(0));
    let namespaces = (0..NAMESPACES).map(|number| namespace(&format!("team-{number}"), false));
    let objects = (0..object_count(input)).map(|number| object(number, 1));
    caller.write(
        namespaces
            .chain(objects)
            .chain([namespace(LAST_NAMESPACE, false)]),
        OBJECTS_PER_TXN,
        0,
    )?;
    caller.write(
        pod_numbers(input, 1..2).map(|number| object(number, 2)),
        OBJECTS_PER_TXN,
        0,
    )?;
    caller.write([namespace("team-0", true)].into_iter(), 1, 0)?;
    for prefix in ["pods/team-0/", "configmaps/team-0/", "namespaces/team-0"] {
        run_tool(servers, &format!("etcdctl del --prefix /registry/{prefix}"))?;
    }
    tool::save_snapshot(servers)
}

fn revision_before_changes(trial: &mut Trial<'_>) -> Result<i64> {
    let found = trial.direct.range(&prefix_range(&format!(
        "/registry/namespaces/{LAST_NAMESPACE}"
    )))?;
    Ok(found
        .value
        .kvs
        .first()
        .context("the last namespace is missing")?
        .mod_revision)
}

fn both_versions_floor(trial: &mut Trial<'_>) -> Result<Duration> {
    let old = RangeRequest {
        revision: revision_before_changes(trial)?,
        ..prefix_range(CHANGED_PODS)
    };
    download_floor(trial.servers, &[old, prefix_range(CHANGED_PODS)])
}
