//! Reports what a learner on trial beside etcd has shown.

use crate::Severity::{Fail, Note, Warn};
use crate::finding::text;
use crate::{ClusterFacts, Finding, Health, MemberFacts, Seconds};

/// A comparison is due every hour.
pub(super) const UNCOMPARED_SECONDS: f64 = 3.0 * 3600.0;

pub(super) fn score(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let trial = member.trial()?;
    let (revision, writes, count) = (trial.revision, trial.writes, trial.comparisons);
    if let Some(mismatch) = trial.mismatch {
        let summary = text!(
            "{member} differs from the voters at revision {mismatch}. It matched up to revision {revision}.",
            "{member} 在修订版本 {mismatch} 与投票成员不一致，在修订版本 {revision} 及之前一致。"
        );
        let promoted = text!(
            "It has been promoted since, and refuses clients. Remove it from the cluster, and keep its data for a bug report.",
            "该成员随后被提升，现拒绝客户端请求。请将其从集群中移除，并保留其数据以便报告缺陷。"
        );
        let remedy = text!(
            "The cluster is not affected. Keep this member's data and log for a bug report, and trust its backup only up to revision {revision}.",
            "集群不受影响。请保留该成员的数据和日志以便报告缺陷；其备份仅在修订版本 {revision} 及之前可信。"
        );
        let remedy = if member.is_learner { remedy } else { promoted };
        return Some(Finding::new(Fail, summary, remedy).with_health(Health::Corrupt));
    }
    let time = Seconds(trial.seconds);
    let summary = match trial.last_match_age.map(Seconds) {
        Some(last) if count > 0.0 => text!(
            "{member} has matched the voters that run etcd for {time} (comparisons: {count}, writes: {writes}). It was last compared {last} ago.",
            "{member} 已与运行 etcd 的投票成员保持一致 {time:#}（比较次数：{count}，写入次数：{writes}）。最近一次比较在 {last:#}前。"
        ),
        _ => text!(
            "{member} has yet to be compared with etcd.",
            "{member} 尚未与 etcd 比较。"
        ),
    };
    let remedy = text!(
        "It is on trial, and compares hashes after each compaction, or else hourly. Its log has each attempt.",
        "该成员正在试运行，每次压缩后或每小时比较一次哈希值。每次尝试都记录在其日志中。"
    );
    let is_late = trial.last_match_age > Some(UNCOMPARED_SECONDS);
    let severity = if is_late { Warn } else { Note };
    Some(Finding::new(severity, summary, remedy))
}
