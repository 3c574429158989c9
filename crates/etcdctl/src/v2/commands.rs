//! Commands and flags of v2 mode.

use kvorum_cli::{CommandSpec, FlagSpec, FlagType};

pub(super) static ROOT: CommandSpec<()> = define_command(
    "etcdctl",
    "etcdctl",
    "A client for the v2 API",
    GLOBAL,
    COMMANDS,
);

const fn define_command(
    name: &'static str,
    usage: &'static str,
    short: &'static str,
    flags: &'static [FlagSpec],
    children: &'static [CommandSpec<()>],
) -> CommandSpec<()> {
    CommandSpec {
        name,
        usage,
        short,
        flags,
        children,
        action: if children.is_empty() { Some(()) } else { None },
        ..CommandSpec::NONE
    }
}

const GLOBAL: &[FlagSpec] = &[
    FlagSpec::switch("debug", "Print each request as a curl command"),
    FlagSpec::switch("no-sync", "Use only the given endpoints"),
    FlagSpec::text(
        "output",
        "simple",
        "Output format: simple, extended or json",
    )
    .short('o'),
    FlagSpec::text(
        "discovery-srv",
        "",
        "Domain whose SRV records list the endpoints",
    )
    .short('D'),
    FlagSpec::switch(
        "insecure-discovery",
        "Accept plaintext endpoints from SRV records",
    ),
    FlagSpec::text("endpoints", "", "Comma-separated client URLs"),
    FlagSpec::text("endpoint", "", "Same as --endpoints"),
    FlagSpec::text("peers", "", "Same as --endpoints").short('C'),
    FlagSpec::bytes("ca-file", "", "CA bundle to verify servers"),
    FlagSpec::bytes("cert-file", "", "Client certificate"),
    FlagSpec::bytes("key-file", "", "Client private key"),
    FlagSpec::text("username", "", "user[:password]")
        .short('u')
        .secret(),
    FlagSpec::new(
        "timeout",
        FlagType::Duration,
        "2s",
        "Time to wait for each endpoint",
    ),
    FlagSpec::new(
        "total-timeout",
        FlagType::Duration,
        "5s",
        "Request timeout (not applied to watches)",
    ),
    FlagSpec::switch("version", "Print the version").short('v'),
];

const TTL: FlagSpec = FlagSpec::int("ttl", "0", "Time to live in seconds");
const AFTER: FlagSpec = FlagSpec::int("after-index", "0", "Start after this index");
const FOREVER: FlagSpec = FlagSpec::switch("forever", "Repeat until interrupted").short('f');
const RECURSIVE: FlagSpec = FlagSpec::switch("recursive", "Include all descendants").short('r');
const SORT: FlagSpec = FlagSpec::switch("sort", "Sort by key");
const QUORUM: FlagSpec = FlagSpec::switch("quorum", "Read linearizably").short('q');
const ROLES: FlagSpec = FlagSpec::new("roles", FlagType::List, "", "Role names");
const PATH: FlagSpec = FlagSpec::text("path", "", "Key, or prefix followed by *");
const READ: FlagSpec = FlagSpec::switch("read", "Read access");
const WRITE: FlagSpec = FlagSpec::switch("write", "Write access");
const BOTH: FlagSpec = FlagSpec::switch("readwrite", "Read and write access");
const RW: FlagSpec = FlagSpec::switch("rw", "Same as --readwrite");

