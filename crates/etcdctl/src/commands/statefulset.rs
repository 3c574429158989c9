//! Command definitions for `statefulset`. Help omits it, because only the Helm chart runs it.

use kvorum_cli::{CommandSpec, FlagSpec};

use super::EtcdctlAction;
use crate::run::statefulset::{StatefulSetStep, run_step};

const REPLICAS: FlagSpec = FlagSpec::int("replicas", "0", "Number of pods");
/// Members refuse changes for some seconds after an election or a restart.
const TIMEOUT: FlagSpec = FlagSpec::duration("timeout", "2m0s", "How long to wait for the cluster");
const RECORD: FlagSpec = FlagSpec::text("record", "", "ConfigMap that records the cluster");
const RECORDED_NAME: FlagSpec =
    FlagSpec::text("recorded-name", "", "Name of the cluster that has formed");

pub(super) const STATEFULSET: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "statefulset <subcommand>",
    short: "Steps that the Helm chart runs in its pods",
    is_hidden: true,
    is_extension: true,
    persistent: &[
        FlagSpec::text(
            "cluster-domain",
            "cluster.local",
            "DNS domain of Kubernetes",
        ),
        FlagSpec::text("namespace", "default", "Namespace of the release"),
        FlagSpec::text("release", "kvorum", "Name of the StatefulSet"),
    ],
    children: &[
        CommandSpec {
            usage: "bootstrap",
            short: "Lets the first pod create a cluster if all pods are empty",
            flags: &[RECORD, RECORDED_NAME, REPLICAS],
            action: Some(|line| Box::pin(run_step(StatefulSetStep::Bootstrap, line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "check",
            short: "Fails if an update would cost the quorum, the CAs or the data",
            flags: &[
                FlagSpec::text("current-client-ca", "", "Certificate of the clients' CA"),
                FlagSpec::text("current-key", "", "Hash of the pod template in use"),
                FlagSpec::text("current-peer-ca", "", "Certificate of the peers' CA"),
                FlagSpec::text("new-cas", "", "Certificates of the CAs after the update"),
                FlagSpec::text("new-key", "", "Hash of the pod template after the update"),
                RECORD,
                RECORDED_NAME,
                REPLICAS,
                TIMEOUT,
            ],
            action: Some(|line| Box::pin(run_step(StatefulSetStep::Check, line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "prepare [-- <arguments of etcdutl backup export>]",
            short: "Waits until this pod has data or a cluster to join",
            flags: &[
                FlagSpec::text("attempt", "", "A new text allows the same restore again"),
                FlagSpec::text(
                    "backup-url",
                    "",
                    "Backup that must not have the cluster's data",
                ),
                // The chart repeats these three from `extraArgs`, and the member takes their last values.
                FlagSpec::bytes("data-dir", "", "Data directory of the member").like_etcd(),
                FlagSpec::text("initial-advertise-peer-urls", "", "Peer URL of the member"),
                FlagSpec::text(
                    "initial-cluster-token",
                    "etcd-cluster",
                    "Token of a new cluster",
                )
                .like_etcd(),
                FlagSpec::text("name", "", "Name of the pod"),
                FlagSpec::switch("repeatable", "Neither check nor leave a receipt"),
                FlagSpec::bytes("wal-dir", "", "WAL directory, if it is separate").like_etcd(),
            ],
            action: Some(|line| Box::pin(run_step(StatefulSetStep::Prepare, line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "record",
            short: "Notes in Kubernetes that the cluster has formed, and protects its claims",
            flags: &[
                RECORD,
                REPLICAS,
                FlagSpec::bytes(
                    "service-account",
                    "/var/run/secrets/kubernetes.io/serviceaccount",
                    "Directory with the token and the CA of the Kubernetes API",
                ),
            ],
            action: Some(|line| Box::pin(run_step(StatefulSetStep::Record, line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "shrink",
            short: "Removes the members of the pods beyond --replicas",
            flags: &[
                FlagSpec::text(
                    "current-size",
                    "",
                    "Number of pods when the cluster last ran",
                ),
                REPLICAS,
                TIMEOUT,
            ],
            action: Some(|line| Box::pin(run_step(StatefulSetStep::Shrink, line))),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};
