//! Command definitions for members, endpoints, alarms, snapshots and other cluster maintenance.

use kvorum_cli::{CommandSpec, FlagSpec};
use kvorum_client::DowngradeAction;

use super::{EtcdctlAction, MAINTENANCE};
use crate::run::{downgrade, endpoint, member, snapshot};

pub(super) const ALARM: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "alarm <subcommand>",
    short: "Alarm related commands. Use `etcdctl alarm --help` to see subcommands",
    long: "Alarm related commands",
    group: MAINTENANCE,
    children: &[
        CommandSpec::leaf("disarm", "Disarms all alarms", |line| {
            Box::pin(endpoint::alarm_disarm(line))
        }),
        CommandSpec::leaf("list", "Lists all alarms", |line| {
            Box::pin(endpoint::alarm_list(line))
        }),
    ],
    ..CommandSpec::NONE
};

pub(super) const DEFRAG: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "defrag",
    short: "Defragments the storage of the etcd members with given endpoints",
    group: MAINTENANCE,
    persistent: &[CLUSTER],
    flags: &[FlagSpec::bytes(
        "data-dir",
        "",
        "Data directory of a stopped member to defragment",
    )
    .hidden()],
    action: Some(|line| Box::pin(endpoint::defragment(line))),
    ..CommandSpec::NONE
};

pub(super) const DOWNGRADE: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "downgrade <TARGET_VERSION>",
    short: "Downgrade related commands. Use `etcdctl downgrade --help` to see subcommands",
    long: "Downgrade related commands",
    group: MAINTENANCE,
    children: &[
        CommandSpec::leaf(
            "cancel",
            "Cancel the ongoing downgrade action to cluster",
            |line| Box::pin(downgrade::run_downgrade(line, DowngradeAction::Cancel)),
        ),
        CommandSpec::leaf(
            "enable <TARGET_VERSION>",
            "Start a downgrade action to cluster",
            |line| Box::pin(downgrade::run_downgrade(line, DowngradeAction::Enable)),
        ),
        CommandSpec::leaf(
            "validate <TARGET_VERSION>",
            "Validate downgrade capability before starting downgrade",
            |line| Box::pin(downgrade::run_downgrade(line, DowngradeAction::Validate)),
        ),
    ],
    ..CommandSpec::NONE
};

