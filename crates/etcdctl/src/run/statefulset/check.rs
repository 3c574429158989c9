//! The hook before an update: refuses one that would cost the quorum, turn TLS on or off, replace the CAs, or leave the
//! data behind under another name.
//!
//! The controller restarts the pods from the highest ordinal down, and waits until each is ready. It does not look at
//! the pods below, so it deletes a healthy pod even while one of those is down.

use std::time::Instant;

use kvorum_cli::{CommandError, ParsedArgs};

use super::pods::{Pods, expanded_flag};
use super::progress::Progress;
use super::record::EarlierCluster;

pub(super) async fn refuse_new_name(pods: &Pods, line: &ParsedArgs) -> Result<(), CommandError> {
    match EarlierCluster::from_flags(line) {
        // Two clusters that are rendered with one release name share a record. The name of one that runs is not new.
        Some(earlier) if earlier.name != pods.release && !pods.any_server_answers().await => {
            Err(CommandError::error(earlier.describe_refusal(pods)))
        }
        _ => Ok(()),
    }
}

/// `helm template` makes new CAs each time. The Secrets are immutable, but a forced sync would delete them first.
pub(super) fn refuse_new_cas(line: &ParsedArgs) -> Result<(), CommandError> {
    let new_cas = line.string_flag("new-cas");
    let current = ["current-client-ca", "current-peer-ca"].map(|flag| expanded_flag(line, flag));
    match current
        .iter()
        .flatten()
        .all(|ca| new_cas.contains(ca.trim()))
    {
        true => Ok(()),
        false => Err(CommandError::error(
            "this update would replace the cluster's CAs with new ones: set tls.generate=false, which keeps the Secrets",
        )),
    }
}

pub(super) async fn wait_until_restarts_are_safe(
    pods: &Pods,
    replicas: usize,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    // The chart passes the clients' URL after the update.
    if line.is_flag_set("endpoints") {
        let checked = pods
            .check_scheme(&line.list_flag("endpoints").concat())
            .await;
        checked.map_err(CommandError::error)?;
    }
    let new_key = line.string_flag("new-key");
    if !new_key.is_empty() && new_key == line.string_flag("current-key") {
        return Ok(());
    }
    let (start, mut progress) = (Instant::now(), Progress::default());
    while let Err(reason) = check_restarts(pods, replicas).await {
        if start.elapsed() >= line.duration_flag("timeout") {
            return Err(CommandError::error(format!(
                "cannot restart the pods: {reason}; repair that first, or set restarts=manual or restarts=force"
            )));
        }
        progress.pause(reason).await;
    }
    Ok(())
}

async fn check_restarts(pods: &Pods, replicas: usize) -> Result<(), String> {
    let mut ready = Vec::new();
    for ordinal in 0..replicas {
        ready.push(pods.fetch_page(ordinal, "/readyz").await?.is_some());
    }
    match find_missed_pod(&ready) {
        Some(ordinal) => Err(format!(
            "{} is not ready, so the cluster needs all other members for its quorum",
            pods.name(ordinal)
        )),
        None => Ok(()),
    }
}

/// Returns a pod that is still down when the controller deletes a ready one, if the quorum cannot spare both.
///
/// A cluster without a ready pod has no quorum to lose, and the update may be its remedy.
fn find_missed_pod(ready: &[bool]) -> Option<usize> {
    let quorum = ready.len() / 2 + 1;
    let highest_ready = ready.iter().rposition(|is_ready| *is_ready)?;
    let missed = ready[..highest_ready].iter().position(|ready| !ready)?;
    // Pods above it count as down too: they may not be members yet.
    let ready_count = ready.iter().filter(|is_ready| **is_ready).count();
    (ready_count <= quorum).then_some(missed)
}

#[cfg(test)]
mod tests {
    use super::find_missed_pod;

    #[test]
    fn update_is_refused_only_if_it_deletes_a_pod_that_the_quorum_needs() {
        // `+` is a ready pod.
        for (pods, missed) in [
            ("+", None),
            ("++", None),
            ("+++", None),
            ("-++", Some(0)),
            ("+-+", Some(1)),
            ("++-", None),
            ("---", None),
            ("-+++", Some(0)),
            ("-++++", None),
            ("++--+", Some(2)),
            ("-+++-", Some(0)),
            ("+++--", None),
        ] {
            let ready: Vec<bool> = pods.chars().map(|pod| pod == '+').collect();
            assert_eq!(find_missed_pod(&ready), missed, "{pods}");
        }
    }
}
