//! Checks of disks, network and quota.

use kvorum_member::condition::{Supply, Trouble};

use crate::Severity::{Fail, Warn};
use crate::finding::{DAY_SECONDS, text};
use crate::report::MemberStatusReport;
use crate::{ClusterFacts, Finding, Health, MemberFacts, Seconds};

pub(super) const MIB: f64 = 1_048_576.0;

const SLOW_SECONDS: f32 = 30.0;
pub(super) const LOW_SPACE_SHARE: f64 = 0.8;
/// A store has space again, and its alarm clears itself, at this share of the quota.
const RECOVERED_SHARE: f64 = 0.9;
pub(super) const LOW_DISK_MIB: f64 = 512.0;
const UNCOMPACTED_REVISIONS: i64 = 10_000;

pub(super) fn no_space(cluster: &ClusterFacts) -> Option<Finding> {
    cluster.no_space.first()?;
    let summary = text!("No space: writes are refused.", "空间不足：写入被拒绝。");
    let excess = |live: &MemberStatusReport| live.space.in_use - RECOVERED_SHARE * live.space.quota;
    // The store of a member that has stepped aside is out of date.
    let current = cluster
        .reports()
        .filter(|it| it.condition().aside().is_none());
    let full = Vec::from_iter(current.filter(|it| it.space.quota > 0.0 && excess(it) > 0.0));
    if full.iter().any(|it| it.history_bytes() < excess(it)) {
        let remedy = text!(
            "Current keys fill the quota. Raise --quota-backend-bytes, or delete keys and run doctor again. To see what fills the store:",
            "现有的键已占满配额。请调高 --quota-backend-bytes，或删除键后再次运行 doctor。查看空间占用："
        );
        return Some(Finding::new(Fail, summary, remedy).with_command("du"));
    }
    let compaction = format!("compaction --physical {}", cluster.own.revision);
    let mut finding = if !full.is_empty() {
        let remedy = text!(
            "Raise --quota-backend-bytes, or drop the history and clear the alarm:",
            "请调高 --quota-backend-bytes，或压缩历史并解除告警："
        );
        Finding::new(Fail, summary, remedy).with_command(compaction)
    } else if let Some(member) = needed_member_with_low_disk(cluster) {
        let live = member.live.as_ref()?;
        if (1.0..live.history_bytes()).contains(&live.space.disk_missing) {
            let remedy = text!(
                "Free space on the disk of {member}, enlarge its volume, or drop the history. The alarm clears itself once a quorum has space:",
                "请释放 {member} 的磁盘空间、扩容其存储卷或压缩历史。法定人数的成员都有空间后，告警会自动解除："
            );
            return Some(Finding::new(Fail, summary, remedy).with_command(compaction));
        }
        let remedy = text!(
            "Free space or inodes on the disk of {member}, or enlarge its volume. The alarm clears itself once a quorum has space.",
            "请释放 {member} 的磁盘空间或 inode，或扩容其存储卷。法定人数的成员都有空间后，告警会自动解除。"
        );
        return Some(Finding::new(Fail, summary, remedy));
    } else if let Some(member) = cluster.voters().find(|it| is_disk_full(it)) {
        let remedy = text!(
            "The disk of {member} is still full. Free space or inodes there, and start any member that is down.",
            "{member} 的磁盘仍然已满。请释放其空间或 inode，并启动已停止的成员。"
        );
        return Some(Finding::new(Fail, summary, remedy));
    } else {
        let remedy = text!(
            "The members that answer have space. If the alarm does not clear itself:",
            "有响应的成员都有可用空间。如果告警没有自动解除："
        );
        Finding::new(Fail, summary, remedy)
    };
    // etcd counts the free pages of its file against the quota.
    if cluster.may_have_official_member() {
        finding = finding.with_command("defrag --cluster");
    }
    Some(finding.with_command("alarm disarm"))
}

fn needed_member_with_low_disk(cluster: &ClusterFacts) -> Option<&MemberFacts> {
    let is_needed = |it: &&MemberFacts| is_disk_full(it) && it.stepped_aside().is_none();
    let mut alarmed = cluster.no_space.iter().filter_map(|id| cluster.member(*id));
    // Not every report says whether a disk is full, but a member with an alarm and little space is a safe guess.
    let guess = alarmed.find(|member| {
        let is_reported = (member.live.as_ref()).is_some_and(|it| it.space.history.is_some());
        is_disk_full(member) || !is_reported && low_disk(cluster, member).is_some()
    });
    cluster.voters().find(is_needed).or(guess)
}

pub(super) fn is_disk_full(member: &MemberFacts) -> bool {
    member.condition().space >= Supply::Full
}

