//! Checks of the memory limit and the quotas of prefixes.

use kvorum_member::condition::{Supply, Trouble};

use super::actions::if_recent;
use super::resources::MIB;
use crate::Severity::{Fail, Note, Warn};
use crate::finding::{Text, text};
use crate::upkeep::PrefixUse;
use crate::{ClusterFacts, Finding, Health, MemberFacts};

/// A shorter wait for memory only slows a burst of writes down.
const MEMORY_FULL_SECONDS: f64 = 2.0;
/// Below this share of its limit, a member accepts writes of all sizes.
const RECOVERED_MEMORY_SHARE: f64 = 0.8;
/// Below this share, it accepts small writes, and so passes `/health`.
const SMALL_WRITES_SHARE: f64 = 0.9;
/// A compaction that frees less of the limit would be used up at once.
const FREED_SHARE_MIN: f64 = 0.02;
pub(super) const LOW_MEMORY_SHARE: f64 = 0.7;
pub(super) const LOW_PREFIX_SHARE: f64 = 0.8;

fn is_memory_full(member: &MemberFacts) -> bool {
    member
        .upkeep()
        .is_some_and(|it| it.memory_full_seconds >= MEMORY_FULL_SECONDS)
        || member.condition().memory >= Supply::Aside
}

pub(super) fn no_memory(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let share = member.upkeep().and_then(|it| it.memory_share);
    let takes_small_writes =
        member.stepped_aside().is_none() && share.is_some_and(|it| it < SMALL_WRITES_SHARE);
    let summary = match member.stepped_aside() {
        Some(Trouble::FullMemory) => text!(
            "{member} is out of memory: it has stepped aside, and serves no clients.",
            "{member} 内存不足：该成员已暂停服务，不再处理客户端请求。"
        ),
        _ if is_memory_full(member) && cluster.is_held_for_memory() && takes_small_writes => text!(
            "{member} is nearly out of memory: writes that add data wait for a full voter.",
            "{member} 内存即将耗尽：增加数据的写入正在等待一个内存已满的投票成员。"
        ),
        _ if is_memory_full(member) && takes_small_writes => text!(
            "{member} is nearly out of memory: it refuses large writes.",
            "{member} 内存即将耗尽：较大的写入被拒绝。"
        ),
        _ if is_memory_full(member) => text!(
            "{member} is out of memory: it refuses writes that add data.",
            "{member} 内存不足：增加数据的写入被拒绝。"
        ),
        _ => return None,
    };
    let missing = (member.upkeep().map_or(0.0, |it| it.snapshot_missing_bytes) / MIB).ceil();
    let summary = match missing > 0.0 {
        true => {
            let Text { english, chinese } = summary;
            text!(
                "{english} It lacks {missing} MiB for the leader's snapshot.",
                "{chinese}接收领导者的快照还缺少 {missing} MiB。"
            )
        }
        false => summary,
    };
    if member.condition().memory >= Supply::Aside && cluster.may_have_official_leader() {
        let remedy = text!(
            "Raise its memory limit, at least until it has caught up. A smaller store does not bring it back, because under a leader that runs etcd it has to apply all that it has missed.",
            "请调高其内存上限，至少保持到它追上进度。缩小存储无法使其恢复，因为领导者运行 etcd 时，它必须应用所有错过的条目。"
        );
        return Some(Finding::new(Fail, summary, remedy).with_health(Health::FullMemory));
    }
    // A member that has stepped aside does not apply deletes, so only the others know how much is history by now.
    let freed = cluster
        .reports()
        .map(|it| it.space.history_memory)
        .fold(0.0, f64::max);
    let (remedy, command) = match share.zip(member.upkeep().and_then(|it| it.memory_limit)) {
        Some((share, limit))
            if freed / limit > (share - RECOVERED_MEMORY_SHARE).max(FREED_SHARE_MIN) =>
        {
            (
                text!(
                    "Raise its memory limit, or drop the history, which takes enough of that memory:",
                    "请调高其内存上限，或压缩历史（历史占用的内存足以解决问题）："
                ),
                format!("compaction {}", cluster.own.revision),
            )
        }
        _ => (
            text!(
                "Raise its memory limit, or delete keys and run doctor again. Leases, roles, v2 keys and open connections take memory too. To see what fills the store:",
                "请调高其内存上限，或删除键后再次运行 doctor。租约、角色、v2 键和连接也占用内存。查看空间占用："
            ),
            "du".to_owned(),
        ),
    };
    let finding = Finding::new(Fail, summary, remedy).with_command(command);
    Some(match takes_small_writes {
        true => finding,
        false => finding.with_health(Health::FullMemory),
    })
}

pub(super) fn low_memory(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let share = member.upkeep()?.memory_share;
    let percent = 100.0 * share.filter(|it| *it > LOW_MEMORY_SHARE && !is_memory_full(member))?;
    let summary = text!(
        "{member} needs {percent:.0} % of its memory limit.",
        "{member} 需要内存上限的 {percent:.0}%。"
    );
    let remedy = text!(
        "Raise the limit, or find the heaviest client:",
        "请调高上限，或找出负载最重的客户端："
    );
    Some(Finding::new(Warn, summary, remedy).with_command("top"))
}

