//! Command definitions for `du`, `history` and `top`, which etcd's tool does not have.

use kvorum_cli::{CommandSpec, FlagSpec};
use kvorum_etcdutl::{CHAIN, IDENTITY};

use super::selection::{AT, FROM, KIND, NAMESPACE};
use super::{EtcdctlAction, KEYS, MAINTENANCE};
use crate::run::insight;

const CLUSTER: FlagSpec = FlagSpec::switch("cluster", "ask all members, not only --endpoints");
const DEPTH: FlagSpec = FlagSpec::uint("depth", "1", "levels of folders");
const LIMIT: FlagSpec = FlagSpec::uint("limit", "20", "maximum number of rows; 0 for all");
const SEPARATOR: FlagSpec = FlagSpec::bytes("separator", "/", "ends the name of a folder");

pub(super) const DU: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "du [prefix]",
    short: "Shows which keys fill the store",
    long: "\
Lists the largest folders and keys below a prefix. LIVE is the size of the
current versions. HISTORY is that of older versions and deleted keys, which a
compaction frees. Sizes are exact, and counted as for the quota. Only keys that
you may read are counted, in at most 10,000 rows.

For Kubernetes, --by gives the total of each namespace or kind below /registry.
With --namespace the rows are kinds, and with --kind they are namespaces.

etcd reports no sizes, so there it counts the keys of folders, unless you add
--scan. For namespaces and kinds it downloads the values, as kubectl would.
The output formats are simple and json.",
    example: "  etcdctl du
  etcdctl du /app/ --depth 2
  etcdctl du --by namespace
  etcdctl du --namespace shop --from snapshot.db",
    group: KEYS,
    flags: &[
        AT,
        FlagSpec::text("by", "", "folder, namespace or kind").choices(&[
            "folder",
            "namespace",
            "kind",
        ]),
        CHAIN,
        DEPTH,
        FROM,
        IDENTITY,
        KIND,
        LIMIT,
        NAMESPACE,
        // People type it from habit.
        FlagSpec::switch("prefix", "the argument is always a prefix").hidden(),
        FlagSpec::switch("scan", "on etcd, download the values to measure them"),
        SEPARATOR,
    ],
    is_extension: true,
    action: Some(|line| Box::pin(insight::du(line))),
    ..CommandSpec::NONE
};

pub(super) const HISTORY: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "history [--prefix] <key>",
    short: "Shows who changed or deleted keys, and when",
    long: "\
Lists the revisions that changed a key or prefix, newest first, back to the last
compaction. `undo --revision` reverts one of them.

With authentication, only root sees the time, user and address. Members keep
these in memory, for recent changes. FROM says \"via m2\" if only that member can
know the address; --cluster asks it.

--user NAME does what --by does, if a certificate or another --user logs you in.

Kubernetes objects are shown with their changed fields and the field manager.
With --namespace or --kind, the argument is the name of an object or a prefix,
and defaults to /registry.

etcd records no authors and times. A continuous backup in --from has the times
of all writes, also of compacted ones. The output formats are simple and json.",
    example: "  etcdctl history /app/db
  etcdctl history --prefix /app/ --deletes --since '2h ago' --cluster
  etcdctl history --namespace shop --kind deployment web
  etcdctl history --prefix /app/ --from s3://backups/prod --since '2h ago'
  etcdctl undo --prefix /app/ --revision 9120",
    group: KEYS,
    flags: &[
        CHAIN,
        CLUSTER,
        FlagSpec::switch("deletes", "list only revisions that deleted keys"),
        FROM,
        IDENTITY,
        KIND,
        LIMIT,
        NAMESPACE,
        FlagSpec::switch("prefix", "select all keys that start with <key>"),
        FlagSpec::bytes("rev", "", "start at this revision, not the current one")
            .placeholder(" rev"),
        FlagSpec::bytes("since", "", "list only changes since, such as '2h ago'")
            .placeholder(" time"),
        FlagSpec::text("by", "", "list only the changes of this user").placeholder(" user"),
        FlagSpec::switch("values", "show whole fields, and the values of Secrets"),
    ],
    is_extension: true,
    action: Some(|line| Box::pin(insight::history(line))),
    ..CommandSpec::NONE
};

pub(super) const TOP: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "top",
    short: "Shows which clients and keys load the cluster",
    long: "\
Counts requests for a while, and lists the busiest clients, keys or prefixes, up
to 1,024 from each member. On a terminal it repeats until q or Ctrl-C. A range
or transaction counts under its first key. OUT includes watch events. Denied
requests are also shown in a row of their own.

Each member counts the calls that it takes itself; members that run etcd cannot.
With authentication, it needs root. The output formats are simple and json.",
    example: "  etcdctl top --cluster
  etcdctl top --by prefix --depth 2 --sort bytes
  etcdctl top --prefix /app/",
    group: MAINTENANCE,
    flags: &[
        FlagSpec::text("by", "client", "client, key or prefix")
            .choices(&["client", "key", "prefix"]),
        FlagSpec::bytes("client", "", "count only clients with this in their name"),
        CLUSTER,
        DEPTH,
        FlagSpec::duration("interval", "2s", "how long to count, at most 1m"),
        LIMIT,
        FlagSpec::switch("once", "do not repeat on a terminal"),
        FlagSpec::bytes("prefix", "", "count only keys with this prefix"),
        SEPARATOR,
        FlagSpec::text("sort", "requests", "requests or bytes").choices(&["requests", "bytes"]),
    ],
    is_extension: true,
    action: Some(|line| Box::pin(insight::top(line))),
    ..CommandSpec::NONE
};
