//! The `etcd` binary.

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    // If no thread can be started, `--version` still works, and a server fails with a better message.
    let _ = allocator::purge_in_background();
    let services = kvorum_lifecycle::GrpcServices {
        methods: kvorum_api::v3::METHODS,
        create: kvorum_api::v3::create_services,
    };
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let variables: Vec<_> = std::env::vars_os().collect();
    kvorum_lifecycle::run(services, &arguments, &variables)
}