const COMMANDS: &[CommandSpec<()>] = &[
    define_command(
        "auth",
        "auth",
        "Enable or disable authentication",
        &[],
        &[
            define_command("disable", "disable", "Disable authentication", &[], &[]),
            define_command("enable", "enable", "Enable authentication", &[], &[]),
        ],
    ),
    define_command(
        "backup",
        "backup",
        "Back up a data directory of etcd 3.4 or 3.5",
        &[
            FlagSpec::bytes("data-dir", "", "Data directory to read"),
            FlagSpec::bytes("wal-dir", "", "WAL directory to read, if it is separate"),
            FlagSpec::bytes("backup-dir", "", "Data directory to create"),
            FlagSpec::bytes(
                "backup-wal-dir",
                "",
                "WAL directory to create, if it is separate",
            ),
            FlagSpec::switch(
                "with-v3",
                "Include v3 data; waits until the server has stopped",
            ),
        ],
        &[],
    ),
    define_command(
        "cluster-health",
        "cluster-health",
        "Check the health of all members",
        &[FOREVER],
        &[],
    ),
    define_command(
        "exec-watch",
        "exec-watch <key> -- <command>",
        "Run a command on each change",
        &[AFTER, RECURSIVE],
        &[],
    ),
    define_command("get", "get <key>", "Print a value", &[SORT, QUORUM], &[]),
    define_command(
        "ls",
        "ls [key]",
        "List a directory",
        &[
            SORT,
            QUORUM,
            RECURSIVE,
            FlagSpec::switch("p", "Append / to directories").short('p'),
        ],
        &[],
    ),
    define_command(
        "member",
        "member",
        "Manage members",
        &[],
        &[
            define_command("add", "add <name> <peerURL>", "Add a member", &[], &[]),
            define_command("list", "list", "List members", &[], &[]),
            define_command("remove", "remove <ID>", "Remove a member", &[], &[]),
            define_command(
                "update",
                "update <ID> <peerURLs>",
                "Change peer URLs",
                &[],
                &[],
            ),
        ],
    ),
    define_command(
        "mk",
        "mk <key> <value>",
        "Create a key",
        &[
            TTL,
            FlagSpec::switch("in-order", "Append to the directory <key>"),
        ],
        &[],
    ),
    define_command("mkdir", "mkdir <key>", "Create a directory", &[TTL], &[]),
    define_command(
        "rm",
        "rm <key>",
        "Remove a key",
        &[
            RECURSIVE,
            FlagSpec::switch("dir", "Also remove the key if it is an empty directory"),
            FlagSpec::bytes("with-value", "", "Remove only if the key has this value"),
            FlagSpec::int(
                "with-index",
                "0",
                "Remove only if the key has this modified index",
            ),
        ],
        &[],
    ),
    define_command(
        "rmdir",
        "rmdir <key>",
        "Remove an empty directory",
        &[],
        &[],
    ),
    define_command(
        "role",
        "role",
        "Manage roles",
        &[],
        &[
            define_command("add", "add <role>", "Add a role", &[], &[]),
            define_command("get", "get <role>", "Show a role", &[], &[]),
            define_command(
                "grant",
                "grant <role>",
                "Grant access",
                &[PATH, READ, WRITE, BOTH, RW],
                &[],
            ),
            define_command("list", "list", "List roles", &[], &[]),
            define_command("remove", "remove <role>", "Remove a role", &[], &[]),
            define_command(
                "revoke",
                "revoke <role>",
                "Revoke access",
                &[PATH, READ, WRITE, BOTH, RW],
                &[],
            ),
        ],
    ),
    define_command(
        "set",
        "set <key> <value>",
        "Set a key",
        &[
            TTL,
            FlagSpec::bytes("swap-with-value", "", "Set only if the key has this value"),
            FlagSpec::int(
                "swap-with-index",
                "0",
                "Set only if the key has this modified index",
            ),
        ],
        &[],
    ),
    define_command("setdir", "setdir <key>", "Set a directory", &[TTL], &[]),
    define_command(
        "update",
        "update <key> <value>",
        "Change an existing key",
        &[TTL],
        &[],
    ),
    define_command(
        "updatedir",
        "updatedir <key>",
        "Change an existing directory",
        &[TTL],
        &[],
    ),
    define_command(
        "user",
        "user",
        "Manage users",
        &[],
        &[
            define_command("add", "add <user>", "Add a user", &[], &[]),
            define_command("get", "get <user>", "Show a user", &[], &[]),
            define_command("grant", "grant <user>", "Grant roles", &[ROLES], &[]),
            define_command("list", "list", "List users", &[], &[]),
            define_command("passwd", "passwd <user>", "Change a password", &[], &[]),
            define_command("remove", "remove <user>", "Remove a user", &[], &[]),
            define_command("revoke", "revoke <user>", "Revoke roles", &[ROLES], &[]),
        ],
    ),
    define_command(
        "watch",
        "watch <key>",
        "Wait for a change",
        &[FOREVER, AFTER, RECURSIVE],
        &[],
    ),
];
