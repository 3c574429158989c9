//! Command definitions for users, roles and permissions.

use kvorum_cli::{CommandSpec, FlagSpec};

use super::{AUTHENTICATION, EtcdctlAction};
use crate::run::authentication;

pub(super) const AUTH: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "auth <enable or disable>",
    short: "Enable or disable authentication. Use `etcdctl auth --help` to see subcommands",
    long: "Enable or disable authentication",
    group: AUTHENTICATION,
    children: &[
        CommandSpec::leaf("disable", "Disables authentication", |line| {
            Box::pin(authentication::auth_disable(line))
        }),
        CommandSpec::leaf("enable", "Enables authentication", |line| {
            Box::pin(authentication::auth_enable(line))
        }),
        CommandSpec::leaf("status", "Returns authentication status", |line| {
            Box::pin(authentication::auth_status(line))
        }),
    ],
    ..CommandSpec::NONE
};

pub(super) const ROLE: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "role <subcommand>",
    short: "Role related commands. Use `etcdctl role --help` to see subcommands",
    long: "Role related commands",
    group: AUTHENTICATION,
    children: &[
        CommandSpec::leaf("add <role name>", "Adds a new role", |line| {
            Box::pin(authentication::role_add(line))
        }),
        CommandSpec::leaf("delete <role name>", "Deletes a role", |line| {
            Box::pin(authentication::role_delete(line))
        }),
        CommandSpec::leaf(
            "get <role name>",
            "Gets detailed information of a role",
            |line| Box::pin(authentication::role_get(line)),
        ),
        CommandSpec {
            usage: "grant-permission [options] <role name> <permission type> <key> [endkey]",
            short: "Grants a key to a role",
            flags: &[
                FlagSpec::switch(
                    "from-key",
                    "grant a permission of keys that are greater than or equal to the given key using byte compare",
                ),
                FlagSpec::switch("prefix", "grant a prefix permission"),
            ],
            action: Some(|line| Box::pin(authentication::role_grant_permission(line))),
            ..CommandSpec::NONE
        },
        CommandSpec::leaf("list", "Lists all roles", |line| {
            Box::pin(authentication::role_list(line))
        }),
        CommandSpec {
            usage: "revoke-permission <role name> <key> [endkey]",
            short: "Revokes a key from a role",
            flags: &[
                FlagSpec::switch(
                    "from-key",
                    "revoke a permission of keys that are greater than or equal to the given key using byte compare",
                ),
                FlagSpec::switch("prefix", "revoke a prefix permission"),
            ],
            action: Some(|line| Box::pin(authentication::role_revoke_permission(line))),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

pub(super) const USER: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "user <subcommand>",
    short: "User related commands. Use `etcdctl user --help` to see subcommands",
    long: "User related commands",
    group: AUTHENTICATION,
    children: &[
        CommandSpec {
            usage: "add <user name or user:password> [options]",
            short: "Adds a new user",
            flags: &[
                FlagSpec::switch_on(
                    "interactive",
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
            action: Some(|line| Box::pin(authentication::user_add(line))),
            ..CommandSpec::NONE
        },
        CommandSpec::leaf("delete <user name>", "Deletes a user", |line| {
            Box::pin(authentication::user_delete(line))
        }),
        CommandSpec {
            usage: "get <user name> [options]",
            short: "Gets detailed information of a user",
            flags: &[FlagSpec::switch(
                "detail",
                "Show permissions of roles granted to the user",
            )],
            action: Some(|line| Box::pin(authentication::user_get(line))),
            ..CommandSpec::NONE
        },
        CommandSpec::leaf(
            "grant-role <user name> <role name>",
            "Grants a role to a user",
            |line| Box::pin(authentication::user_grant_role(line)),
        ),
        CommandSpec::leaf("list", "Lists all users", |line| {
            Box::pin(authentication::user_list(line))
        }),
        CommandSpec {
            usage: "passwd <user name> [options]",
            short: "Changes password of user",
            flags: &[FlagSpec::switch_on(
                "interactive",
                "If true, read password from stdin instead of interactive terminal",
            )],
            action: Some(|line| Box::pin(authentication::user_passwd(line))),
            ..CommandSpec::NONE
        },
        CommandSpec::leaf(
            "revoke-role <user name> <role name>",
            "Revokes a role from a user",
            |line| Box::pin(authentication::user_revoke_role(line)),
        ),
    ],
    ..CommandSpec::NONE
};