pub(super) fn full_disk(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let summary = match member.stepped_aside() {
        Some(Trouble::FullDisk) => text!(
            "The disk of {member} is full: it has stepped aside, and serves no clients.",
            "{member} 的磁盘已满：该成员已暂停服务，不再处理客户端请求。"
        ),
        _ if is_disk_full(member) => text!(
            "The disk of {member} is full: it refuses writes that add data.",
            "{member} 的磁盘已满：增加数据的写入被拒绝。"
        ),
        _ => return None,
    };
    let for_snapshot = member.upkeep().map_or(0.0, |it| it.snapshot_missing_bytes);
    let space = &member.live.as_ref()?.space;
    let reports = cluster.members.iter().filter_map(|it| it.live.as_ref());
    let missed_bytes = reports
        .map(|it| it.space.in_use - space.in_use)
        .fold(0.0, f64::max);
    // What it has missed goes into its WAL and into segments, and would fill it again. Without a figure it lacks inodes.
    let for_log = match space.disk_missing > 0.0 {
        true => space.disk_missing + 2.0 * missed_bytes,
        false => 0.0,
    };
    let missing = (for_log.max(for_snapshot) / MIB).ceil();
    let remedy = match missing > 0.0 {
        true => text!(
            "Free {missing} MiB on that disk, or enlarge the volume. It then continues by itself.",
            "请在该磁盘上释放 {missing} MiB，或扩容存储卷。之后该成员会自动恢复。"
        ),
        false => text!(
            "Free space or inodes on that disk; its log says how much. It then continues by itself.",
            "请释放该磁盘的空间或 inode，所需数量见其日志。之后该成员会自动恢复。"
        ),
    };
    Some(Finding::new(Fail, summary, remedy).with_health(Health::FullDisk))
}

pub(super) fn stalled_disk(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let summary = match member.stepped_aside() {
        Some(Trouble::HungDisk) => text!(
            "The disk of {member} has stalled. It has stepped aside, and serves no clients.",
            "{member} 的磁盘无响应。该成员已暂停服务，不再处理客户端请求。"
        ),
        _ if member.condition().is_disk_hung() => text!(
            "The disk of {member} has stalled.",
            "{member} 的磁盘无响应。"
        ),
        _ => return None,
    };
    let remedy = text!(
        "Check the volumes of its WAL and its data, its log and the kernel's. The member continues when the disk does.",
        "请检查其 WAL 和数据所在的存储卷，以及其日志和内核日志。磁盘恢复后该成员会继续工作。"
    );
    Some(Finding::new(Fail, summary, remedy).with_health(Health::Stalled))
}

/// Blames slow commits on the disk or network of the slowest member of the fastest majority, which is the
/// one that writes wait for.
pub(super) fn slow_writes(cluster: &ClusterFacts) -> Option<Finding> {
    let leader = (cluster.leader_report()).filter(|live| live.slow_for >= SLOW_SECONDS)?;
    let follower = |id| leader.latency.followers.iter().find(|it| it.id == id);
    // A disk that has no sample, and has not stalled, got nothing to write.
    let disk_latency = |live: &MemberStatusReport| match live.condition().is_disk_hung() {
        true => f32::MAX,
        false => live.latency.disk.unwrap_or(0.0),
    };
    let wait = |id| match Some(id) == cluster.own.leader {
        true => disk_latency(leader),
        false => follower(id).and_then(|it| it.append).unwrap_or(f32::MAX),
    };
    let mut voters: Vec<_> = cluster.voters().collect();
    voters.sort_by(|a, b| wait(a.id).total_cmp(&wait(b.id)));
    let member = voters.get(cluster.quorum() - 1)?;
    // These have findings of their own, and a faster disk would not help them.
    if member.stepped_aside().is_some() || member.is_confirmed_down() || is_disk_full(member) {
        return None;
    }
    // Prefer the disk latency that the member reports. Otherwise estimate it as append latency minus
    // heartbeat latency.
    let report = member.live.as_ref().filter(|_| !member.is_partial);
    let network = follower(member.id)
        .and_then(|it| it.heartbeat)
        .unwrap_or(0.0);
    let disk = report.map_or(wait(member.id) - network, disk_latency);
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
                "Check for packet loss and congestion at both ends: there and at the leader.",
                "请检查链路两端（该成员与领导者）是否丢包或拥塞。"
            ),
        ),
    };
    Some(Finding::new(Warn, summary, remedy).about(member))
}

pub(super) fn low_space(cluster: &ClusterFacts) -> Option<Finding> {
    if !cluster.no_space.is_empty() {
        return None;
    }
    // The quota of a learner on trial stops no write.
    let members = || cluster.members.iter().filter(|it| it.trial().is_none());
    let spaces = || members().filter_map(|it| Some(&it.live.as_ref()?.space));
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
    // A member with 0 that is not full has just started, and has not measured yet.
    (free > 0.0 && free < LOW_DISK_MIB && !is_disk_full(member)).then(|| {
        let summary = text!("The disk of {member} has {free:.0} MiB left.", "{member} 的磁盘仅剩 {free:.0} MiB。");
        let remedy = text!(
            "Free space or enlarge the volume. Once the disk is full, the member steps aside, or writes stop if the quorum needs it.",
            "请释放空间或扩容存储卷。磁盘写满后该成员将暂停服务；如果法定人数需要它，写入将停止。"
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
