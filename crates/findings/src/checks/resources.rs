//! Checks of disks, network and quota.

use crate::Severity::{Fail, Warn};
use crate::finding::{DAY_SECONDS, text};
use crate::{ClusterFacts, Finding, MemberFacts, Seconds};

pub(super) const MIB: f64 = 1_048_576.0;

const SLOW_SECONDS: f32 = 30.0;
pub(super) const LOW_SPACE_SHARE: f64 = 0.8;
pub(super) const LOW_DISK_MIB: f64 = 512.0;
const UNCOMPACTED_REVISIONS: i64 = 10_000;

pub(super) fn no_space(cluster: &ClusterFacts) -> Option<Finding> {
    cluster.no_space.first()?;
    let summary = text!("No space: writes are refused.", "空间不足：写入被拒绝。");
    let remedy = text!(
        "Delete keys that you no longer need or free disk space. Then drop the history and clear the alarm:",
        "删除不再需要的键或释放磁盘空间，然后压缩历史并解除告警："
    );
    let mut finding = Finding::new(Fail, summary, remedy)
        .with_command(format!("compaction --physical {}", cluster.own.revision));
    if cluster.may_have_official_member() {
        finding = finding.with_command("defrag --cluster");
    }
    Some(finding.with_command("alarm disarm"))
}

pub(super) fn stalled_disk(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    member.live.as_ref().filter(|it| it.is_disk_stalled)?;
    let summary = text!(
        "The disk of {member} has stalled.",
        "{member} 的磁盘无响应。"
    );
    let remedy = text!(
        "Check the volume and the kernel's log. The member continues when the disk does.",
        "请检查存储卷和内核日志。磁盘恢复后该成员会继续工作。"
    );
    Some(Finding::new(Fail, summary, remedy))
}

/// Blames slow commits on the disk or network of the slowest member of the fastest majority, which is the
/// one that writes wait for.
pub(super) fn slow_writes(cluster: &ClusterFacts) -> Option<Finding> {
    let leader = &cluster
        .leader_report()
        .filter(|live| live.slow_for >= SLOW_SECONDS)?
        .latency;
    let follower = |id| leader.followers.iter().find(|it| it.id == id);
    let wait = |id| match Some(id) == cluster.own.leader {
        true => leader.disk.unwrap_or(f32::MAX),
        false => follower(id).and_then(|it| it.append).unwrap_or(f32::MAX),
    };
    let mut voters: Vec<_> = cluster.voters().collect();
    voters.sort_by(|a, b| wait(a.id).total_cmp(&wait(b.id)));
    let member = voters.get(cluster.quorum() - 1)?;
    // Prefer the disk latency that the member reports. Otherwise estimate it as append latency minus
    // heartbeat latency.
    let measured = member.live.as_ref().and_then(|live| live.latency.disk);
    let network = follower(member.id)
        .and_then(|it| it.heartbeat)
        .unwrap_or(0.0);
    let disk = measured.unwrap_or(wait(member.id) - network);
    // An append may wait for the follower's disk write in progress and then for its own.
    let (summary, remedy) = match disk >= wait(member.id) / 3.0 {
        true => (
            text!(
                "Slow: writes wait for the disk of {member}.",
                "缓慢：写入在等待 {member} 的磁盘。"
            ),
            text!(
                "Give its WAL a faster disk, or one of its own.",
                "请为其 WAL 提供更快或独立的磁盘。"
            ),
        ),
        false => (
            text!(
                "Slow: writes wait for the network to {member}.",
                "缓慢：写入在等待通往 {member} 的网络。"
            ),
            text!(
                "Check that link for packet loss and congestion.",
                "请检查该链路是否丢包或拥塞。"
            ),
        ),
    };
    Some(Finding::new(Warn, summary, remedy).about(member))
}

pub(super) fn low_space(cluster: &ClusterFacts) -> Option<Finding> {
    if !cluster.no_space.is_empty() {
        return None;
    }
    let spaces = || cluster.reports().map(|live| &live.space);
    let used = spaces()
        .filter(|it| it.quota > 0.0)
        .map(|it| it.size / it.quota)
        .fold(0.0, f64::max);
    let percent = 100.0 * used;
    let summary = match spaces()
        .filter_map(|it| it.lasts)
        .reduce(f64::min)
        .map(Seconds)
    {
        Some(lasts) if lasts.0 < DAY_SECONDS => {
            text!("Space lasts about {lasts}.", "空间约可再用 {lasts:#}。")
        }
        _ if used > LOW_SPACE_SHARE => text!(
            "Space is running out: {percent:.0} % of the quota is used.",
            "空间即将耗尽：已使用配额的 {percent:.0}%。"
        ),
        _ => return None,
    };
    let remedy = match cluster.may_have_official_member() {
        true => text!(
            "Delete keys, compact and defragment, or raise --quota-backend-bytes. To see what fills the store:",
            "请删除键、压缩并整理碎片，或调高 --quota-backend-bytes。查看空间占用："
        ),
        false => text!(
            "Delete keys and compact, or raise --quota-backend-bytes. To see what fills the store:",
            "请删除键并压缩历史，或调高 --quota-backend-bytes。查看空间占用："
        ),
    };
    Some(Finding::new(Warn, summary, remedy).with_command("du"))
}

pub(super) fn low_disk(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    // etcd does not report its free space.
    member.upkeep()?;
    let free = member.live.as_ref()?.space.disk_free / MIB;
    (free < LOW_DISK_MIB).then(|| {
        let summary = text!("The disk of {member} has {free:.0} MiB left.", "{member} 的磁盘仅剩 {free:.0} MiB。");
        let remedy = text!(
            "Free space or enlarge the volume. One full disk stops the writes of the whole cluster.",
            "请释放空间或扩容存储卷。任一磁盘写满都会使整个集群无法写入。"
        );
        Finding::new(Warn, summary, remedy)
    })
}

pub(super) fn no_compaction(cluster: &ClusterFacts) -> Option<Finding> {
    let revision = cluster.own.revision;
    let compacts = cluster
        .reports()
        .any(|it| it.space.compacted > 0 || it.compacts_automatically);
    (revision > UNCOMPACTED_REVISIONS && !compacts).then(|| {
        let summary = text!(
            "The history has {revision} revisions and has never been compacted.",
            "历史已有 {revision} 个修订版本，且从未压缩。"
        );
        let remedy = text!(
            "Set --auto-compaction-retention on all members, or the history will fill the quota.",
            "请在所有成员上设置 --auto-compaction-retention，否则历史将占满配额。"
        );
        Finding::new(Warn, summary, remedy)
    })
}
