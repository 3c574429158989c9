//! Command definitions for `check`, `completion`, `help`, `make-mirror`, `options` and `version`.

use kvorum_cli::{CommandSpec, FlagSpec};

use super::{EtcdctlAction, TOOL, UTILITY};
use crate::run::{check, mirror, utility};

pub(super) const CHECK: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "check <subcommand>",
    short: "commands for checking properties of the etcd cluster. Use `etcdctl check --help` to see subcommands",
    long: "commands for checking properties of the etcd cluster",
    group: UTILITY,
    children: &[
        CommandSpec {
            usage: "datascale [options]",
            short: "Check the memory usage of holding data for different workloads on a given server endpoint.",
            long: "If no endpoint is provided, localhost will be used. If multiple endpoints are provided, first endpoint will be used.",
            flags: &[
                AUTO_COMPACT,
                AUTO_DEFRAG,
                FlagSpec::text(
                    "load",
                    "s",
                    "The datascale check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)",
                ).choices(&["small", "medium", "large", "xLarge"]),
                FlagSpec::bytes(
                    "prefix",
                    "/etcdctl-check-datascale/",
                    "The prefix for writing the datascale check's keys.",
                ),
            ],
            action: Some(|line| Box::pin(check::check_datascale(line))),
            ..CommandSpec::NONE
        },
        CommandSpec {
            usage: "perf [options]",
            short: "Check the performance of the etcd cluster",
            flags: &[
                AUTO_COMPACT,
                AUTO_DEFRAG,
                FlagSpec::text(
                    "load",
                    "s",
                    "The performance check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge). Different workload models use different configurations in terms of number of clients and expected throughput.",
                ).choices(&["small", "medium", "large", "xLarge"]),
                FlagSpec::bytes(
                    "prefix",
                    "/etcdctl-check-perf/",
                    "The prefix for writing the performance check's keys.",
                ),
            ],
            action: Some(|line| Box::pin(check::check_perf(line))),
            ..CommandSpec::NONE
        },
    ],
    ..CommandSpec::NONE
};

const AUTO_COMPACT: FlagSpec = FlagSpec::switch(
    "auto-compact",
    "Compact storage with last revision after test is finished.",
);
const AUTO_DEFRAG: FlagSpec =
    FlagSpec::switch("auto-defrag", "Defragment storage after test is finished.");

pub(super) const COMPLETION: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "completion [bash|zsh|fish|powershell]",
    short: "Generate completion script",
    long: r#"To load completions:

Bash:

  $ source <(etcdctl completion bash)

  # To load completions for each session, execute once:
  # Linux:
  $ etcdctl completion bash > /etc/bash_completion.d/etcdctl
  # macOS:
  $ etcdctl completion bash > /usr/local/etc/bash_completion.d/etcdctl

Zsh:

  # If shell completion is not already enabled in your environment,
  # you will need to enable it.  You can execute the following once:

  $ echo "autoload -U compinit; compinit" >> ~/.zshrc

  # To load completions for each session, execute once:
  $ etcdctl completion zsh > "${fpath[1]}/_etcdctl"

  # You will need to start a new shell for this setup to take effect.

fish:

  $ etcdctl completion fish | source

  # To load completions for each session, execute once:
  $ etcdctl completion fish > ~/.config/fish/completions/etcdctl.fish

PowerShell:

  PS> etcdctl completion powershell | Out-String | Invoke-Expression

  # To load completions for every new session, run:
  PS> etcdctl completion powershell > etcdctl.ps1
  # and source this file from your PowerShell profile.
"#,
    group: UTILITY,
    flags: &[FlagSpec::switch("no-descriptions", "Complete without descriptions").hidden()],
    hides_flags: true,
    valid_args: &["bash", "zsh", "fish", "powershell"],
    action: Some(|line| Box::pin(utility::print_completion_script(&TOOL, line))),
    ..CommandSpec::NONE
};

pub(super) const HELP: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "help [command]",
    short: "Help about any command",
    long: r#"Help provides help for any command in the application.
Simply type etcdctl help [path to command] for full details."#,
    group: UTILITY,
    action: Some(|line| Box::pin(utility::print_help(&TOOL, line))),
    ..CommandSpec::NONE
};

pub(super) const MAKE_MIRROR: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "make-mirror [options] <destination>",
    short: "Makes a mirror at the destination etcd cluster",
    group: UTILITY,
    flags: &[
        FlagSpec::bytes(
            "dest-cacert",
            "",
            "Verify certificates of TLS enabled secure servers using this CA bundle",
        ),
        FlagSpec::bytes(
            "dest-cert",
            "",
            "Identify secure client using this TLS certificate file for the destination cluster",
        ),
        FlagSpec::switch_on(
            "dest-insecure-transport",
            "Disable transport security for client connections",
        ),
        FlagSpec::bytes(
            "dest-key",
            "",
            "Identify secure client using this TLS key file",
        ),
        FlagSpec::text(
            "dest-password",
            "",
            "Destination password for authentication (if this option is used, --user option shouldn't include password)",
        )
        .secret(),
        FlagSpec::bytes(
            "dest-prefix",
            "",
            "destination prefix to mirror a prefix to a different prefix in the destination cluster",
        ),
        FlagSpec::text(
            "dest-user",
            "",
            "Destination username[:password] for authentication (prompt if password is not supplied)",
        )
        .secret(),
        FlagSpec::uint(
            "max-txn-ops",
            "128",
            "Maximum number of operations permitted in a transaction during syncing updates.",
        ),
        FlagSpec::switch(
            "no-dest-prefix",
            "mirror key-values to the root of the destination cluster",
        ),
        FlagSpec::bytes("prefix", "", "Key-value prefix to mirror"),
        FlagSpec::int("rev", "0", "Specify the kv revision to start to mirror"),
    ],
    action: Some(|line| Box::pin(mirror::make_mirror(line))),
    ..CommandSpec::NONE
};

pub(super) const OPTIONS: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "options",
    short: "Show the global command-line flags",
    group: UTILITY,
    action: Some(|_| Box::pin(utility::print_options(&TOOL))),
    ..CommandSpec::NONE
};

pub(super) const VERSION: CommandSpec<EtcdctlAction> = CommandSpec {
    usage: "version",
    short: "Prints the version of etcdctl",
    group: UTILITY,
    action: Some(|_| Box::pin(utility::print_version())),
    ..CommandSpec::NONE
};
