//! `etcdutl`: offline administration of snapshots and data directories.

use std::process::ExitCode;

fn main() -> ExitCode {
    match kvorum_etcdutl::parse_and_run(&kvorum_cli::input::process_arguments()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.print_to_stderr();
            ExitCode::from(failure.code)
        }
    }
}
