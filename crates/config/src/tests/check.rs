//! Tests of reading the settings for `--kvorum-check`.

use std::ffi::OsString;

use crate::{CheckedConfig, EarlyExit, check_if_requested};

fn check(line: &str, variables: &[(&str, &str)]) -> Option<Result<CheckedConfig, EarlyExit>> {
    let arguments: Vec<_> = line.split_whitespace().collect();
    let pair = |&(name, value): &(&str, &str)| (OsString::from(name), OsString::from(value));
    check_if_requested(&arguments, &variables.iter().map(pair).collect::<Vec<_>>())
}

#[test]
fn request_for_a_check_never_turns_into_a_start() {
    for line in [
        "--kvorum-check",
        "-kvorum-check=1",
        "--kvorum-check=yes",
        "--name --kvorum-check",
        "--unknown --kvorum-check",
        "word --kvorum-check",
        "-- --kvorum-check",
        "--config-file missing --kvorum-check",
    ] {
        assert!(matches!(check(line, &[]), Some(Ok(_))), "{line}");
    }
    assert!(check("--config-file missing", &[("ETCD_KVORUM_CHECK", "true")]).is_some());
    assert!(matches!(check("--kvorum-check --help", &[]), Some(Err(_))));
    for line in ["", "--kvorum-check=false", "--name=--kvorum-check"] {
        assert!(
            check(line, &[("ETCD_KVORUM_CHECK", "0")]).is_none(),
            "{line}"
        );
    }
}

#[test]
fn one_mistake_is_one_problem() {
    for line in [
        "--unknown value",
        "--listen-client-urls=http://127.0.0.1:1 --advertise-client-urls=127.0.0.1",
        "--election-timeout=0",
        "--tls-min-version=1.3",
        "--config-file=/no/such/file",
    ] {
        let checked = check(&format!("--kvorum-check {line}"), &[]);
        let problems = checked.expect("a check").expect("no help").problems;
        assert_eq!(problems.len(), 1, "{line}: {problems:?}");
    }
}
