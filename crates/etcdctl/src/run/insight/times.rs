//! Finds the revision that was current at a time, from what all members can vouch for.

use std::time::Duration;

use chrono::{DateTime, FixedOffset, Utc};
use kvorum_cli::CommandError;
use kvorum_client::{Code, Error};
use kvorum_member::times::RevisionBounds;
use kvorum_proto::kvorumpb::{RevisionAtRequest, RevisionAtResponse};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::members::{Target, WholeCluster, is_unimplemented};
use crate::failure::from_client_error;
use crate::settings::GlobalSettings;

/// A member whose clock differs more from this machine's would take the time for another one.
const CLOCK_DIFFERENCE_MS_MAX: i64 = 2_000;

/// Once the revision is known, another member gets this long to give a more exact one.
const STRAGGLER_WAIT: Duration = Duration::from_millis(500);

const LATE: &str = "A member knows recent times only, and none from before its start, from while it\n\
    lagged, or from before its clock was set.";

/// What the members know together about one time.
pub(super) struct Dating {
    pub(super) bounds: RevisionBounds,
    /// Why they know no more, a line or two for each cause.
    pub(super) causes: Vec<String>,
}

/// Times are known to the second. The changes within the second of `time` count as later.
pub(crate) async fn revision_at(
    settings: &GlobalSettings,
    time: DateTime<FixedOffset>,
) -> Result<i64, CommandError> {
    let Dating { bounds, causes } = ask_all_members(settings, time).await?;
    bounds.revision().ok_or_else(|| {
        CommandError::error(format!(
            "no member knows which revision was current at that time\n{}\n\
             Name a backup in --from, or find the revision with `history`.",
            causes.join("\n")
        ))
    })
}

pub(super) async fn ask_all_members(
    settings: &GlobalSettings,
    time: DateTime<FixedOffset>,
) -> Result<Dating, CommandError> {
    let WholeCluster { id, targets } = WholeCluster::find(settings).await?;
    let ask = |target| ask_member(target, id, time.timestamp());
    let mut calls = JoinSet::from_iter(targets.into_iter().map(ask));
    let (mut bounds, mut causes) = (RevisionBounds::UNKNOWN, Vec::new());
    loop {
        let next = match bounds.revision() {
            Some(_) => (timeout(STRAGGLER_WAIT, calls.join_next()).await).unwrap_or_default(),
            None => calls.join_next().await,
        };
        let Some(Ok(answer)) = next else { break };
        bounds = bounds.narrow(*answer.as_ref().unwrap_or(&RevisionBounds::UNKNOWN));
        causes.push(answer.err().unwrap_or_else(|| LATE.to_owned()));
    }
    causes.sort();
    causes.dedup();
    Ok(Dating { bounds, causes })
}

async fn ask_member(
    target: Target,
    cluster: Option<u64>,
    time: i64,
) -> Result<RevisionBounds, String> {
    let name = target.endpoint.escape_debug().to_string();
    let explain = |error: Error| match error.status().map(|it| it.code) {
        _ if is_unimplemented(&error) => format!("{name} runs a server that vouches for no times."),
        Some(Code::PERMISSION_DENIED) => "Members tell only root.".to_owned(),
        _ => format!(
            "{name}: {}",
            from_client_error(error).text.trim_start_matches("Error: ")
        ),
    };
    let client = target.connect().await.map_err(explain)?;
    let (request, sent_ms) = (RevisionAtRequest { time }, Utc::now().timestamp_millis());
    let call = client.call_method("/kvorumpb.Insight/RevisionAt", &request);
    let answer: RevisionAtResponse = call.await.map_err(explain)?;
    if cluster.is_some_and(|id| id != answer.header.unwrap_or_default().cluster_id) {
        return Err(format!("{name} belongs to another cluster."));
    }
    // The member has read its clock at some point during the call.
    let ahead_ms = answer.now_ms.saturating_sub(Utc::now().timestamp_millis());
    let difference_ms = ahead_ms.max(sent_ms.saturating_sub(answer.now_ms));
    if difference_ms > CLOCK_DIFFERENCE_MS_MAX {
        return Err(format!(
            "The clock of {name} differs from this machine's by {} s.",
            difference_ms / 1000
        ));
    }
    Ok(RevisionBounds {
        min: answer.revision_min,
        max: answer.revision_max,
    })
}
