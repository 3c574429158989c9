//! Command definitions for `diff` and `undo`, which etcd's tool does not have.

use kvorum_cli::{CommandSpec, FlagSpec};
use kvorum_etcdutl::{CHAIN, IDENTITY, OTHER_CLUSTER};

use super::selection::{KIND, NAMESPACE};
use super::{EtcdctlAction, KEYS};
use crate::run::revisions;

const PREFIX: FlagSpec = FlagSpec::bytes("prefix", "", "select the keys with this prefix");
const ONLY: FlagSpec = FlagSpec::bytes("only", "", "select just this key").placeholder(" key");
const FROM: FlagSpec = FlagSpec::bytes(
    "from",
    "",
    "take old keys from a snapshot, directory or backup",
)
.placeholder(" path|url");
pub(super) const MAX_TXN_OPS: FlagSpec =
    FlagSpec::uint("max-txn-ops", "128", "maximum keys per transaction");
pub(super) const FROM_ENDPOINTS: FlagSpec = FlagSpec::list(
    "from-endpoints",
    "",
    "read the old keys from another cluster",
)
.placeholder(" urls");

pub(super) const DIFF: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "diff <old revision or time> [new revision or time]",
    short: "Lists the keys that differ between two revisions",
    long: "\
Lists the keys that were added (+), deleted (-) or changed (~) between two
revisions or times. The new one defaults to now. With --from, the old one
defaults to the newest state there, and so does the new one with --new-from.
`history` lists revisions. Kubernetes objects are compared field by field.

Exits with 0 if nothing differs, 1 if something does, and 2 after an error.
The output formats are simple and json.",
    example: "  etcdctl diff 9119 --prefix /app/
  etcdctl diff 9119 9125 --only /app/config --values
  etcdctl diff '10m ago' --prefix /app/
  etcdctl diff --from snapshot.db --prefix /app/
  etcdctl diff --from snapshot.db --namespace shop --kind configmap settings
  etcdctl diff --from monday.db --new-from friday.db --namespace shop --values",
    group: KEYS,
    flags: &[
        CHAIN,
        FROM,
        FROM_ENDPOINTS,
        IDENTITY,
        KIND,
        NAMESPACE,
        FlagSpec::bytes(
            "new-from",
            "",
            "read the new keys from there, without a server",
        )
        .placeholder(" path|url"),
        ONLY,
        OTHER_CLUSTER,
        PREFIX,
        FlagSpec::switch("values", "also show how the values differ, also of Secrets"),
    ],
    is_extension: true,
    action: Some(|line| Box::pin(revisions::diff(line))),
    ..CommandSpec::NONE
};

pub(super) const UNDO: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "undo (--to <rev|time> | --revision <rev> | -n <name>) [key]",
    short: "Reverts keys to an earlier revision",
    long: "\
Reverts keys by writing their old values as a new revision. Use `history` to
find the revision. If it has been compacted, name a snapshot file or a backup in
--from; a backup needs as much space in $TMPDIR as the store takes.

Without --confirm, it only prints a plan of the keys that it would restore (+),
change (~), delete (-) or skip (!). It skips keys with leases, such as locks,
and never overwrites a value that was written after the plan.

--namespace and --crd bring back a deleted Kubernetes namespace or CRD with all
its objects, and find the deletion themselves. Their plan saves the objects in
~/.local/state/kvorum. If such an undo is interrupted, run it again.
The output formats are simple and json.",
    example: "  etcdctl undo --prefix /app/ --to 9119
  etcdctl undo --prefix /app/ --to '10m ago'
  etcdctl undo --all --revision 9120
  etcdctl undo --namespace shop
  etcdctl undo --prefix /app/ --deletes --from s3://backups/prod --to yesterday",
    group: KEYS,
    flags: &[
        FlagSpec::switch("all", "select all keys"),
        FlagSpec::switch("batches", "allow several transactions; not atomic"),
        CHAIN,
        FlagSpec::bytes("confirm", "", "apply the plan that printed this").placeholder(" token"),
        FlagSpec::list("crd", "", "bring back this CRD and its resources").placeholder(" name"),
        FlagSpec::switch("deletes", "only bring deleted keys back"),
        FlagSpec::switch(
            "drop-leases",
            "restore deleted leased keys; they never expire",
        ),
        FlagSpec::list(
            "except",
            "",
            "with -n or --crd, leave out keys or prefixes/",
        )
        .placeholder(" keys"),
        FROM,
        FROM_ENDPOINTS,
        IDENTITY,
        MAX_TXN_OPS,
        FlagSpec::list("namespace", "", "bring back this Kubernetes namespace")
            .short('n')
            .placeholder(" name"),
        ONLY,
        OTHER_CLUSTER,
        PREFIX,
        // As `history` and `etcdutl backup export` spell them.
        revision_flag("rev", "").hidden(),
        revision_flag("to-time", "").hidden(),
        revision_flag("revision", "revert only the changes of this revision"),
        // A plan for a time says to add its revision together with `--confirm`.
        revision_flag("to", "revert all changes after this")
            .placeholder(" rev|time")
            .replaceable_with("confirm"),
    ],
    is_extension: true,
    action: Some(|line| Box::pin(revisions::undo(line))),
    ..CommandSpec::NONE
};

/// Not an integer flag, which would read `0100` as octal.
const fn revision_flag(name: &'static str, usage: &'static str) -> FlagSpec {
    FlagSpec::bytes(name, "", usage).placeholder(" rev")
}
