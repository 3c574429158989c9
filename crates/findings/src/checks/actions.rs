//! Reports on the work that the cluster does by itself: repairs, replacements, joins, recoveries and moves of the leader.
//!
//! They are notes once the work is done, so that `doctor` succeeds again.

use crate::Severity::{Note, Warn};
use crate::finding::{DAY_SECONDS, text};
use crate::{ClusterFacts, Finding, Health, MemberFacts, Seconds};

/// An action is reported for a day, so that one at night is seen in the morning.
pub(super) fn if_recent(age: Option<f64>) -> Option<Seconds> {
    age.filter(|age| *age < DAY_SECONDS).map(Seconds)
}

pub(super) fn recovered(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let age = if_recent(member.upkeep()?.recovery_age)?;
    let summary = text!(
        "{member} recovered the cluster from a lost quorum {age} ago.",
        "{member} 于 {age:#}前恢复了失去法定人数的集群。"
    );
    let remedy = text!(
        "Start no lost member with its old data. Replace those that are still missing; with the package, run `etcdutl deploy --replace NAME`. Remove --kvorum-recover if it is still set.",
        "请勿让丢失的成员以旧数据启动。请替换仍然缺失的成员；若使用软件包，请运行 `etcdutl deploy --replace NAME`。如仍设置了 --kvorum-recover，请将其移除。"
    );
    let severity = if member.has_flag("kvorum-recover") {
        Warn
    } else {
        Note
    };
    Some(Finding::new(severity, summary, remedy))
}

pub(super) fn repaired(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let upkeep = member.upkeep()?;
    let summary = match [upkeep.divergence_repair_age, upkeep.damage_repair_age].map(if_recent) {
        [Some(age), _] => text!(
            "{member} repaired diverged data from a peer {age} ago.",
            "{member} 于 {age:#}前从其他成员修复了不一致的数据。"
        ),
        [_, Some(age)] => text!(
            "{member} repaired damaged data from a peer {age} ago.",
            "{member} 于 {age:#}前从其他成员修复了损坏的数据。"
        ),
        _ => return None,
    };
    let remedy = text!(
        "Check its disk and memory. The old files are in member/state.damaged-* in its data directory.",
        "请检查其磁盘和内存。旧文件位于其数据目录的 member/state.damaged-* 中。"
    );
    Some(Finding::new(Note, summary, remedy))
}

pub(super) fn replaced(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let age = if_recent(member.upkeep()?.replacement_age)?;
    let summary = text!(
        "{member} lost its data and was replaced {age} ago.",
        "{member} 丢失了数据，已于 {age:#}前被替换。"
    );
    let remedy = text!(
        "If you did not expect that, check that its data directory is on a persistent volume.",
        "如果这不在预期之内，请检查其数据目录是否位于持久卷上。"
    );
    Some(Finding::new(Note, summary, remedy))
}

pub(super) fn joined(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let upkeep = member.upkeep()?;
    if upkeep.is_joining {
        let summary = text!(
            "{member} is joining the cluster.",
            "{member} 正在加入集群。"
        );
        let remedy = text!(
            "It gets its vote once it has caught up. If this lasts, read its log.",
            "追上进度后它将获得投票权。如果持续如此，请查看其日志。"
        );
        return Some(Finding::new(Note, summary, remedy).with_health(Health::Joining));
    }
    let age = if_recent(upkeep.join_age)?;
    let summary = text!(
        "{member} joined the cluster {age} ago.",
        "{member} 于 {age:#}前加入了集群。"
    );
    let remedy = text!(
        "Add it to your clients' endpoints and to monitoring.",
        "请将其加入客户端的端点列表和监控。"
    );
    Some(Finding::new(Note, summary, remedy))
}

pub(super) fn priority_move(cluster: &ClusterFacts) -> Option<Finding> {
    let members = cluster.members.iter();
    let moves = members.filter_map(|it| Some((it, it.upkeep()?.priority_move_age?)));
    let (member, age) = moves.min_by(|one, other| one.1.total_cmp(&other.1))?;
    let age = if_recent(Some(age))?;
    let summary = text!(
        "{member} handed the leadership to a member with a higher --kvorum-leader-priority {age} ago.",
        "{member} 于 {age:#}前将领导权移交给了 --kvorum-leader-priority 更高的成员。"
    );
    let remedy = text!(
        "That undoes a move-leader to a lower priority. To keep another leader, change the priorities.",
        "这会撤销指向较低优先级成员的 move-leader。如需保留其他领导者，请修改优先级。"
    );
    Some(Finding::new(Note, summary, remedy))
}
