//! Random histories: Kvorum's responses must match official etcd 3.7.1 byte for byte.
//!
//! `KVORUM_E2E_SEED=7 ./run e2e --test api kvorum` runs one history again.

use kvorum_e2e::history::{
    ResponseMismatch, ServerToCompare, find_minimal_mismatch, generate_history,
};
use kvorum_e2e::peers::ServerUnderTest;

/// Default number of random request histories to compare.
const SEEDS: u64 = 6;
/// Number of requests per random history.
const LENGTH: usize = 600;

const ORACLE: ServerToCompare<'static> = ServerToCompare {
    subject: ServerUnderTest::Official371,
    flags: &[],
};
const KVORUM: ServerToCompare<'static> = ServerToCompare {
    subject: ServerUnderTest::Kvorum,
    flags: &[],
};

fn number_from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn seeds_to_run() -> std::ops::Range<u64> {
    match number_from_env("KVORUM_E2E_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number_from_env("KVORUM_E2E_SEEDS").unwrap_or(SEEDS),
    }
}

/// The outer `None` means that a server binary is unavailable.
fn find_difference(sides: [ServerToCompare<'_>; 2], seed: u64) -> Option<Option<ResponseMismatch>> {
    let compared = find_minimal_mismatch(sides, &generate_history(seed, LENGTH));
    compared.unwrap_or_else(|error| panic!("seed {seed}: {error:#}"))
}

fn assert_matches_oracle(second: ServerToCompare<'_>) {
    for seed in seeds_to_run() {
        match find_difference([ORACLE, second], seed) {
            None => return,
            Some(None) => eprintln!("seed {seed}: no difference"),
            Some(Some(found)) => panic!("seed {seed}:\n{found}"),
        }
    }
}

#[test]
fn two_etcd_servers_respond_identically_to_random_requests() {
    assert_matches_oracle(ORACLE);
}

#[test]
fn kvorum_and_etcd_respond_identically_to_random_requests() {
    assert_matches_oracle(KVORUM);
}

#[test]
fn differential_test_reports_mismatch_with_minimized_request_history() {
    let stricter = ServerToCompare {
        subject: ServerUnderTest::Official371,
        flags: &["--max-txn-ops=2"],
    };
    let Some(found) = find_difference([ORACLE, stricter], 0) else {
        return;
    };
    let found = found.expect("the lower --max-txn-ops causes a difference");
    assert!(found.second.contains("too many operations"), "{found}");
    assert!(
        found.steps.len() < 40,
        "the history was not shrunk:\n{found}"
    );
}