pub(super) fn compacted_when_full(cluster: &ClusterFacts) -> Option<Finding> {
    let compactions = cluster
        .members
        .iter()
        .filter_map(|member| Some((member, member.upkeep()?.full_compaction.as_ref()?)));
    let (member, (cause, age)) =
        compactions.min_by(|(_, one), (_, other)| one.1.total_cmp(&other.1))?;
    let age = if_recent(Some(*age))?;
    let chinese = match cause.as_str() {
        "memory" => "内存",
        "disk" => "磁盘",
        _ => "配额",
    };
    let summary = text!(
        "{member} compacted the oldest history {age} ago, because its {cause} was nearly full.",
        "{member} 的{chinese}即将用尽，已于 {age:#}前压缩最旧的历史。"
    );
    let remedy = text!(
        "Nothing needs doing, unless you want a longer history. Then raise that limit.",
        "无需处理。如需保留更长的历史，请调高该上限。"
    );
    Some(Finding::new(Note, summary, remedy).about(member))
}

/// Warns of each prefix near a limit. If none is, a note names the fullest.
pub(super) fn prefix_quotas(cluster: &ClusterFacts) -> Vec<Finding> {
    let upkeeps = cluster.members.iter().filter_map(MemberFacts::upkeep);
    let mut uses = Vec::from_iter(upkeeps.flat_map(|it| &it.fullest_prefixes));
    uses.sort_by(|one, other| other.share().total_cmp(&one.share()));
    // A limit of 0 closes a prefix on purpose.
    uses.retain(|it| it.limit > 0.0);
    let mut seen = std::collections::BTreeSet::new();
    uses.retain(|it| seen.insert((&it.prefix, &it.resource)));
    let near_limit = uses.partition_point(|it| it.share() > LOW_PREFIX_SHARE);
    uses.into_iter()
        .take(near_limit.max(1))
        .map(describe_use)
        .collect()
}

fn describe_use(row: &PrefixUse) -> Finding {
    let PrefixUse {
        prefix,
        used,
        limit,
        ..
    } = row;
    let (unit, length, digits) = if *limit < MIB {
        ("KiB", 1024.0, 0)
    } else {
        ("MiB", MIB, 1)
    };
    let (size, size_max) = (used / length, limit / length);
    let summary = match row.resource.as_str() {
        "keys" => text!(
            "The prefix {prefix} has {used} of {limit} keys.",
            "前缀 {prefix} 已有 {used} 个键，上限为 {limit}。"
        ),
        _ => text!(
            "The prefix {prefix} uses {size:.digits$} of {size_max:.digits$} {unit}.",
            "前缀 {prefix} 已使用 {size:.digits$} {unit}，上限为 {size_max:.digits$} {unit}。"
        ),
    };
    if row.share() <= LOW_PREFIX_SHARE {
        let remedy = text!(
            "No prefix is closer to a limit. To see all:",
            "这是最接近上限的前缀。查看全部："
        );
        return Finding::new(Note, summary, remedy).with_command("du");
    }
    let remedy = match row.resource.as_str() {
        "keys" => text!(
            "Puts that exceed the limit are refused. Raise it in the quota file, or delete keys. To see what fills it:",
            "超出上限的写入会被拒绝。请在配额文件中调高上限，或删除键。查看空间占用："
        ),
        _ => text!(
            "Puts that exceed the limit are refused. Raise it in the quota file. Deleting keys will not help by itself, because they stay in the history until a compaction. To see how much is history:",
            "超出上限的写入会被拒绝。请在配额文件中调高上限。仅删除键没有帮助，因为它们在压缩之前仍保留在历史中。查看历史占用："
        ),
    };
    Finding::new(Warn, summary, remedy).with_command("du")
}

pub(super) fn quota_file(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let upkeep = member.upkeep()?;
    if upkeep.is_quota_file_invalid {
        let summary = text!(
            "{member} cannot reload its quota file, and keeps the previous limits.",
            "{member} 无法重新加载配额文件，仍使用之前的上限。"
        );
        let remedy = text!(
            "Correct the file, or the member will not start again. Its log names the cause.",
            "请修正该文件，否则该成员将无法再次启动。原因见其日志。"
        );
        return Some(Finding::new(Warn, summary, remedy));
    }
    // Each member checks only the writes of its own clients.
    let mut others = cluster
        .members
        .iter()
        .filter_map(|it| Some((it, it.upkeep()?)));
    let (other, _) = others.find(|(_, it)| {
        // The same limits give another hash if the prefixes have numbers in place of names.
        let is_comparable = it.has_numbered_prefixes == upkeep.has_numbered_prefixes;
        it.prefix_limits_hash > upkeep.prefix_limits_hash
            && (is_comparable || upkeep.prefix_limits_hash == 0)
    })?;
    let summary = text!(
        "{member} and {other} have different limits for prefixes.",
        "{member} 与 {other} 的前缀上限不一致。"
    );
    let remedy = text!(
        "Give all members the same --kvorum-quota-file. Each applies its own to its clients.",
        "请为所有成员提供相同的 --kvorum-quota-file。每个成员只对自己的客户端应用其配额文件。"
    );
    Some(Finding::new(Warn, summary, remedy))
}
