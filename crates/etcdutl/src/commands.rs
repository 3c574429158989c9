//! The table of commands and flags: names, help texts, defaults.
//!
//! Help and parsing are derived from this table.
//!
//! Source: v3.7.1 `etcdutl/ctl.go`, `etcdutl/etcdutl`. The hidden commands are those of v3.5.37.

use kvorum_cli::{CommandSpec, FlagSpec, FlagType, ParsedArgs, ToolSpec};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EtcdutlAction {
    Backup,
    BackupExport,
    BackupList,
    BackupVerify,
    CheckV2store,
    Completion,
    Defrag,
    Deploy,
    DeployHost,
    Hashkv,
    Help,
    Init,
    Migrate,
    SnapshotRestore,
    SnapshotSave,
    SnapshotStatus,
    Version,
}

pub(crate) static TOOL: ToolSpec<EtcdutlAction> = ToolSpec {
    root: CommandSpec {
        usage: "etcdutl",
        short: "An administrative command line tool for etcd3.",
        persistent: GLOBAL_FLAGS,
        children: &[
            BACKUP,
            CommandSpec {
                usage: "check <subcommand>",
                short: "Checks a data directory of etcd",
                is_hidden: true,
                children: &[CommandSpec {
                    usage: "v2store",
                    short: "Fails if the data directory has v2 data",
                    flags: &[SOURCE_DATA_DIR, SOURCE_WAL_DIR],
                    action: Some(EtcdutlAction::CheckV2store),
                    ..CommandSpec::NONE
                }],
                ..CommandSpec::NONE
            },
            CommandSpec {
                usage: "completion [bash|zsh|fish|powershell]",
                short: "Generate completion script",
                hides_flags: true,
                action: Some(EtcdutlAction::Completion),
                ..CommandSpec::NONE
            },
            CommandSpec {
                usage: "defrag",
                short: "Defragments the storage of the etcd",
                flags: &[FlagSpec::bytes(
                    "data-dir",
                    "",
                    "Required. Defragments a data directory not in use by etcd.",
                )],
                action: Some(EtcdutlAction::Defrag),
                ..CommandSpec::NONE
            },
            DEPLOY,
            CommandSpec {
                usage: "deploy-host",
                short: "Takes the steps that `etcdutl deploy` sends to this host",
                is_hidden: true,
                is_extension: true,
                action: Some(EtcdutlAction::DeployHost),
                ..CommandSpec::NONE
            },
            CommandSpec {
                usage: "hashkv <filename>",
                short: "Prints the KV history hash of a given file",
                flags: &[FlagSpec::int(
                    "rev",
                    "0",
                    "maximum revision to hash (default: latest revision)",
                )],
                action: Some(EtcdutlAction::Hashkv),
                ..CommandSpec::NONE
            },
            CommandSpec::leaf(
                "help [command]",
                "Help about any command",
                EtcdutlAction::Help,
            ),
            INIT,
            CommandSpec {
                usage: "migrate",
                short: "Migrates schema of etcd data dir files to make them compatible with different etcd version",
                flags: MIGRATE_FLAGS,
                action: Some(EtcdutlAction::Migrate),
                ..CommandSpec::NONE
            },
            CommandSpec {
                usage: "snapshot <subcommand>",
                short: "Manages etcd node snapshots",
                children: &[
                    CommandSpec {
                        usage: "restore <filename> --data-dir {output dir} [options]",
                        short: "Restores an etcd member snapshot to an etcd directory",
                        flags: RESTORE_FLAGS,
                        action: Some(EtcdutlAction::SnapshotRestore),
                        ..CommandSpec::NONE
                    },
                    CommandSpec {
                        usage: "save <filename> --data-dir <path>",
                        short: "Takes a snapshot from the directory of a stopped member",
                        flags: &[SOURCE_DATA_DIR, SOURCE_WAL_DIR],
                        is_extension: true,
                        action: Some(EtcdutlAction::SnapshotSave),
                        ..CommandSpec::NONE
                    },
                    CommandSpec::leaf(
                        "status <filename>",
                        "Gets backend snapshot status of a given file",
                        EtcdutlAction::SnapshotStatus,
                    ),
                ],
                ..CommandSpec::NONE
            },
            CommandSpec::leaf(
                "version",
                "Prints the version of etcdutl",
                EtcdutlAction::Version,
            ),
        ],
        ..CommandSpec::NONE
    },
    groups: &[],
    help_footer: "",
    shows_description: false,
    lists_global_flags: true,
    repeats_errors: true,
};

