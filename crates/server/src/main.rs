//! The `etcd` binary: everything that concerns the whole process. `kvorum_embed` runs the member.

mod allocator;
mod damage;
mod downgrade;
mod huge_pages;
mod limits;
mod member;
mod packaged;
mod preflight;
mod proxies;
mod recovery_plan;
mod run;
mod service;
mod signals;
mod systemd;

use std::process::ExitCode;

fn main() -> ExitCode {
    // If no thread can be started, `--version` still works, and a server fails with a better message.
    let _ = allocator::purge_in_background();
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let variables: Vec<_> = std::env::vars_os().collect();
    run::run(&arguments, variables)
}
