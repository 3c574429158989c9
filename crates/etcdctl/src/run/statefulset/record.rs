//! The record that a cluster has formed, for tools that render the chart with `helm template`.
//!
//! Such a render cannot see Kubernetes, so each one looks like an installation and has a bootstrap Job. The record is a
//! ConfigMap that the chart does not render, so no tool resets or prunes it. The other Jobs get its values from the
//! kubelet, and need no access to the API.

use kvorum_cli::{CommandError, ParsedArgs, print_stderr};
use serde_json::json;

use super::kubernetes_api::{APPLY, KubernetesApi, MERGE};
use super::pods::{Pods, expanded_flag};
use super::progress::Progress;

/// A cluster that has formed in this release.
pub(super) struct EarlierCluster {
    pub(super) name: String,
    /// The name of the ConfigMap.
    record: String,
}

impl EarlierCluster {
    pub(super) fn from_flags(line: &ParsedArgs) -> Option<Self> {
        Some(Self {
            name: expanded_flag(line, "recorded-name")?,
            record: line.string_flag("record"),
        })
    }

    /// Says why `pods` may not create an empty cluster.
    pub(super) fn describe_refusal(&self, pods: &Pods) -> String {
        let Self { name, record } = self;
        let problem = match *name == pods.release {
            true => "this release has had a cluster, but all volumes are empty; bring them back, or set restore.url".to_owned(),
            false => format!("the name cannot change from {name:?} to {:?}, which would be a new, empty cluster", pods.release),
        };
        format!(
            "{problem}; to start afresh, delete the ConfigMap {record} and the Jobs of the release, and apply it again"
        )
    }
}

pub(super) async fn record_cluster(
    pods: &Pods,
    replicas: usize,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    let api = KubernetesApi::open(&line.path_flag("service-account"))?;
    let name = line.string_flag("record");
    pods.wait_for_server().await;
    // The role may take effect after the pod has started, and the claims of new pods may not exist yet.
    let mut progress = Progress::default();
    while let Err(reason) = write_record(&api, pods, replicas, &name).await {
        progress.pause(reason).await;
    }
    print_stderr(&format!("Recorded the cluster in the ConfigMap {name}."));
    Ok(())
}

async fn write_record(
    api: &KubernetesApi,
    pods: &Pods,
    replicas: usize,
    name: &str,
) -> Result<(), String> {
    let namespace = format!("/api/v1/namespaces/{}", pods.namespace);
    // It has no label `app.kubernetes.io/instance`, by which Argo CD could take it for a part of the application.
    let record = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": name },
        "data": { "name": pods.release, "size": replicas.to_string() },
    });
    let path = format!("{namespace}/configmaps/{name}?fieldManager=kvorum&force=true");
    let written = api.patch(&path, APPLY, &record).await;
    written.map_err(|error| format!("cannot write the ConfigMap {name}: {error}"))?;

    // The claims do have that label. Their template cannot have these annotations, because no upgrade may change it.
    let protection = json!({ "metadata": { "annotations": {
        "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
        "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
    } } });
    for ordinal in 0..replicas {
        let claim = format!("data-{}", pods.name(ordinal));
        let path = format!("{namespace}/persistentvolumeclaims/{claim}");
        let written = api.patch(&path, MERGE, &protection).await;
        written.map_err(|error| format!("cannot annotate the claim {claim}: {error}"))?;
    }
    Ok(())
}
