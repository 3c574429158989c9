//! `etcdutl`: offline administration of snapshots and data directories.

use std::process::ExitCode;

fn main() -> ExitCode {
    let outcome = kvorum_etcdutl::parse_and_run(&kvorum_cli::input::process_arguments());
    kvorum_cli::failure::report_outcome(outcome)
}
