//! The subcommands `etcd gateway` and `etcd grpc-proxy`, and their flags.

use kvorum_cli::{CommandSpec, FlagSpec, ToolSpec};

/// Which proxy to start.
#[derive(Clone, Copy)]
pub enum ProxyMode {
    /// `etcd gateway start`.
    Gateway,
    /// `etcd grpc-proxy start`.
    Grpc,
}

/// The command-line definition of `etcd gateway` and `etcd grpc-proxy`.
pub static TOOL: ToolSpec<ProxyMode> = ToolSpec {
    root: CommandSpec {
        usage: "etcd",
        persistent: COMMON,
        children: &[
            CommandSpec {
                usage: "gateway",
                short: "Forward TCP connections to a cluster",
                children: &[start_subcommand(ProxyMode::Gateway, GATEWAY)],
                ..CommandSpec::NONE
            },
            CommandSpec {
                usage: "grpc-proxy",
                short: "Forward gRPC calls to a cluster",
                children: &[start_subcommand(ProxyMode::Grpc, GRPC)],
                ..CommandSpec::NONE
            },
        ],
        ..CommandSpec::NONE
    },
    groups: &[],
    help_footer: "",
    shows_description: true,
    lists_global_flags: true,
    repeats_errors: false,
};

const fn start_subcommand(mode: ProxyMode, flags: &'static [FlagSpec]) -> CommandSpec<ProxyMode> {
    CommandSpec {
        flags,
        ..CommandSpec::leaf("start", "Start the proxy", mode)
    }
}

const COMMON: &[FlagSpec] = &[
    FlagSpec::text("listen-addr", "127.0.0.1:23790", "Address to listen on"),
    FlagSpec::list("endpoints", "127.0.0.1:2379", "Cluster endpoints"),
    FlagSpec::text(
        "discovery-srv",
        "",
        "Domain whose SRV records list the endpoints",
    ),
    FlagSpec::text("discovery-srv-name", "", "Suffix of the SRV service name"),
    FlagSpec::switch(
        "insecure-discovery",
        "Use discovered endpoints without verifying their certificates",
    ),
];

const GATEWAY: &[FlagSpec] = &[
    FlagSpec::duration(
        "retry-delay",
        "1m0s",
        "Delay before retrying a failed endpoint",
    ),
    FlagSpec::bytes(
        "trusted-ca-file",
        "",
        "CA bundle to verify discovered endpoints",
    ),
];

const GRPC: &[FlagSpec] = &[
    FlagSpec::text(
        "advertise-client-url",
        "",
        "Address in the member list; default: --listen-addr",
    ),
    FlagSpec::int("max-send-bytes", "1572864", "Maximum request size in bytes"),
    FlagSpec::int(
        "max-recv-bytes",
        "2147483647",
        "Maximum response size in bytes",
    ),
    FlagSpec::bytes(
        "cert",
        "",
        "Client certificate for the cluster; must not have a common name",
    ),
    FlagSpec::bytes("key", "", "Private key for --cert"),
    FlagSpec::bytes("cacert", "", "CA bundle to verify members"),
    FlagSpec::bytes("cert-file", "", "Server certificate for client connections"),
    FlagSpec::bytes("key-file", "", "Private key for --cert-file"),
    FlagSpec::bytes("trusted-ca-file", "", "CA bundle to verify clients"),
    FlagSpec::switch(
        "insecure-skip-tls-verify",
        "Do not verify the members' certificates",
    ),
    FlagSpec::bytes(
        "client-crl-file",
        "",
        "Revocation list for client certificates",
    ),
    FlagSpec::switch("auto-tls", "Serve TLS with a self-signed certificate"),
    FlagSpec::bytes(
        "data-dir",
        "default.proxy",
        "Directory for the self-signed certificate",
    ),
    FlagSpec::uint(
        "self-signed-cert-validity",
        "1",
        "Validity of the self-signed certificate in years",
    ),
    FlagSpec::list(
        "listen-cipher-suites",
        "",
        "TLS 1.2 cipher suites for client connections",
    ),
    FlagSpec::text(
        "tls-min-version",
        "TLS1.2",
        "Minimum TLS version for clients: TLS1.2 or TLS1.3",
    ),
    FlagSpec::text(
        "tls-max-version",
        "",
        "Maximum TLS version for clients: TLS1.2 or TLS1.3",
    ),
    FlagSpec::bytes("namespace", "", "Prefix to add to all keys"),
    FlagSpec::bytes(
        "resolver-prefix",
        "",
        "Key prefix under which proxies register for the member list",
    ),
    FlagSpec::int("resolver-ttl", "0", "TTL of the registration in seconds"),
    FlagSpec::text("metrics-addr", "", "Additional URL for metrics and health"),
    FlagSpec::duration(
        "endpoints-auto-sync-interval",
        "0s",
        "Interval for updating the endpoints from the member list (0 to disable)",
    ),
    FlagSpec::duration(
        "dial-keepalive-time",
        "0s",
        "Interval between pings to members, at least 10s (0 to disable)",
    ),
    FlagSpec::duration(
        "dial-keepalive-timeout",
        "20s",
        "Time to wait for a member to answer a ping",
    ),
    FlagSpec::switch(
        "permit-without-stream",
        "Ping members even without open calls",
    ),
    FlagSpec::duration(
        "grpc-keepalive-min-time",
        "5s",
        "Minimum interval between client pings",
    ),
    FlagSpec::duration(
        "grpc-keepalive-interval",
        "2h0m0s",
        "Interval between pings to idle clients (0 to disable)",
    ),
    FlagSpec::duration(
        "grpc-keepalive-timeout",
        "20s",
        "Time to wait for a client to answer a ping (0 to disable)",
    ),
    FlagSpec::uint(
        "max-concurrent-streams",
        "4294967295",
        "Maximum open calls per client connection",
    ),
    FlagSpec::switch(
        "experimental-serializable-ordering",
        "Never answer a read with an older revision than an earlier one",
    ),
    FlagSpec::bytes(
        "experimental-leasing-prefix",
        "",
        "No effect: a member checks the permission for every read",
    ),
    FlagSpec::switch(
        "experimental-enable-grpc-logging",
        "Log the method and size of every request and response",
    ),
    FlagSpec::switch("enable-pprof", "Serve CPU profiles under /debug/pprof/"),
    FlagSpec::switch("debug", "Log at debug level"),
];
