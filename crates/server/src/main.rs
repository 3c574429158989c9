//! The `etcd` binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let services = kvorum_lifecycle::GrpcServices {
        methods: kvorum_api::v3::METHODS,
        create: kvorum_api::v3::create_services,
    };
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let variables: Vec<_> = std::env::vars_os().collect();
    kvorum_lifecycle::run(services, &arguments, &variables)
}