const BACKUP: CommandSpec<EtcdutlAction> = CommandSpec {
    usage: "backup <subcommand>",
    short: "Lists, verifies and exports a continuous backup",
    long: "\
Reads the backup that members write to their --kvorum-backup-url. The URL is
s3://bucket/prefix or a folder. S3 settings come from AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.",
    flags: BACKUP_FLAGS,
    children: &[
        CommandSpec {
            usage: "export <url> --output <filename>",
            short: "Writes the newest or an earlier state as a snapshot",
            example: "  etcdutl backup export s3://backups/prod --output latest.db
  etcdutl backup export s3://backups/prod --to-time '10m ago' --output before.db",
            flags: &[
                CHAIN,
                IDENTITY,
                FlagSpec::bytes("output", "", "snapshot file to write")
                    .short('o')
                    .placeholder(" path"),
                TO_REVISION,
                TO_TIME,
            ],
            is_extension: true,
            action: Some(EtcdutlAction::BackupExport),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "list <url>",
            short: "Shows the times and revisions that can be restored",
            is_extension: true,
            action: Some(EtcdutlAction::BackupList),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "verify <url>",
            short: "Rehearses an export in $TMPDIR, and fails on any unusable object",
            flags: &[CHAIN, IDENTITY, MAX_AGE, TO_REVISION, TO_TIME],
            is_extension: true,
            action: Some(EtcdutlAction::BackupVerify),
            ..CommandSpec::NONE
        },
    ],
    is_extension: true,
    action: Some(EtcdutlAction::Backup),
    ..CommandSpec::NONE
};

/// `--chain`, which selects a part of a continuous backup.
pub const CHAIN: FlagSpec =
    FlagSpec::text("chain", "", "use only the chain whose ID begins with this").extension();
/// `--other-cluster`, which lets a command compare a cluster with the saved state of another.
pub const OTHER_CLUSTER: FlagSpec =
    FlagSpec::switch("other-cluster", "allow saved keys from another cluster");
/// `--identity`, which decrypts a continuous backup.
pub const IDENTITY: FlagSpec = FlagSpec::new(
    "identity",
    FlagType::RepeatedBytes,
    "",
    "file of age private keys, or - for stdin",
)
.short('i')
.placeholder(" path");
/// Even an idle member uploads a base every 24 h, so a backup of twice that age has stopped.
const MAX_AGE: FlagSpec = FlagSpec::duration(
    "max-age",
    "48h0m0s",
    "fail if the newest state is older; an idle cluster adds one every 24h",
);
const TO_REVISION: FlagSpec = FlagSpec::int("to-revision", "0", "stop at this revision");
const TO_TIME: FlagSpec = FlagSpec::text(
    "to-time",
    "",
    "stop at this time: '2027-01-10 11:58' (local), '11:58:30Z' or '10m ago'",
);

