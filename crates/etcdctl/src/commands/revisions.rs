//! Command definitions for `diff` and `undo`, which etcd's tool does not have.

use kvorum_cli::{CommandSpec, FlagSpec, FlagType};

use super::{EtcdctlAction, KEYS};

const PREFIX: FlagSpec = FlagSpec::bytes("prefix", "", "select the keys with this prefix");
const ONLY: FlagSpec = FlagSpec::bytes("only", "", "select just this key").placeholder(" key");
const FROM_ENDPOINTS: FlagSpec = FlagSpec::new(
    "from-endpoints",
    FlagType::List,
    "",
    "read the old keys from a restored backup",
)
.placeholder(" urls");

pub(super) const DIFF: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "diff",
    usage: "diff <old revision> [new revision]",
    short: "Lists the keys that differ between two revisions",
    long: "\
Lists the keys that were added (+), deleted (-) or changed (~) between two
revisions. The new revision defaults to the current one. With --from-endpoints,
the old one is optional too. `get KEY -w fields` shows the current Revision,
and the ModRevision at which the key was last written.

Exits with 0 if nothing differs, 1 if something does, and 2 after an error.
The output formats are simple and json.",
    example: "  etcdctl diff 9119 --prefix /app/
  etcdctl diff 9119 9125 --only /app/config --values",
    group: KEYS,
    flags: &[
        FROM_ENDPOINTS,
        ONLY,
        PREFIX,
        FlagSpec::switch("values", "also show how the values differ"),
    ],
    is_extension: true,
    action: Some(EtcdctlAction::Diff),
    ..CommandSpec::NONE
};

pub(super) const UNDO: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "undo",
    usage: "undo (--to <rev> | --revision <rev>) --prefix <prefix>",
    short: "Reverts keys to an earlier revision",
    long: "\
Reverts keys by writing their old values as a new revision. Use `history` to
find the revision, or --from-endpoints if it has been compacted. --to is then a
revision of the backup, and --confirm requires it.

Without --confirm, it only prints a plan of the keys that it would restore (+),
change (~), delete (-) or skip (!). It skips keys with leases, such as locks,
and never overwrites a value that was written after the plan.
The output formats are simple and json.",
    example: "  etcdctl undo --prefix /app/ --to 9119
  etcdctl undo --prefix /app/ --to 9119 --confirm 9125
  etcdctl undo --all --revision 9120",
    group: KEYS,
    flags: &[
        FlagSpec::switch("all", "select all keys"),
        FlagSpec::switch("batches", "allow several transactions; not atomic"),
        revision_flag("confirm", "apply the plan that was made at this revision"),
        FlagSpec::switch(
            "drop-leases",
            "restore deleted leased keys; they never expire",
        ),
        FROM_ENDPOINTS,
        FlagSpec::new(
            "max-txn-ops",
            FlagType::Uint,
            "128",
            "maximum keys per transaction",
        ),
        ONLY,
        PREFIX,
        revision_flag("revision", "revert only the changes of this revision"),
        revision_flag("to", "revert all changes after this revision"),
    ],
    is_extension: true,
    action: Some(EtcdctlAction::Undo),
    ..CommandSpec::NONE
};

/// Not an integer flag, which would read `0100` as octal.
const fn revision_flag(name: &'static str, usage: &'static str) -> FlagSpec {
    FlagSpec::bytes(name, "", usage).placeholder(" rev")
}
