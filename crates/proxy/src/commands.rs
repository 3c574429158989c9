//! The subcommands and their flags.

use kvorum_cli::{CommandSpec, FlagSpec, FlagType, ToolSpec};

/// Which proxy to start.
#[derive(Clone, Copy)]
pub enum ProxyMode {
    /// `etcd gateway start`.
    Gateway,
    /// `etcd grpc-proxy start`.
    Grpc,
}

/// The command table.
pub static TOOL: ToolSpec<ProxyMode> = ToolSpec {
    root: CommandSpec {
        name: "etcd",
        usage: "etcd",
        persistent: COMMON,
        children: &[
            CommandSpec {
                name: "gateway",
                usage: "gateway",
                short: "Forward TCP connections to a cluster",
                children: &[start_subcommand(ProxyMode::Gateway, GATEWAY)],
                ..CommandSpec::NONE
            },
            CommandSpec {
                name: "grpc-proxy",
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
        name: "start",
        usage: "start",
        short: "Start the proxy",
        flags,
        action: Some(mode),
        ..CommandSpec::NONE
    }
}

const COMMON: &[FlagSpec] = &[
    FlagSpec::text("listen-addr", "127.0.0.1:23790", "Address to listen on"),
    FlagSpec::new(
        "endpoints",
        FlagType::List,
        "127.0.0.1:2379",
        "Cluster endpoints",
    ),
];

const GATEWAY: &[FlagSpec] = &[FlagSpec::new(
    "retry-delay",
    FlagType::Duration,
    "1m0s",
    "Delay before retrying a failed endpoint",
)];

const GRPC: &[FlagSpec] = &[
    FlagSpec::text(
        "advertise-client-url",
        "",
        "Address in the member list; default: --listen-addr",
    ),
    FlagSpec::new(
        "max-send-bytes",
        FlagType::Uint,
        "1572864",
        "Maximum request size in bytes",
    ),
    FlagSpec::new(
        "max-recv-bytes",
        FlagType::Uint,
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
];
