//! Command definitions for keys, transactions, watches and leases.

use kvorum_cli::{CommandSpec, FlagSpec};
use kvorum_etcdutl::{CHAIN, IDENTITY};

use super::selection::{AT, FOR_CREATE, FROM, KIND, NAMESPACE};
use super::{EtcdctlAction, KEYS, TOOL};
use crate::flags::WATCH_FLAGS;
use crate::run::{keys, lease, objects, txn, watch};

const IF_LOCK: FlagSpec = FlagSpec::bytes(
    "if-lock",
    "",
    "fail unless this key ($ETCD_LOCK_KEY) holds its lock",
)
.placeholder(" key")
.extension();

pub(super) const COMPACTION: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "compaction [options] <revision>",
    short: "Compacts the event history in etcd",
    group: KEYS,
    flags: &[FlagSpec::switch(
        "physical",
        "'true' to wait for compaction to physically remove all old revisions",
    )],
    action: Some(|line| Box::pin(keys::compact(line))),
    ..CommandSpec::NONE
};

pub(super) const DEL: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "del [options] <key> [range_end]",
    short: "Removes the specified key or range of keys [key, range_end)",
    group: KEYS,
    flags: &[
        FlagSpec::switch(
            "from-key",
            "delete keys that are greater than or equal to the given key using byte compare",
        ),
        IF_LOCK,
        FlagSpec::switch("prefix", "delete keys with matching prefix"),
        FlagSpec::switch("prev-kv", "return deleted key-value pairs"),
        FlagSpec::switch("range", "delete range of keys"),
    ],
    action: Some(|line| Box::pin(keys::delete(line))),
    ..CommandSpec::NONE
};

pub(super) const GET: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "get [options] <key> [range_end]",
    short: "Gets the key or a range of keys",
    group: KEYS,
    flags: &[
        AT,
        CHAIN,
        FlagSpec::text("consistency", "l", "Linearizable(l) or Serializable(s)"),
        FlagSpec::switch("count-only", "Get only the count"),
        FOR_CREATE,
        FROM,
        FlagSpec::switch(
            "from-key",
            "Get keys that are greater than or equal to the given key using byte compare",
        ),
        IDENTITY,
        FlagSpec::switch("keys-only", "Get only the keys"),
        KIND,
        FlagSpec::int("limit", "0", "Maximum number of results"),
        FlagSpec::int("max-create-rev", "0", "Maximum create revision"),
        FlagSpec::int("max-mod-rev", "0", "Maximum modification revision"),
        FlagSpec::int("min-create-rev", "0", "Minimum create revision"),
        FlagSpec::int("min-mod-rev", "0", "Minimum modification revision"),
        NAMESPACE,
        FlagSpec::text(
            "order",
            "",
            "Order of results; ASCEND or DESCEND (ASCEND by default)",
        ),
        FlagSpec::switch("prefix", "Get keys with matching prefix"),
        FlagSpec::switch(
            "print-value-only",
            "Only write values when using the \"simple\" output format",
        ),
        FlagSpec::int("rev", "0", "Specify the kv revision"),
        FlagSpec::text(
            "sort-by",
            "",
            "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION",
        ),
        FlagSpec::switch("stream", "Use the RangeStream RPC"),
    ],
    action: Some(|line| Box::pin(objects::get(line))),
    ..CommandSpec::NONE
};

pub(super) const LEASE: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "lease <subcommand>",
    short: "Lease related commands. Use `etcdctl lease --help` to see subcommands",
    long: "Lease related commands",
    group: KEYS,
    children: &[
        CommandSpec::leaf("grant <ttl>", "Creates leases", |line| {
            Box::pin(lease::grant(line))
        }),
        CommandSpec {
            usage: "keep-alive [options] <leaseID>",
            short: "Keeps leases alive (renew)",
            flags: &[FlagSpec::switch(
                "once",
                "Resets the keep-alive time to its original value and cobrautl.Exits immediately",
            )],
            action: Some(|line| Box::pin(lease::keep_alive(line))),
            ..CommandSpec::NONE
        },
        CommandSpec::leaf("list", "List all active leases", |line| {
            Box::pin(lease::list(line))
        }),
        CommandSpec::leaf("revoke <leaseID>", "Revokes leases", |line| {
            Box::pin(lease::revoke(line))
        }),
        CommandSpec {
            usage: "timetolive <leaseID> [options]",
            short: "Get lease information",
            flags: &[FlagSpec::switch("keys", "Get keys attached to this lease")],
            action: Some(|line| Box::pin(lease::time_to_live(line))),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const PUT: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "put [options] <key> <value> (<value> can also be given from stdin)",
    short: "Puts the given key into the store",
    long: r#"
Puts the given key into the store.

When <value> begins with '-', <value> is interpreted as a flag.
Insert '--' for workaround:

$ put <key> -- <value>
$ put -- <key> <value>

If <value> isn't given as a command line argument and '--ignore-value' is not specified,
this command tries to read the value from standard input.

If <lease> isn't given as a command line argument and '--ignore-lease' is not specified,
this command tries to read the value from standard input.

For example,
$ cat file | put <key>
will store the content of the file to <key>."#,
    group: KEYS,
    flags: &[
        IF_LOCK,
        FlagSpec::switch("ignore-lease", "updates the key using its current lease"),
        FlagSpec::switch("ignore-value", "updates the key using its current value"),
        FlagSpec::text(
            "lease",
            "0",
            "lease ID (in hexadecimal) to attach to the key",
        ),
        FlagSpec::switch(
            "prev-kv",
            "return the previous key-value pair before modification",
        ),
    ],
    action: Some(|line| Box::pin(keys::put(line))),
    ..CommandSpec::NONE
};

pub(super) const TXN: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "txn [options]",
    short: "Txn processes all the requests in one transaction",
    long: r#"Txn reads multiple etcd requests from standard input and applies them as a single atomic transaction.

A transaction consists of three components:
1) a list of conditions,
2) a list of requests to apply if all the conditions are true,
3) a list of requests to apply if any condition is false.

Example interactive stdin usage:

---
etcdctl txn -i
# compares:
mod("key1") > "0"

# success requests (get, put, delete):
put key1 "overwrote-key1"

# failure requests (get, put, delete):
put key1 "created-key1"
put key2 "some extra key"
---

Refer to https://github.com/etcd-io/etcd/blob/main/etcdctl/README.md#txn-options."#,
    group: KEYS,
    flags: &[FlagSpec::switch("interactive", "Input transaction in interactive mode").short('i')],
    action: Some(|line| Box::pin(txn::run_txn(&TOOL, line))),
    ..CommandSpec::NONE
};

pub(super) const WATCH: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    short: "Watches events stream on keys or prefixes",
    group: KEYS,
    flags: WATCH_FLAGS,
    action: Some(|line| Box::pin(watch::run_watch(line))),
    ..CommandSpec::NONE
};