pub(super) const ENDPOINT: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "endpoint <subcommand>",
    short: "Endpoint related commands. Use `etcdctl endpoint --help` to see subcommands",
    long: "Endpoint related commands",
    group: MAINTENANCE,
    persistent: &[CLUSTER],
    children: &[
        CommandSpec {
            usage: "hashkv",
            short: "Prints the KV history hash for each endpoint in --endpoints",
            flags: &[FlagSpec::int(
                "rev",
                "0",
                "maximum revision to hash (default: latest revision)",
            )],
            action: Some(|line| Box::pin(endpoint::endpoint_hashkv(line))),
            ..CommandSpec::NONE
        },
        CommandSpec::leaf(
            "health",
            "Checks the healthiness of endpoints specified in `--endpoints` flag",
            |line| Box::pin(endpoint::endpoint_health(line)),
        ),
        CommandSpec {
            usage: "status",
            short: "Prints out the status of endpoints specified in `--endpoints` flag",
            long: r#"When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.
The items in the lists are endpoint, ID, version, db size, is leader, is learner, raft term, raft index, raft applied index, errors."#,
            action: Some(|line| Box::pin(endpoint::endpoint_status(line))),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const MEMBER: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "member <subcommand>",
    short: "Membership related commands. Use `etcdctl member --help` to see subcommands",
    long: "Membership related commands",
    group: MAINTENANCE,
    children: &[
        CommandSpec {
            usage: "add <memberName> [options]",
            short: "Adds a member into the cluster",
            flags: &[
                FlagSpec::switch("learner", "indicates if the new member is raft learner"),
                FlagSpec::text(
                    "peer-urls",
                    "",
                    "comma separated peer URLs for the new member.",
                ),
            ],
            action: Some(|line| Box::pin(member::add(line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "list",
            short: "Lists all members in the cluster",
            long: r#"When --write-out is set to simple, this command prints out comma-separated member lists for each endpoint.
The items in the lists are ID, Status, Name, Peer Addrs, Client Addrs, Is Learner."#,
            flags: &[FlagSpec::text(
                "consistency",
                "l",
                "Linearizable(l) or Serializable(s)",
            )],
            action: Some(|line| Box::pin(member::list(line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "promote <memberID>",
            short: "Promotes a non-voting member in the cluster",
            long: "Promotes a non-voting learner member to a voting one in the cluster.",
            action: Some(|line| Box::pin(member::promote(line))),
            ..CommandSpec::NONE
        },
        CommandSpec::leaf(
            "remove <memberID>",
            "Removes a member from the cluster",
            |line| Box::pin(member::remove(line)),
        ),
        CommandSpec {
            usage: "update <memberID> [options]",
            short: "Updates a member in the cluster",
            flags: &[FlagSpec::text(
                "peer-urls",
                "",
                "comma separated peer URLs for the updated member.",
            )],
            action: Some(|line| Box::pin(member::update(line))),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const MIGRATE: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "migrate",
    short: "Copies the v2 keys of a data directory into its empty v3 store",
    is_hidden: true,
    flags: &[
        FlagSpec::bytes(
            "data-dir",
            "",
            "Data directory of a stopped etcd 3.4 or 3.5",
        ),
        FlagSpec::switch("no-ttl", "Skip keys that have a TTL"),
        FlagSpec::bytes(
            "transformer",
            "",
            "Program that converts v2 nodes to v3 keys",
        ),
        FlagSpec::bytes("wal-dir", "", "WAL directory, if it is separate"),
    ],
    action: Some(|line| Box::pin(async move { kvorum_etcdutl::run_migrate_v2_keys(&line) })),
    ..CommandSpec::NONE
};

pub(super) const MOVE_LEADER: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "move-leader <transferee-member-id>",
    short: "Transfers leadership to another etcd cluster member.",
    group: MAINTENANCE,
    action: Some(|line| Box::pin(endpoint::move_leader(line))),
    ..CommandSpec::NONE
};

/// Usage examples in the help of `snapshot` and `snapshot save`.
const SNAPSHOT_EXAMPLE: &str = r#"  # Save snapshot to a given file
  etcdctl snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot from given address and save it to file
  etcdctl snapshot save --endpoints=127.0.0.1:3000 /backup/etcd-snapshot.db
  
  # Get snapshot from given address with certificates
  etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/ca.crt --cert=/etc/etcd/etcd.crt --key=/etc/etcd/etcd.key snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot with certain user and password
  etcdctl --user=root --password=password123 snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot from given address with timeout
  etcdctl --endpoints=https://127.0.0.1:2379 --dial-timeout=20s snapshot save /backup/etcd-snapshot.db
  
  # Save snapshot with desirable time format
  etcdctl snapshot save /mnt/backup/etcd/backup_$(date +%Y%m%d_%H%M%S).db"#;

pub(super) const SNAPSHOT: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    example: SNAPSHOT_EXAMPLE,
    group: MAINTENANCE,
    children: &[
        CommandSpec {
            usage: "restore <filename> [options]",
            short: "Creates a data directory from a snapshot, like `etcdutl snapshot restore`",
            is_hidden: true,
            flags: kvorum_etcdutl::RESTORE_FLAGS,
            action: Some(|line| {
                Box::pin(async move { kvorum_etcdutl::run_snapshot_restore(&line) })
            }),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "save <filename>",
            short: "Stores an etcd node backend snapshot to a given file",
            example: SNAPSHOT_EXAMPLE,
            flags: &[FlagSpec::switch(
                "allow-stale",
                "Also save the data of a member that has had no quorum since its start",
            )
            .extension()],
            action: Some(|line| Box::pin(snapshot::save(line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "status <filename>",
            short: "Prints the hash, revision, record count and size of a snapshot",
            is_hidden: true,
            action: Some(|line| {
                Box::pin(async move { kvorum_etcdutl::run_etcdctl_snapshot_status(&line) })
            }),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

const CLUSTER: FlagSpec =
    FlagSpec::switch("cluster", "use all endpoints from the cluster member list");
