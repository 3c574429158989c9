//! Commands and flags of v2 mode.

use kvorum_cli::{Command, Flag, Kind, Tool};

pub(super) static TOOL: Tool<()> = Tool {
    root: Command {
        persistent: GLOBAL,
        ..command(
            "etcdctl",
            "etcdctl",
            "A client for the v2 API",
            &[],
            COMMANDS,
        )
    },
    groups: &[],
    hint: "",
    describes: true,
    lists_global: true,
    repeats_errors: false,
};

const fn command(
    name: &'static str,
    usage: &'static str,
    short: &'static str,
    flags: &'static [Flag],
    children: &'static [Command<()>],
) -> Command<()> {
    Command {
        name,
        usage,
        short,
        flags,
        children,
        action: if children.is_empty() { Some(()) } else { None },
        ..Command::NONE
    }
}

const GLOBAL: &[Flag] = &[
    Flag::switch("debug", "Print each request's URL"),
    Flag::switch("no-sync", "Use only the given endpoints"),
    Flag::text("output", "simple", "Output format: simple, extended or json").short('o'),
    Flag::text("endpoints", "", "Comma-separated client URLs"),
    Flag::text("endpoint", "", "Same as --endpoints"),
    Flag::text("peers", "", "Same as --endpoints").short('C'),
    Flag::text("ca-file", "", "CA bundle to verify servers"),
    Flag::text("cert-file", "", "Client certificate"),
    Flag::text("key-file", "", "Client private key"),
    Flag::text("username", "", "user[:password]")
        .short('u')
        .secret(),
    Flag::new("timeout", Kind::Duration, "2s", "Connection timeout"),
    Flag::new(
        "total-timeout",
        Kind::Duration,
        "5s",
        "Request timeout (not applied to watches)",
    ),
];

const TTL: Flag = Flag::int("ttl", "0", "Time to live in seconds");
const AFTER: Flag = Flag::int("after-index", "0", "Start after this index");
const FOREVER: Flag = Flag::switch("forever", "Repeat until interrupted").short('f');
const RECURSIVE: Flag = Flag::switch("recursive", "Include all descendants").short('r');
const SORT: Flag = Flag::switch("sort", "Sort by key");
const QUORUM: Flag = Flag::switch("quorum", "Read linearizably").short('q');
const ROLES: Flag = Flag::new("roles", Kind::List, "", "Role names");
const PATH: Flag = Flag::text("path", "", "Key, or prefix followed by *");
const READ: Flag = Flag::switch("read", "Read access");
const WRITE: Flag = Flag::switch("write", "Write access");
const BOTH: Flag = Flag::switch("readwrite", "Read and write access");
const RW: Flag = Flag::switch("rw", "Same as --readwrite");

const COMMANDS: &[Command<()>] = &[
    command(
        "auth",
        "auth",
        "Enable or disable authentication",
        &[],
        &[
            command("disable", "disable", "Disable authentication", &[], &[]),
            command("enable", "enable", "Enable authentication", &[], &[]),
        ],
    ),
    command(
        "cluster-health",
        "cluster-health",
        "Check the health of all members",
        &[FOREVER],
        &[],
    ),
    command(
        "exec-watch",
        "exec-watch <key> -- <command>",
        "Run a command on each change",
        &[AFTER, RECURSIVE],
        &[],
    ),
    command("get", "get <key>", "Print a value", &[SORT, QUORUM], &[]),
    command(
        "ls",
        "ls [key]",
        "List a directory",
        &[
            SORT,
            QUORUM,
            RECURSIVE,
            Flag::switch("p", "Append / to directories").short('p'),
        ],
        &[],
    ),
    command(
        "member",
        "member",
        "Manage members",
        &[],
        &[
            command("add", "add <name> <peerURL>", "Add a member", &[], &[]),
            command("list", "list", "List members", &[], &[]),
            command("remove", "remove <ID>", "Remove a member", &[], &[]),
            command(
                "update",
                "update <ID> <peerURLs>",
                "Change peer URLs",
                &[],
                &[],
            ),
        ],
    ),
    command(
        "mk",
        "mk <key> <value>",
        "Create a key",
        &[
            TTL,
            Flag::switch("in-order", "Append to the directory <key>"),
        ],
        &[],
    ),
    command("mkdir", "mkdir <key>", "Create a directory", &[TTL], &[]),
    command(
        "rm",
        "rm <key>",
        "Remove a key",
        &[
            RECURSIVE,
            Flag::switch("dir", "Also remove the key if it is an empty directory"),
            Flag::bytes("with-value", "", "Remove only if the key has this value"),
            Flag::int("with-index", "0", "Remove only if the key has this modified index"),
        ],
        &[],
    ),
    command(
        "rmdir",
        "rmdir <key>",
        "Remove an empty directory",
        &[],
        &[],
    ),
    command(
        "role",
        "role",
        "Manage roles",
        &[],
        &[
            command("add", "add <role>", "Add a role", &[], &[]),
            command("get", "get <role>", "Show a role", &[], &[]),
            command(
                "grant",
                "grant <role>",
                "Grant access",
                &[PATH, READ, WRITE, BOTH, RW],
                &[],
            ),
            command("list", "list", "List roles", &[], &[]),
            command("remove", "remove <role>", "Remove a role", &[], &[]),
            command(
                "revoke",
                "revoke <role>",
                "Revoke access",
                &[PATH, READ, WRITE, BOTH, RW],
                &[],
            ),
        ],
    ),
    command(
        "set",
        "set <key> <value>",
        "Set a key",
        &[
            TTL,
            Flag::bytes("swap-with-value", "", "Set only if the key has this value"),
            Flag::int("swap-with-index", "0", "Set only if the key has this modified index"),
        ],
        &[],
    ),
    command("setdir", "setdir <key>", "Set a directory", &[TTL], &[]),
    command(
        "update",
        "update <key> <value>",
        "Change an existing key",
        &[TTL],
        &[],
    ),
    command(
        "updatedir",
        "updatedir <key>",
        "Change an existing directory",
        &[TTL],
        &[],
    ),
    command(
        "user",
        "user",
        "Manage users",
        &[],
        &[
            command("add", "add <user>", "Add a user", &[], &[]),
            command("get", "get <user>", "Show a user", &[], &[]),
            command("grant", "grant <user>", "Grant roles", &[ROLES], &[]),
            command("list", "list", "List users", &[], &[]),
            command("passwd", "passwd <user>", "Change a password", &[], &[]),
            command("remove", "remove <user>", "Remove a user", &[], &[]),
            command("revoke", "revoke <user>", "Revoke roles", &[ROLES], &[]),
        ],
    ),
    command(
        "watch",
        "watch <key>",
        "Wait for a change",
        &[FOREVER, AFTER, RECURSIVE],
        &[],
    ),
];
