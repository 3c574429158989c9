//! Begins a [`Trial`], and makes its comparisons.

use std::time::Duration;

use futures_util::future::join_all;
use kvorum_member::cluster::ClusterMember;
use kvorum_member::divergence::{HashVote, classify_peer_hash};
use kvorum_member::history::HistoryFiles;
use kvorum_member::trial::{Comparison, Trial, TrialRecord, Verdict};
use kvorum_storage::vfs::OsVfs;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::hash_comparison::fetch_peer_hash;
use crate::bootstrap::{BootstrappedMember, StartContext};
use crate::disk::defects::unix_seconds;
use crate::peer::rpc::runs_kvorum;
use crate::{MemberHandle, MonotonicClock};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// etcd finishes a hash although its caller has given up.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

/// Puts a starting learner on trial if the voters that answer run etcd. It stays so until a start finds that all run Kvorum,
/// also without the flag, which must not hide a mismatch.
pub async fn begin_trial(
    started: &mut BootstrappedMember,
    members: &[ClusterMember],
    &StartContext { config, dialer, .. }: &StartContext<'_>,
) {
    let local = started.identity.member;
    let mut record = started.files.load_trial(local).unwrap_or_else(|error| {
        warn!(%error, "cannot read member/trial, so the trial's counts start again");
        Some(TrialRecord::new(local))
    });
    let voters = || members.iter().filter(|it| !it.is_learner);
    let (is_asked, is_new) = (
        config.kvorum_serve_as_learner,
        !started.initial_peers.is_empty(),
    );
    if voters().any(|it| it.id() == local) {
        if is_asked && is_new {
            warn!(
                "--kvorum-serve-as-learner has no effect: this member was added without --learner, so it votes"
            );
        }
    } else if is_asked || record.is_some() {
        let ask = || join_all(voters().map(|it| runs_kvorum(dialer, it)));
        let mut answers = ask().await;
        // A new learner must not become a replica of etcd for lack of an answer.
        while is_new && answers.iter().max() == Some(&None) {
            // A refused connection must not become a busy loop.
            sleep(POLL_INTERVAL).await;
            answers = ask().await;
        }
        record = TrialRecord::at_start(record, local, &answers);
        save(&started.files, record);
    }
    if record.is_some() {
        started.core.begin_trial();
    }
    started.trial = record;
}

/// Reports the saved record at once. The future compares hashes until the member stops or is promoted.
pub fn run_trial(
    member: MemberHandle,
    files: HistoryFiles<OsVfs>,
    saved: TrialRecord,
) -> impl Future<Output = ()> {
    report(&member, saved);
    async move {
        let (mut trial, clock) = (Trial::new(saved), MonotonicClock::start());
        while member.is_on_trial()
            && let Some(facts) = (member.query_core(|it| it.applied_state().trial_facts())).await
        {
            let time = unix_seconds();
            if let Some(comparison) = trial.poll(clock.now(), time, facts)
                && member.has_leader()
                && member.wait_for_read_index().await.is_ok()
            {
                let turn = trial.record.comparisons + u64::from(comparison.attempts);
                let verdict = compare(&member, comparison, turn as usize).await;
                trial.finish(clock.now(), time, verdict);
                let (files, saved) = (files.clone(), trial.record);
                let _ = spawn_blocking(move || save(&files, Some(saved))).await;
                report(&member, saved);
            }
            // Each poll also samples the applied index, from which a match counts its entries.
            sleep(POLL_INTERVAL).await;
        }
        if trial.record.mismatch.is_none() {
            member.metrics().trial.set(0.0);
        } else if !member.is_on_trial() {
            // It cannot refuse its promotion, only clients and the leadership.
            member.mark_diverged(member.read_view().applied);
        }
    }
}

/// Asks one voter after another, and stops at the first match. The followers take turns, and the leader comes last.
async fn compare(member: &MemberHandle, comparison: Comparison, turn: usize) -> Option<Verdict> {
    let (view, dialer) = (member.read_view(), member.dialer());
    let ours = match comparison.compaction {
        Some(hash) => hash,
        None => member.hash_kv(view.keys.clone(), 0).await.ok()?,
    };
    let mut voters = Vec::from_iter(view.cluster.membership.voters());
    let answers = join_all(voters.iter().map(|it| runs_kvorum(&dialer, it))).await;
    let runs_etcd = |(voter, answer): (&&ClusterMember, &Option<bool>)| {
        (*answer == Some(false)).then(|| voter.id())
    };
    let etcd_voters = Vec::from_iter(voters.iter().zip(&answers).filter_map(runs_etcd));
    // A Kvorum voter would share this member's bugs.
    if !etcd_voters.is_empty() {
        let mut answers = answers.into_iter();
        voters.retain(|_| answers.next() != Some(Some(true)));
    }
    // The quorum is counted before unreachable voters are dropped, so that a minority cannot
    // declare a mismatch.
    let (quorum, mut differing) = (voters.len() / 2 + 1, 0);
    voters.retain(|it| member.is_peer_reachable(it.id()));
    let first = turn.checked_rem(voters.len())?;
    voters.rotate_left(first);
    voters.sort_by_key(|it| it.id() == member.leader());
    for voter in voters {
        let log = |result: &str| {
            info!(
                voter = voter.name,
                revision = ours.revision,
                result,
                "compared hashes with a voter"
            );
        };
        let theirs = fetch_peer_hash(member, &voter.peer_urls, ours, HASH_TIMEOUT).await;
        let Ok(theirs) = theirs.inspect_err(|error| log(&error.to_string())) else {
            continue;
        };
        // The voter may have applied more entries meanwhile. Catch up first, or a healthy voter
        // would count as being ahead.
        member.wait_for_read_index().await.ok()?;
        let vote = classify_peer_hash(ours, &view.keys, Some(&member.keys_view()), theirs);
        match vote.inspect_err(|reason| log(reason)) {
            Ok(HashVote::Hash(it)) if it == ours.hash => {
                log("equal");
                return Some(match etcd_voters.contains(&voter.id()) {
                    true => Verdict::Match(ours.revision),
                    false => Verdict::MatchWithoutEtcd(ours.revision),
                });
            }
            Ok(_) => {
                log("different");
                differing += 1;
            }
            // The voter has read all keys in vain, and so might the others.
            Err(_) if differing == 0 => return None,
            Err(_) => {}
        }
    }
    (differing >= quorum).then_some(Verdict::Mismatch(ours.revision))
}

/// A member has to run on a full disk, and the next comparison saves again.
fn save(files: &HistoryFiles<OsVfs>, record: Option<TrialRecord>) {
    if let Err(error) = files.save_trial(record) {
        warn!(%error, "cannot write member/trial");
    }
}

fn report(member: &MemberHandle, record: TrialRecord) {
    if let Some(revision) = record.mismatch {
        member.set_trial_mismatch(record.revision);
        error!(
            matched_revision = record.revision,
            revision, "this member's data differs from the voters'; keep it for a bug report"
        );
    }
    let metrics = member.metrics();
    for (gauge, value) in [
        (&metrics.trial, 1),
        (&metrics.trial_first_match, record.first_match.unwrap_or(0)),
        (&metrics.trial_last_match, record.last_match),
        (&metrics.trial_entries, record.entries),
        (&metrics.trial_writes, record.writes),
        (&metrics.trial_seconds, record.matched_seconds),
        (&metrics.trial_revision, record.revision as u64),
        (&metrics.trial_comparisons, record.comparisons),
        (&metrics.trial_mismatch, record.mismatch.unwrap_or(0) as u64),
    ] {
        gauge.set(value as f64);
    }
}
