//! Finds the revision that was current at a time, from what all members can vouch for.

use std::time::Duration;

use chrono::{DateTime, FixedOffset, Utc};
use kvorum_cli::{CommandError, print_stderr};
use kvorum_client::{Client, Code, Error};
use kvorum_member::times::{Contradiction, RevisionBounds, Testimony};
use kvorum_proto::kvorumpb::{RevisionAtRequest, RevisionAtResponse};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::members::{Target, WholeCluster, is_unimplemented};
use crate::failure::from_client_error;
use crate::settings::GlobalSettings;

/// A member whose clock differs more from this machine's would take the time for another one.
const CLOCK_DIFFERENCE_MS_MAX: i64 = 2_000;

/// Once two members agree on the revision, another gets this long to give a more exact one, or to contradict them.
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
        let RevisionBounds { min, max } = bounds;
        let nearest = match max == RevisionBounds::UNKNOWN.max {
            true => String::new(),
            false => format!(", and revision {max} lacks no earlier one"),
        };
        CommandError::error(format!(
            "no member knows which revision was current at that time\n{}\n\
             Revision {min} has no later write{nearest}.\n\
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
    let is_only_one = targets.len() == 1;
    let ask = |target| ask_member(target, id, time.timestamp());
    let mut calls = JoinSet::from_iter(targets.into_iter().map(ask));
    let (mut bounds, mut testimonies, mut causes) =
        (RevisionBounds::UNKNOWN, Vec::new(), Vec::new());
    loop {
        // The first member to answer may be the one whose clock was wrong.
        let next = match bounds.revision().filter(|_| testimonies.len() > 1) {
            Some(_) => (timeout(STRAGGLER_WAIT, calls.join_next()).await).unwrap_or_default(),
            None => calls.join_next().await,
        };
        let Some(Ok(answer)) = next else { break };
        testimonies.extend(answer.as_ref().ok());
        bounds = Testimony::combine(&testimonies).map_err(refuse_contradiction)?;
        causes.push(answer.err().unwrap_or_else(|| LATE.to_owned()));
    }
    causes.sort();
    causes.dedup();
    if is_only_one && causes == [LATE] {
        causes.push(
            "Only one member was asked. Behind a proxy, name the others in --endpoints.".to_owned(),
        );
    }
    Ok(Dating { bounds, causes })
}

fn refuse_contradiction(Contradiction { earlier, later }: Contradiction) -> CommandError {
    CommandError::error(format!(
        "the members contradict each other about that time, so a clock was wrong then\n\
         Revision {earlier} has no later write, and revision {later} lacks no earlier one.\n\
         Name one of these, or find the revision with `history`."
    ))
}

async fn ask_member(target: Target, cluster: Option<u64>, time: i64) -> Result<Testimony, String> {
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
    let (answer, clock_error) = call_and_compare_clocks(&client, time)
        .await
        .map_err(explain)?;
    if cluster.is_some_and(|id| id != answer.header.unwrap_or_default().cluster_id) {
        return Err(format!("{name} belongs to another cluster."));
    }
    if let Some(seconds) = clock_error {
        return Err(format!(
            "The clock of {name} differs from this machine's by {seconds} s."
        ));
    }
    let later = call_and_compare_clocks(&client, time + Testimony::LATER_SECONDS).await;
    Ok(Testimony {
        bounds: RevisionBounds {
            min: answer.revision_min,
            max: answer.revision_max,
        },
        later_max: later.map_err(explain)?.0.revision_max,
    })
}

/// Warns if the clock behind the times in this member's history differs from this machine's.
pub(super) async fn warn_of_other_clock(client: &Client) {
    let answer = call_and_compare_clocks(client, 0).await;
    // This machine may be the one that is wrong, and `history` is then the only way to find a revision.
    if let Ok((_, Some(seconds))) = answer {
        print_stderr(&format!(
            "Warning: some times are by a clock that differs from this machine's by {seconds} s."
        ));
    }
}

/// Also returns the difference between the clocks in seconds, if it is too large.
async fn call_and_compare_clocks(
    client: &Client,
    time: i64,
) -> Result<(RevisionAtResponse, Option<i64>), Error> {
    let (request, sent_ms) = (RevisionAtRequest { time }, Utc::now().timestamp_millis());
    let call = client.call_method("/kvorumpb.Insight/RevisionAt", &request);
    let answer: RevisionAtResponse = call.await?;
    // The member has read its clock at some point during the call.
    let ahead_ms = answer.now_ms.saturating_sub(Utc::now().timestamp_millis());
    let difference_ms = ahead_ms.max(sent_ms.saturating_sub(answer.now_ms));
    let is_too_large = difference_ms > CLOCK_DIFFERENCE_MS_MAX;
    Ok((answer, is_too_large.then_some(difference_ms / 1000)))
}
