//! Command definitions for members, endpoints, alarms, snapshots and other cluster maintenance.

use kvorum_cli::{CommandSpec, FlagSpec};

use super::{EtcdctlAction, MAINTENANCE, leaf_command};

pub(super) const ALARM: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "alarm",
    usage: "alarm <subcommand>",
    short: "Alarm related commands. Use `etcdctl alarm --help` to see subcommands",
    long: "Alarm related commands",
    group: MAINTENANCE,
    children: &[
        CommandSpec {
            name: "disarm",
            usage: "disarm",
            short: "Disarms all alarms",
            action: Some(EtcdctlAction::AlarmDisarm),
            ..CommandSpec::NONE
        },
        CommandSpec {
            name: "list",
            usage: "list",
            short: "Lists all alarms",
            action: Some(EtcdctlAction::AlarmList),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const DEFRAG: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "defrag",
    usage: "defrag",
    short: "Defragments the storage of the etcd members with given endpoints",
    group: MAINTENANCE,
    persistent: &[FlagSpec::switch(
        "cluster",
        "use all endpoints from the cluster member list",
    )],
    flags: &[FlagSpec::bytes(
        "data-dir",
        "",
        "Data directory of a stopped member to defragment",
    )
    .hidden()],
    action: Some(EtcdctlAction::Defrag),
    ..CommandSpec::NONE
};

pub(super) const DOWNGRADE: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "downgrade",
    usage: "downgrade <TARGET_VERSION>",
    short: "Downgrade related commands. Use `etcdctl downgrade --help` to see subcommands",
    long: "Downgrade related commands",
    group: MAINTENANCE,
    children: &[
        leaf_command(
            "cancel",
            "cancel",
            "Cancel the ongoing downgrade action to cluster",
            EtcdctlAction::DowngradeCancel,
        ),
        leaf_command(
            "enable",
            "enable <TARGET_VERSION>",
            "Start a downgrade action to cluster",
            EtcdctlAction::DowngradeEnable,
        ),
        leaf_command(
            "validate",
            "validate <TARGET_VERSION>",
            "Validate downgrade capability before starting downgrade",
            EtcdctlAction::DowngradeValidate,
        ),
    ],
    ..CommandSpec::NONE
};

pub(super) const ENDPOINT: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "endpoint",
    usage: "endpoint <subcommand>",
    short: "Endpoint related commands. Use `etcdctl endpoint --help` to see subcommands",
    long: "Endpoint related commands",
    group: MAINTENANCE,
    persistent: &[FlagSpec::switch(
        "cluster",
        "use all endpoints from the cluster member list",
    )],
    children: &[
        CommandSpec {
            name: "hashkv",
            usage: "hashkv",
            short: "Prints the KV history hash for each endpoint in --endpoints",
            flags: &[FlagSpec::int(
                "rev",
                "0",
                "maximum revision to hash (default: latest revision)",
            )],
            action: Some(EtcdctlAction::EndpointHashkv),
            ..CommandSpec::NONE
        },
        CommandSpec {
            name: "health",
            usage: "health",
            short: "Checks the healthiness of endpoints specified in `--endpoints` flag",
            action: Some(EtcdctlAction::EndpointHealth),
            ..CommandSpec::NONE
        },
        CommandSpec {
            name: "status",
            usage: "status",
            short: "Prints out the status of endpoints specified in `--endpoints` flag",
            long: r#"When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.
The items in the lists are endpoint, ID, version, db size, is leader, is learner, raft term, raft index, raft applied index, errors."#,
            action: Some(EtcdctlAction::EndpointStatus),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const MEMBER: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "member",
    usage: "member <subcommand>",
    short: "Membership related commands. Use `etcdctl member --help` to see subcommands",
    long: "Membership related commands",
    group: MAINTENANCE,
    children: &[
        CommandSpec {
            name: "add",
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
            action: Some(EtcdctlAction::MemberAdd),
            ..CommandSpec::NONE
        },
        CommandSpec {
            name: "list",
            usage: "list",
            short: "Lists all members in the cluster",
            long: r#"When --write-out is set to simple, this command prints out comma-separated member lists for each endpoint.
The items in the lists are ID, Status, Name, Peer Addrs, Client Addrs, Is Learner."#,
            flags: &[FlagSpec::text(
                "consistency",
                "l",
                "Linearizable(l) or Serializable(s)",
            )],
            action: Some(EtcdctlAction::MemberList),
            ..CommandSpec::NONE
        },
        CommandSpec {
            name: "promote",
            usage: "promote <memberID>",
            short: "Promotes a non-voting member in the cluster",
            long: "Promotes a non-voting learner member to a voting one in the cluster.",
            action: Some(EtcdctlAction::MemberPromote),
            ..CommandSpec::NONE
        },
        CommandSpec {
            name: "remove",
            usage: "remove <memberID>",
            short: "Removes a member from the cluster",
            action: Some(EtcdctlAction::MemberRemove),
            ..CommandSpec::NONE
        },
        CommandSpec {
            name: "update",
            usage: "update <memberID> [options]",
            short: "Updates a member in the cluster",
            flags: &[FlagSpec::text(
                "peer-urls",
                "",
                "comma separated peer URLs for the updated member.",
            )],
            action: Some(EtcdctlAction::MemberUpdate),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const MIGRATE: CommandSpec<EtcdctlAction> = CommandSpec {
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
    ..leaf_command(
        "migrate",
        "migrate",
        "Copies the v2 keys of a data directory into its empty v3 store",
        EtcdctlAction::Migrate,
    )
};

pub(super) const MOVE_LEADER: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "move-leader",
    usage: "move-leader <transferee-member-id>",
    short: "Transfers leadership to another etcd cluster member.",
    group: MAINTENANCE,
    action: Some(EtcdctlAction::MoveLeader),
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
    name: "snapshot",
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    example: SNAPSHOT_EXAMPLE,
    group: MAINTENANCE,
    children: &[
        CommandSpec {
            is_hidden: true,
            flags: kvorum_etcdutl::RESTORE_FLAGS,
            ..leaf_command(
                "restore",
                "restore <filename> [options]",
                "Creates a data directory from a snapshot, like `etcdutl snapshot restore`",
                EtcdctlAction::SnapshotRestore,
            )
        },
        CommandSpec {
            example: SNAPSHOT_EXAMPLE,
            ..leaf_command(
                "save",
                "save <filename>",
                "Stores an etcd node backend snapshot to a given file",
                EtcdctlAction::SnapshotSave,
            )
        },
        CommandSpec {
            is_hidden: true,
            ..leaf_command(
                "status",
                "status <filename>",
                "Prints the hash, revision, record count and size of a snapshot",
                EtcdctlAction::SnapshotStatus,
            )
        },
    ],
    ..CommandSpec::NONE
};
