//! Commands and flags of v2 mode.

use kvorum_cli::{CommandSpec, FlagSpec};

pub(super) static ROOT: CommandSpec<()> = CommandSpec {
    flags: GLOBAL,
    ..group("etcdctl", "A client for the v2 API", COMMANDS)
};

const fn command(
    usage: &'static str,
    short: &'static str,
    flags: &'static [FlagSpec],
) -> CommandSpec<()> {
    CommandSpec {
        flags,
        ..CommandSpec::leaf(usage, short, ())
    }
}

const fn group(
    usage: &'static str,
    short: &'static str,
    children: &'static [CommandSpec<()>],
) -> CommandSpec<()> {
    CommandSpec {
        usage,
        short,
        children,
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
    FlagSpec::duration("timeout", "2s", "Time to wait for each endpoint"),
    FlagSpec::duration(
        "total-timeout",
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
const ROLES: FlagSpec = FlagSpec::list("roles", "", "Role names");
const PATH: FlagSpec = FlagSpec::text("path", "", "Key, or prefix followed by *");
const READ: FlagSpec = FlagSpec::switch("read", "Read access");
const WRITE: FlagSpec = FlagSpec::switch("write", "Write access");
const BOTH: FlagSpec = FlagSpec::switch("readwrite", "Read and write access");
const RW: FlagSpec = FlagSpec::switch("rw", "Same as --readwrite");

const COMMANDS: &[CommandSpec<()>] = &[
    group(
        "auth",
        "Enable or disable authentication",
        &[
            command("disable", "Disable authentication", &[]),
            command("enable", "Enable authentication", &[]),
        ],
    ),
    command(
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
    ),
    command(
        "cluster-health",
        "Check the health of all members",
        &[FOREVER],
    ),
    command(
        "exec-watch <key> -- <command>",
        "Run a command on each change",
        &[AFTER, RECURSIVE],
    ),
    command("get <key>", "Print a value", &[SORT, QUORUM]),
    command(
        "ls [key]",
        "List a directory",
        &[
            SORT,
            QUORUM,
            RECURSIVE,
            FlagSpec::switch("p", "Append / to directories").short('p'),
        ],
    ),
    group(
        "member",
        "Manage members",
        &[
            command("add <name> <peerURL>", "Add a member", &[]),
            command("list", "List members", &[]),
            command("remove <ID>", "Remove a member", &[]),
            command("update <ID> <peerURLs>", "Change peer URLs", &[]),
        ],
    ),
    command(
        "mk <key> <value>",
        "Create a key",
        &[
            TTL,
            FlagSpec::switch("in-order", "Append to the directory <key>"),
        ],
    ),
    command("mkdir <key>", "Create a directory", &[TTL]),
    command(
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
    ),
    command("rmdir <key>", "Remove an empty directory", &[]),
    group(
        "role",
        "Manage roles",
        &[
            command("add <role>", "Add a role", &[]),
            command("get <role>", "Show a role", &[]),
            command(
                "grant <role>",
                "Grant access",
                &[PATH, READ, WRITE, BOTH, RW],
            ),
            command("list", "List roles", &[]),
            command("remove <role>", "Remove a role", &[]),
            command(
                "revoke <role>",
                "Revoke access",
                &[PATH, READ, WRITE, BOTH, RW],
            ),
        ],
    ),
    command(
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
    ),
    command("setdir <key>", "Set a directory", &[TTL]),
    command("update <key> <value>", "Change an existing key", &[TTL]),
    command("updatedir <key>", "Change an existing directory", &[TTL]),
    group(
        "user",
        "Manage users",
        &[
            command("add <user>", "Add a user", &[]),
            command("get <user>", "Show a user", &[]),
            command("grant <user>", "Grant roles", &[ROLES]),
            command("list", "List users", &[]),
            command("passwd <user>", "Change a password", &[]),
            command("remove <user>", "Remove a user", &[]),
            command("revoke <user>", "Revoke roles", &[ROLES]),
        ],
    ),
    command(
        "watch <key>",
        "Wait for a change",
        &[FOREVER, AFTER, RECURSIVE],
    ),
];
