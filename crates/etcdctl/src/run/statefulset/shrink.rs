//! The hook before an upgrade: removes the members whose pods are about to be deleted.
//!
//! It runs before every upgrade, including the one that fixes a broken cluster. So it needs the cluster only if a
//! surplus pod may be running a server, or a remaining pod counts more members than there will be pods. If no pod
//! can count them, the last size of the release stands in for their number.

use std::time::{Duration, Instant};

use kvorum_cli::{CommandError, ParsedArgs, print_stderr};
use kvorum_client::{Client, Code, Error};
use kvorum_proto::etcdserverpb::Member;
use kvorum_proto::ids::MemberId;

use super::pods::{Pods, ServerState, expanded_flag, surplus_ordinals};
use super::progress::Progress;
use crate::settings::GlobalSettings;

/// The gRPC code for a missing user name or a wrong password.
const INVALID_ARGUMENT: Code = Code(3);

/// A removed member exits, but the Service sends clients to it until the kubelet and kube-proxy have caught up, which
/// the Job cannot see. With this time between removals, a client that tries again soon finds a running member.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(5);

/// Why the surplus pods cannot be deleted yet.
enum Obstacle {
    Temporary(String),
    Permanent(String),
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        match error.status().map(|status| status.code) {
            Some(Code::PERMISSION_DENIED | INVALID_ARGUMENT) => Self::Permanent(format!(
                "{error}; check auth.rootPasswordSecret or auth.rootCertificateSecret"
            )),
            _ => Self::Temporary(match error {
                Error::DeadlineExceeded {
                    reason: Some(reason),
                    ..
                } => reason,
                _ => error.to_string(),
            }),
        }
    }
}

impl From<&CommandError> for Obstacle {
    fn from(error: &CommandError) -> Self {
        Self::Permanent(error.message().to_owned())
    }
}

pub(super) async fn shrink_cluster(
    pods: &Pods,
    replicas: usize,
    mut line: ParsedArgs,
) -> Result<(), CommandError> {
    let timeout = line.duration_flag("timeout");
    let current_size = expanded_flag(&line, "current-size").and_then(|size| size.parse().ok());
    let settings = GlobalSettings::from_flags_and_env(&mut line, false).await;
    let (start, mut progress) = (Instant::now(), Progress::default());
    loop {
        match try_shrink(pods, replicas, current_size, settings.as_ref()).await {
            Ok(()) => return Ok(()),
            Err(Obstacle::Temporary(reason)) if start.elapsed() < timeout => {
                progress.pause(reason).await;
            }
            Err(Obstacle::Temporary(reason) | Obstacle::Permanent(reason)) => {
                return Err(CommandError::error(format!(
                    "cannot shrink to {replicas}: {reason}"
                )));
            }
        }
    }
}

async fn try_shrink(
    pods: &Pods,
    replicas: usize,
    current_size: Option<usize>,
    settings: Result<&GlobalSettings, &CommandError>,
) -> Result<(), Obstacle> {
    let mut servers = Vec::new();
    for ordinal in surplus_ordinals(replicas) {
        servers.push(pods.server_state(ordinal).await);
    }
    let listing = async {
        let client = connect(settings?).await?;
        let members = client.member_list(true).await?.members;
        Ok::<_, Obstacle>((client, members))
    };
    let (client, members) = match listing.await {
        Err(obstacle) if servers.iter().all(|state| *state == ServerState::Absent) => {
            return check_member_count(pods, replicas, current_size, obstacle).await;
        }
        listed => listed?,
    };
    let (surplus, kept): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| {
        let mut ordinals = member
            .peer_ur_ls
            .iter()
            .filter_map(|url| pods.ordinal_of_url(url));
        ordinals.any(|ordinal| ordinal >= replicas)
    });
    if !surplus.is_empty() {
        hand_over_leadership(settings?, &client, &surplus, &kept).await?;
        remove_members(&client, &surplus).await?;
    }
    // A removed member exits. A server that keeps running is about to join, and has to be removed then.
    match servers
        .iter()
        .position(|state| *state == ServerState::Running)
    {
        Some(offset) => Err(Obstacle::Temporary(format!(
            "{} still runs a server",
            pods.name(replicas + offset)
        ))),
        None => Ok(()),
    }
}

