//! Command definitions for users, roles and permissions.

use kvorum_cli::{CommandSpec, FlagSpec, FlagType};

use super::{AUTHENTICATION, EtcdctlAction, leaf_command};

pub(super) const AUTH: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "auth",
    usage: "auth <enable or disable>",
    short: "Enable or disable authentication. Use `etcdctl auth --help` to see subcommands",
    long: "Enable or disable authentication",
    group: AUTHENTICATION,
    children: &[
        leaf_command(
            "disable",
            "disable",
            "Disables authentication",
            EtcdctlAction::AuthDisable,
        ),
        leaf_command(
            "enable",
            "enable",
            "Enables authentication",
            EtcdctlAction::AuthEnable,
        ),
        leaf_command(
            "status",
            "status",
            "Returns authentication status",
            EtcdctlAction::AuthStatus,
        ),
    ],
    ..CommandSpec::NONE
};

pub(super) const ROLE: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "role",
    usage: "role <subcommand>",
    short: "Role related commands. Use `etcdctl role --help` to see subcommands",
    long: "Role related commands",
    group: AUTHENTICATION,
    children: &[
        leaf_command(
            "add",
            "add <role name>",
            "Adds a new role",
            EtcdctlAction::RoleAdd,
        ),
        leaf_command(
            "delete",
            "delete <role name>",
            "Deletes a role",
            EtcdctlAction::RoleDelete,
        ),
        leaf_command(
            "get",
            "get <role name>",
            "Gets detailed information of a role",
            EtcdctlAction::RoleGet,
        ),
        CommandSpec {
            flags: &[
                FlagSpec::switch(
                    "from-key",
                    "grant a permission of keys that are greater than or equal to the given key using byte compare",
                ),
                FlagSpec::switch("prefix", "grant a prefix permission"),
            ],
            ..leaf_command(
                "grant-permission",
                "grant-permission [options] <role name> <permission type> <key> [endkey]",
                "Grants a key to a role",
                EtcdctlAction::RoleGrantPermission,
            )
        },
        leaf_command("list", "list", "Lists all roles", EtcdctlAction::RoleList),
        CommandSpec {
            flags: &[
                FlagSpec::switch(
                    "from-key",
                    "revoke a permission of keys that are greater than or equal to the given key using byte compare",
                ),
                FlagSpec::switch("prefix", "revoke a prefix permission"),
            ],
            ..leaf_command(
                "revoke-permission",
                "revoke-permission <role name> <key> [endkey]",
                "Revokes a key from a role",
                EtcdctlAction::RoleRevokePermission,
            )
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const USER: CommandSpec<EtcdctlAction> = CommandSpec {
    name: "user",
    usage: "user <subcommand>",
    short: "User related commands. Use `etcdctl user --help` to see subcommands",
    long: "User related commands",
    group: AUTHENTICATION,
    children: &[
        CommandSpec {
            flags: &[
                FlagSpec::new(
                    "interactive",
                    FlagType::Bool,
                    "true",
                    "Read password from stdin instead of interactive terminal",
                ),
                FlagSpec::text(
                    "new-user-password",
                    "",
                    "Supply password from the command line flag",
                )
                .secret(),
                FlagSpec::switch(
                    "no-password",
                    "Create a user without password (CN based auth only)",
                ),
            ],
            ..leaf_command(
                "add",
                "add <user name or user:password> [options]",
                "Adds a new user",
                EtcdctlAction::UserAdd,
            )
        },
        leaf_command(
            "delete",
            "delete <user name>",
            "Deletes a user",
            EtcdctlAction::UserDelete,
        ),
        CommandSpec {
            flags: &[FlagSpec::switch(
                "detail",
                "Show permissions of roles granted to the user",
            )],
            ..leaf_command(
                "get",
                "get <user name> [options]",
                "Gets detailed information of a user",
                EtcdctlAction::UserGet,
            )
        },
        leaf_command(
            "grant-role",
            "grant-role <user name> <role name>",
            "Grants a role to a user",
            EtcdctlAction::UserGrantRole,
        ),
        leaf_command("list", "list", "Lists all users", EtcdctlAction::UserList),
        CommandSpec {
            flags: &[FlagSpec::new(
                "interactive",
                FlagType::Bool,
                "true",
                "If true, read password from stdin instead of interactive terminal",
            )],
            ..leaf_command(
                "passwd",
                "passwd <user name> [options]",
                "Changes password of user",
                EtcdctlAction::UserPasswd,
            )
        },
        leaf_command(
            "revoke-role",
            "revoke-role <user name> <role name>",
            "Revokes a role from a user",
            EtcdctlAction::UserRevokeRole,
        ),
    ],
    ..CommandSpec::NONE
};
