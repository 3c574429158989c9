//! The flags that are also looked up outside the table of commands.

use kvorum_cli::FlagSpec;

/// Global flags, which only the `options` command lists. Sorted by name, as `--debug` prints them.
pub(crate) const GLOBAL_FLAGS: &[FlagSpec] = &[
    FlagSpec::text(
        "auth-jwt-token",
        "",
        "JWT token used for authentication (if this option is used, --user and --password should not be set)",
    )
    .secret(),
    FlagSpec::bytes(
        "cacert",
        "",
        "verify certificates of TLS-enabled secure servers using this CA bundle",
    ),
    FlagSpec::bytes(
        "cert",
        "",
        "identify secure client using this TLS certificate file",
    ),
    FlagSpec::duration(
        "command-timeout",
        "5s",
        "timeout for short running command (excluding dial timeout)",
    ),
    FlagSpec::switch("debug", "enable client-side debug logging"),
    FlagSpec::duration(
        "dial-timeout",
        "2s",
        "dial timeout for client connections",
    ),
    FlagSpec::text(
        "discovery-srv",
        "",
        "domain name to query for SRV records describing cluster endpoints",
    )
    .short('d'),
    FlagSpec::text(
        "discovery-srv-name",
        "",
        "service name to query when using DNS discovery",
    ),
    FlagSpec::list("endpoints", "127.0.0.1:2379", "gRPC endpoints"),
    FlagSpec::switch("hex", "print byte strings as hex encoded strings"),
    FlagSpec::switch_on(
        "insecure-discovery",
        "accept insecure SRV records describing cluster endpoints",
    ),
    FlagSpec::switch(
        "insecure-skip-tls-verify",
        "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)",
    ),
    FlagSpec::switch_on(
        "insecure-transport",
        "disable transport security for client connections",
    ),
    FlagSpec::duration(
        "keepalive-time",
        "2s",
        "keepalive time for client connections",
    ),
    FlagSpec::duration(
        "keepalive-timeout",
        "6s",
        "keepalive timeout for client connections",
    ),
    FlagSpec::bytes("key", "", "identify secure client using this TLS key file"),
    FlagSpec::int(
        "max-recv-bytes",
        "0",
        "client-side response receive limit in bytes (if 0, it defaults to \"math.MaxInt32\")",
    ),
    FlagSpec::int(
        "max-request-bytes",
        "0",
        "client-side request send limit in bytes (if 0, it defaults to 2.0 MiB (2 * 1024 * 1024).)",
    ),
    FlagSpec::text(
        "password",
        "",
        "password for authentication (if this option is used, --user option shouldn't include password)",
    )
    .secret(),
    FlagSpec::text(
        "user",
        "",
        "username[:password] for authentication (prompt if password is not supplied)",
    )
    .secret(),
    FlagSpec::text(
        "write-out",
        "simple",
        "set the output format (fields, json, protobuf, simple, table)",
    )
    .short('w')
    .choices(&["fields", "json", "protobuf", "simple", "table"]),
];

/// The flags of `watch`, which also apply to each line of its interactive mode.
pub(crate) const WATCH_FLAGS: &[FlagSpec] = &[
    FlagSpec::switch("interactive", "Interactive mode").short('i'),
    FlagSpec::switch("prefix", "Watch on a prefix if prefix is set"),
    FlagSpec::switch(
        "prev-kv",
        "get the previous key-value pair before the event happens",
    ),
    FlagSpec::switch(
        "progress-notify",
        "get periodic watch progress notification from server",
    ),
    FlagSpec::int("rev", "0", "Revision to start watching"),
];

/// Our flags that choose the keys to read and their source. They have no environment variables: an `ETCDCTL_NAMESPACE`
/// that was set for another purpose must not change what `get` prints.
pub(crate) const READ_FLAGS: [&str; 7] = [
    "at",
    "chain",
    "for-create",
    "from",
    "identity",
    "kind",
    "namespace",
];