/// Lets the upgrade pass without the member list, unless it would leave members without pods. The metrics need neither
/// a quorum nor a user.
async fn check_member_count(
    pods: &Pods,
    replicas: usize,
    current_size: Option<usize>,
    mut obstacle: Obstacle,
) -> Result<(), Obstacle> {
    let (Obstacle::Temporary(reason) | Obstacle::Permanent(reason)) = &mut obstacle;
    let mut is_counted = false;
    for ordinal in 0..replicas {
        let metrics = pods.fetch_page(ordinal, "/metrics").await;
        let count = count_members(&metrics.map_err(Obstacle::Temporary)?.unwrap_or_default());
        if count > replicas {
            *reason = format!(
                "the cluster has {count} members, and the surplus ones cannot be removed: {reason}"
            );
            return Err(obstacle);
        }
        is_counted |= count > 0;
    }
    if let Some(size) = current_size.filter(|size| *size > replicas && !is_counted) {
        return Err(Obstacle::Permanent(format!(
            "no member runs that could remove the others; start the cluster with replicas={size} first"
        )));
    }
    print_stderr(&format!(
        "No surplus pod runs a server. Skipped the member list: {reason}"
    ));
    Ok(())
}

/// Counts the members in a page of metrics, except read replicas, which run outside the release and have no vote.
fn count_members(metrics: &str) -> usize {
    let sum = |name: &str| -> usize {
        let samples = metrics.lines().filter(|line| line.starts_with(name));
        let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok());
        values.sum()
    };
    // A removed member has the value 0.
    sum("etcd_network_known_peers{").saturating_sub(sum("kvorum_known_replicas "))
}

async fn connect(settings: &GlobalSettings) -> Result<Client, Obstacle> {
    let client = settings
        .new_client()
        .map_err(|error| Obstacle::from(&error))?;
    Ok(settings.log_in(&client).await?)
}

/// Spares the clients an election. The successor is the member that answers, so it is known to be up.
async fn hand_over_leadership(
    settings: &GlobalSettings,
    client: &Client,
    surplus: &[Member],
    kept: &[Member],
) -> Result<(), Obstacle> {
    let status = client.status().await?;
    let answering = status.header.map(|header| header.member_id);
    let successor = kept
        .iter()
        .find(|member| Some(member.id) == answering && !member.is_learner)
        .ok_or_else(|| Obstacle::Temporary("no remaining voter answers".to_owned()))?;
    if let Some(leader) = surplus.iter().find(|member| member.id == status.leader) {
        let leader = connect(&settings.for_endpoints(leader.client_ur_ls.clone())).await?;
        leader.move_leader(MemberId(successor.id)).await?;
        print_stderr(&format!("Moved the leadership to {}.", successor.name));
    }
    Ok(())
}

/// Continues after a refusal: the cluster may have to drop a dead member before it can spare a live one.
async fn remove_members(client: &Client, surplus: &[Member]) -> Result<(), Error> {
    let mut outcome = Ok(());
    for (index, member) in surplus.iter().enumerate() {
        if index > 0 {
            tokio::time::sleep(REMOVAL_INTERVAL).await;
        }
        match client.member_remove(MemberId(member.id)).await {
            Ok(_) => print_stderr(&format!("Removed member {:x} {}.", member.id, member.name)),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::count_members;

    #[test]
    fn removed_members_and_read_replicas_are_not_counted() {
        let metrics = r#"# HELP etcd_network_known_peers 1 for each peer that is known.
etcd_network_known_peers{Local="a",Remote="a"} 1
etcd_network_known_peers{Local="a",Remote="b"} 0
etcd_network_known_peers{Local="a",Remote="c"} 1
etcd_network_known_peers{Local="a",Remote="d"} 1
kvorum_known_replicas 1
"#;
        assert_eq!(count_members(metrics), 2);
    }
}
