//! Drives this member's [`HashAudit`]: asks voters for their hashes, and reports what they show.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_member::divergence::{
    HashAudit, HashFacts, HashRound, HashSource, HashVerdict, judge_own_hash, voters_in_turn,
};
use kvorum_proto::ids::{LogIndex, MemberId};
use tokio::time::sleep;
use tracing::{debug, error, warn};

use super::hash_comparison::fetch_hash_once_reached;
use crate::peer::hashes::Urgency;
use crate::peer::rpc::runs_kvorum;
use crate::{MemberHandle, MonotonicClock};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a peer gets for its hash, plus a second for each [`HASHED_BYTES_PER_SECOND_MIN`] of the store.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);
const HASHED_BYTES_PER_SECOND_MIN: u64 = 4 << 20;

/// The majority has another hash than this member.
pub(super) struct OutvotedHash {
    /// The last entry that the member had applied then.
    pub(super) applied: LogIndex,
    /// Whether a voter could send the data for a repair.
    pub(super) has_kvorum_voter: bool,
}

/// Compares hashes with the voters until they outvote this member. Returns `None` when the member stops.
pub(super) async fn compare_hashes_until_outvoted(member: &MemberHandle) -> Option<OutvotedHash> {
    let (mut audit, clock) = (HashAudit::default(), MonotonicClock::start());
    while !member.is_stopping() {
        // A round falls due by time, a snapshot or a compaction, and the audit learns of all three by polling.
        sleep(POLL_INTERVAL).await;
        let is_alone = member.read_view().cluster.membership.members().count() < 2;
        if is_alone {
            member.report_data_defect("differs", false);
        }
        if is_alone || member.is_on_trial() || !member.has_leader() {
            continue;
        }
        let facts = gather_facts(member).await?;
        let voters = facts.voters.clone();
        let Some(round) = audit.poll(clock.now(), facts) else {
            continue;
        };
        let sources = identify_voters(member, &voters).await;
        let asked = round.choose_voters(&sources);
        let mut verdict = HashVerdict::Unknown;
        if !asked.is_empty() {
            verdict = compare(member, &round, &asked).await.unwrap_or(verdict);
            report(member, &round, &verdict);
        }
        let loaded_at = gather_facts(member).await?.loaded_at;
        if audit.finish(clock.now(), loaded_at, &round, &verdict) {
            let applied = member.read_view().applied;
            error!(
                index = applied.0,
                "this member's state has diverged from the majority, whose keys have another hash, and it no longer serves data"
            );
            member.report_data_defect("differs", false);
            return Some(OutvotedHash {
                applied,
                has_kvorum_voter: sources.iter().any(|it| it.runs_kvorum),
            });
        }
    }
    None
}

async fn gather_facts(member: &MemberHandle) -> Option<HashFacts> {
    let loaded_at = member.query_core(|core| {
        let digests = core.applied_state().digest_history();
        digests.applied_index_at_load()
    });
    let loaded_at = loaded_at.await?;
    let view = member.read_view();
    let mut voters = voters_in_turn(&view.cluster.membership, member.identity().member);
    voters.retain(|id| member.is_peer_reachable(*id));
    Some(HashFacts {
        loaded_at,
        compaction: view.keys.compaction_hashes().pop(),
        voters,
    })
}

/// Leaves out the voters that do not answer.
async fn identify_voters(member: &MemberHandle, voters: &[MemberId]) -> Vec<HashSource> {
    let (cluster, dialer) = (&member.read_view().cluster, &member.dialer());
    let identify = |&id| async move {
        Some(HashSource {
            id,
            runs_kvorum: runs_kvorum(dialer, cluster.membership.member(id)?).await?,
            is_leader: id == member.leader(),
        })
    };
    let sources = join_all(voters.iter().map(identify)).await;
    sources.into_iter().flatten().collect()
}

/// Returns `None` without a quorum, or if this member cannot compute its own hash.
async fn compare(
    member: &MemberHandle,
    round: &HashRound,
    asked: &[MemberId],
) -> Option<HashVerdict> {
    // A member that lags would ask for a revision that the voters may have compacted.
    member.wait_for_read_index().await.ok()?;
    let view = &member.read_view();
    let keys = &view.keys;
    let revision = round.revision_to_hash(keys);
    let reading = Duration::from_secs(keys.sizes().in_use_bytes / HASHED_BYTES_PER_SECOND_MIN);
    let patience = (Urgency::Background, TIMEOUT_MIN + reading);
    let ask = |&id| async move {
        let urls = &view.cluster.membership.member(id)?.peer_urls;
        let theirs = fetch_hash_once_reached(member, urls, revision, patience).await;
        let log = |error: &_| debug!(remote_peer_id = %id, %error, "cannot get a voter's hash");
        Some((id, theirs.inspect_err(log).ok()?))
    };
    // All begin at once, because a compaction in between would make their hashes incomparable.
    let (ours, answers) = tokio::join!(
        member.hash_kv_in_background(keys.clone(), revision),
        join_all(asked.iter().map(ask))
    );
    let answers = BTreeMap::from_iter(answers.into_iter().flatten());
    // The voters may have applied more entries meanwhile, and must not count as being ahead for that.
    member.wait_for_read_index().await.ok()?;
    let newest = member.read_view();
    Some(judge_own_hash(
        member.identity().member,
        (ours.ok()?, keys),
        (&newest.keys, &newest.cluster.membership),
        &answers,
    ))
}

fn report(member: &MemberHandle, round: &HashRound, verdict: &HashVerdict) {
    let result = match verdict {
        HashVerdict::Unknown => "incomplete",
        HashVerdict::Equal => "match",
        _ => "mismatch",
    };
    let counters = &member.metrics().corruption_checks;
    counters.with_labels(&["default", result]).increment();
    let differing = verdict.differing_peers();
    match verdict {
        HashVerdict::Unknown => return,
        HashVerdict::Confirmed(_) => member.set_disputing_peers(&[]),
        _ => member.set_disputing_peers(differing),
    }
    // A first difference says nothing yet about who is wrong.
    let is_lasting = round.asks_all_voters() && !differing.is_empty();
    member.report_data_defect("differs", is_lasting);
    let peers = Vec::from_iter(differing.iter().map(MemberId::to_string)).join(",");
    match verdict {
        HashVerdict::Confirmed(_) => warn!(
            peers,
            "a peer's state has diverged from the majority, whose keys have another hash; replace it unless it repairs itself"
        ),
        HashVerdict::Disputed(_) if is_lasting => error!(
            peers,
            "this member's keys have another hash than a peer's, and no majority tells which is correct; start the \
             missing members, or compare the data and replace the wrong one"
        ),
        _ => {}
    }
}