const DEPLOY: CommandSpec<EtcdutlAction> = CommandSpec {
    usage: "deploy [NAME...]",
    short: "Installs a cluster's certificates and settings on its hosts",
    long: "\
Brings the hosts of the named members, or of all, in line with the directory
that `etcdutl init` wrote, and can be repeated. Each host needs the package of
this release, and SSH as root or as a user who needs no password for sudo.

It first checks the new settings on every host. Then it installs them, enables
and starts the service, and restarts changed members one at a time while the
others keep the quorum. It waits 5m for each, unless --timeout is given.",
    example: "  etcdutl deploy
  etcdutl deploy --set ETCD_QUOTA_BACKEND_BYTES=8589934592
  etcdutl deploy --replace m3
  etcdutl deploy --restore s3://backups/prod --to-time '10m ago'",
    flags: &[
        FlagSpec::switch("cancel", "give up a restore or replacement that waits"),
        CHAIN,
        FlagSpec::text("confirm", "", "like --yes, for the preview with this token")
            .placeholder(" token"),
        FlagSpec::bytes("dir", "kvorum-tls", "directory to read").placeholder(" path"),
        FlagSpec::bytes("identity", "", "file of age private keys").placeholder(" path"),
        FlagSpec::switch("recover", "continue from the named member alone"),
        FlagSpec::switch("replace", "let the named members rejoin without their data"),
        FlagSpec::switch("restart", "restart unchanged members too"),
        FlagSpec::bytes("restore", "", "restore this snapshot file or backup URL"),
        FlagSpec::switch("roll-back", "let an old copy of the directory undo changes"),
        FlagSpec::new(
            "set",
            FlagType::RepeatedBytes,
            "",
            "save a setting; an empty value removes it",
        )
        .placeholder(" NAME=VALUE"),
        FlagSpec::text("ssh", "ssh -l root", "command that reaches a host"),
        TO_REVISION,
        TO_TIME,
        FlagSpec::switch("yes", "carry out --restore or --recover as previewed"),
    ],
    is_extension: true,
    action: Some(EtcdutlAction::Deploy),
    ..CommandSpec::NONE
};

const INIT: CommandSpec<EtcdutlAction> = CommandSpec {
    usage: "init NAME=HOST...",
    short: "Writes certificates and settings for a cluster with TLS",
    long: "\
Writes CAs, certificates, each member's settings and a client's environment
file for a cluster with TLS, for `etcdutl deploy` to install. It contacts no
server and never overwrites a key.

A member is NAME=HOST[:CLIENT_PORT[:PEER_PORT[:METRICS_PORT]]][,OTHER_HOST...].
The ports default to 2379 and the next two. Other hosts go into its
certificates, such as a load balancer or the address that it connects from.

--add and --remove are for a cluster that runs. They update all files.",
    example: "  etcdutl init m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3
  etcdutl init m1=127.0.0.1 m2=127.0.0.2 m3=127.0.0.3   # on this machine
  etcdutl init --add m4=db4.example.com,10.0.0.4
  etcdutl init --add --replica standby=10.1.0.1
  etcdutl init --remove m2
  etcdutl init --client alice
  etcdutl init --client --gateway web   # for curl and other clients of /v3/
  etcdutl init --renew
  etcdutl init --renew m3=10.0.0.13   # for a new address",
    flags: &[
        FlagSpec::switch("add", "add a member to an existing cluster"),
        FlagSpec::text(
            "backup-url",
            "",
            "back up continuously to s3://... or a folder",
        )
        .placeholder(" url"),
        FlagSpec::switch("client", "issue a client certificate for the named user"),
        FlagSpec::int("days", "365", "lifetime of the certificates"),
        FlagSpec::bytes("dir", "kvorum-tls", "directory to write").placeholder(" path"),
        FlagSpec::switch(
            "gateway",
            "with --client, name no user, for the JSON gateway",
        ),
        FlagSpec::bytes("install-dir", "/etc/kvorum", "directory on each host")
            .placeholder(" path"),
        FlagSpec::switch("remove", "remove the named member"),
        FlagSpec::switch("renew", "renew the named members and clients, or all"),
        FlagSpec::switch("replace-lost", "let a member that has lost its disk rejoin"),
        FlagSpec::switch("replica", "with --add, add a read replica"),
    ],
    is_extension: true,
    action: Some(EtcdutlAction::Init),
    ..CommandSpec::NONE
};

