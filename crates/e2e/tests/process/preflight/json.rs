//! Tests the JSON of the check and the recovery plan. Programs decide by these names, so none may change.

use std::path::Path;
use std::process::Command;

use kvorum_e2e::peers::ServerUnderTest;
use serde_json::{Value, json};

use crate::preflight::report::Scratch;

/// Returns the exit code, and standard output, which must be one JSON value.
fn run(folder: &Path, flags: &str) -> (Option<i32>, Value) {
    let mut command = Command::new(
        ServerUnderTest::Kvorum
            .etcd_binary()
            .expect("Kvorum is built"),
    );
    command
        .env_clear()
        .env("ETCD_NO_SUCH_SETTING", "1")
        .current_dir(folder);
    let output = command
        .args(flags.split_whitespace())
        .output()
        .expect("it starts");
    (
        output.status.code(),
        serde_json::from_slice(&output.stdout).expect("JSON"),
    )
}

#[test]
fn check_names_its_steps_and_refusals() {
    let scratch = Scratch::new();
    let (code, report) = run(&scratch.0, "--name a --data-dir data --kvorum-check=json");
    let expected = json!({
        "format": "kvorum-check 1",
        "problems": [],
        "warnings": ["unrecognized environment variable: ETCD_NO_SUCH_SETTING=1"],
        "steps": [{"name": "found", "text": "founds an empty cluster of 1"}],
        "refusal": null,
        "restored_revision": null,
        "restore_waits_for": [],
        "settings_contradict_data": false,
        "unknown_variables": ["ETCD_NO_SUCH_SETTING"],
    });
    assert_eq!((code, report), (Some(0), expected));

    let (code, report) = run(
        &scratch.0,
        "--data-dir data --kvorum-check=json --kvorum-recover r00000000",
    );
    assert_eq!(
        (code, &report["refusal"]),
        (Some(1), &json!("nothing_to_recover"))
    );
    assert_eq!(report["problems"][0]["area"], "data");
}

#[test]
fn recovery_plan_names_its_refusal() {
    let scratch = Scratch::new();
    let (code, plan) = run(&scratch.0, "--data-dir data --kvorum-recover=plan-json");
    assert_eq!(
        (code, &plan["refusal"], &plan["token"]),
        (Some(1), &json!("nothing_to_recover"), &Value::Null)
    );
    assert_eq!(plan["format"], "kvorum-recovery-plan 1");
}
