//! The subcommands and their flags.

use kvorum_cli::{Command, Flag, Kind, Tool};

/// Which proxy to start.
#[derive(Clone, Copy)]
pub enum Mode {
    /// `etcd gateway start`.
    Gateway,
    /// `etcd grpc-proxy start`.
    Grpc,
}

/// The command table.
pub static TOOL: Tool<Mode> = Tool {
    root: Command {
        name: "etcd",
        usage: "etcd",
        persistent: COMMON,
        children: &[
            Command {
                name: "gateway",
                usage: "gateway",
                short: "Forward TCP connections to a cluster",
                children: &[start(Mode::Gateway, GATEWAY)],
                ..Command::NONE
            },
            Command {
                name: "grpc-proxy",
                usage: "grpc-proxy",
                short: "Forward gRPC calls to a cluster",
                children: &[start(Mode::Grpc, GRPC)],
                ..Command::NONE
            },
        ],
        ..Command::NONE
    },
    groups: &[],
    hint: "",
    describes: true,
    lists_global: true,
    repeats_errors: false,
};

const fn start(mode: Mode, flags: &'static [Flag]) -> Command<Mode> {
    Command {
        name: "start",
        usage: "start",
        short: "Start the proxy",
        flags,
        action: Some(mode),
        ..Command::NONE
    }
}

const COMMON: &[Flag] = &[
    Flag::text("listen-addr", "127.0.0.1:23790", "Address to listen on"),
    Flag::new(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "Cluster endpoints",
    ),
];

const GATEWAY: &[Flag] = &[Flag::new(
    "retry-delay",
    Kind::Duration,
    "1m0s",
    "Delay before retrying a failed endpoint",
)];

const GRPC: &[Flag] = &[
    Flag::text(
        "advertise-client-url",
        "",
        "Address in the member list; default: --listen-addr",
    ),
    Flag::new("max-send-bytes", Kind::Uint, "1572864", "Maximum request size in bytes"),
    Flag::new(
        "max-recv-bytes",
        Kind::Uint,
        "2147483647",
        "Maximum response size in bytes",
    ),
    Flag::bytes(
        "cert",
        "",
        "Client certificate for the cluster; must not have a common name",
    ),
    Flag::bytes("key", "", "Private key for --cert"),
    Flag::bytes("cacert", "", "CA bundle to verify members"),
    Flag::bytes("cert-file", "", "Server certificate for client connections"),
    Flag::bytes("key-file", "", "Private key for --cert-file"),
    Flag::bytes("trusted-ca-file", "", "CA bundle to verify clients"),
];