const GLOBAL_FLAGS: &[FlagSpec] = &[
    FlagSpec::duration(
        "timeout",
        "10s",
        "time to wait to obtain a file lock on db file, 0 to block indefinitely",
    ),
    FlagSpec::text(
        "write-out",
        "simple",
        "set the output format (fields, json, protobuf, simple, table)",
    )
    .short('w'),
];

/// The global flags with their defaults, for commands that run in etcdctl.
pub(crate) fn default_global_flags() -> ParsedArgs {
    ParsedArgs::parse(GLOBAL_FLAGS.iter().collect(), &[]).expect("an empty command line is valid")
}

const SOURCE_DATA_DIR: FlagSpec = FlagSpec::bytes("data-dir", "", "Data directory to read");
const SOURCE_WAL_DIR: FlagSpec =
    FlagSpec::bytes("wal-dir", "", "WAL directory to read, if it is separate");

/// Without a subcommand, `backup` copies a data directory as etcd 3.4 and 3.5 did.
const BACKUP_FLAGS: &[FlagSpec] = &[
    FlagSpec::bytes("backup-dir", "", "Data directory to create")
        .hidden()
        .like_etcd(),
    FlagSpec::bytes(
        "backup-wal-dir",
        "",
        "WAL directory to create, if it is separate",
    )
    .hidden()
    .like_etcd(),
    SOURCE_DATA_DIR.hidden().like_etcd(),
    SOURCE_WAL_DIR.hidden().like_etcd(),
    FlagSpec::switch_on(
        "with-v3",
        "Include v3 data; waits until the server has stopped",
    )
    .hidden()
    .like_etcd(),
];

const MIGRATE_FLAGS: &[FlagSpec] = &[
    FlagSpec::bytes("data-dir", "", "Path to the etcd data dir"),
    FlagSpec::switch(
        "force",
        "Ignore migration failure and forcefully override storage version. Not recommended.",
    ),
    FlagSpec::text(
        "target-version",
        "",
        "Target etcd version to migrate contents of data dir. Minimal value 3.5. Format \"X.Y\" for example 3.6.",
    ),
    FlagSpec::text(
        "to-etcd",
        "",
        "Kvorum only: convert a Kvorum data dir to the format of this official etcd version (3.4 to 3.7).",
    ).extension(),
    FlagSpec::bytes(
        "wal-dir",
        "",
        "Kvorum only, with --to-etcd: path to the WAL directory, if it is outside the data dir",
    ).extension(),
];

/// The flags of `snapshot restore`.
pub const RESTORE_FLAGS: &[FlagSpec] = &[
    FlagSpec::uint(
        "bump-revision",
        "0",
        "How much to increase the latest revision after restore",
    ),
    FlagSpec::bytes("data-dir", "", "Path to the output data directory"),
    FlagSpec::text(
        "initial-advertise-peer-urls",
        "http://localhost:2380",
        "List of this member's peer URLs to advertise to the rest of the cluster",
    ),
    FlagSpec::text(
        "initial-cluster",
        "default=http://localhost:2380",
        "Initial cluster configuration for restore bootstrap",
    ),
    FlagSpec::text(
        "initial-cluster-token",
        "etcd-cluster",
        "Initial cluster token for the etcd cluster during restore bootstrap",
    ),
    FlagSpec::uint(
        "initial-memory-map-size",
        "10737418240",
        "Initial memory map size of the database in bytes. It uses the default value if not defined or defined to 0",
    ),
    FlagSpec::switch(
        "mark-compacted",
        "Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0, disallowed otherwise)",
    ),
    FlagSpec::text("name", "default", "Human-readable name for this member"),
    FlagSpec::switch(
        "skip-hash-check",
        "Ignore snapshot integrity hash value (required if copied from data directory)",
    ),
    FlagSpec::bytes(
        "wal-dir",
        "",
        "Path to the WAL directory (use --data-dir if none given)",
    ),
];
