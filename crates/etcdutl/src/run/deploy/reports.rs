//! Reads the JSON of the server's check and recovery plan, which `docs/formats/check.md` describes.

use serde::Deserialize;
use serde::de::DeserializeOwned;

#[derive(Default, Deserialize)]
pub(super) struct CheckReport {
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<String>,
    pub(super) steps: Vec<StartStep>,
    pub(super) refusal: Option<String>,
    pub(super) restored_revision: Option<i64>,
    pub(super) restore_waits_for: Vec<String>,
    pub(super) settings_contradict_data: bool,
    pub(super) unknown_variables: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct Problem {
    pub(super) area: String,
    pub(super) description: String,
    pub(super) remedy: String,
}

#[derive(Deserialize)]
pub(super) struct StartStep {
    pub(super) name: String,
    pub(super) text: String,
}

#[derive(Deserialize)]
pub(super) struct RecoveryPlan {
    pub(super) token: Option<String>,
    pub(super) revision: Option<i64>,
    pub(super) backup_revision: Option<i64>,
    pub(super) text: String,
}

impl CheckReport {
    pub(super) fn find(output: &str) -> Result<Self, String> {
        find(output, "kvorum-check 1")
    }
}

impl RecoveryPlan {
    pub(super) fn find(output: &str) -> Result<Self, String> {
        find(output, "kvorum-recovery-plan 1")
    }
}

/// The server's log shares the `output`. Without a report, nothing has passed, whatever else the server has said.
fn find<T: DeserializeOwned>(output: &str, format: &str) -> Result<T, String> {
    let mut objects = output
        .lines()
        .filter_map(|it| serde_json::from_str::<serde_json::Value>(it).ok());
    let report = objects
        .rfind(|it| it["format"] == format)
        .and_then(|it| serde_json::from_value(it).ok());
    report.ok_or_else(|| {
        format!(
            "{}\nThe service's `etcd` has given no report. If it is from another release, install the package `kvorum` of this one.",
            output.trim_end()
        )
    })
}
