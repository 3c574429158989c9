//! Checks of the configuration, whose mistakes often show only at the next restart or failure.

use std::collections::BTreeMap;

use kvorum_member::cluster::{Version, parse_downgrade_target};

use super::resources::MIB;
use crate::Severity::{Fail, Note, Warn};
use crate::finding::{DAY_SECONDS, text};
use crate::metrics_page::EXPIRY_WARNING_DAYS;
use crate::{ClusterFacts, Finding, Health, MemberFacts, Seconds};

pub(super) fn certificate(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let days = member
        .upkeep()?
        .certificate_days
        .filter(|it| *it < EXPIRY_WARNING_DAYS)?;
    let time = Seconds(days.abs() * DAY_SECONDS);
    let (severity, summary) = match days < 0.0 {
        true => (
            Fail,
            text!(
                "A certificate of {member} expired {time} ago.",
                "{member} 的一个证书已于 {time:#}前过期。"
            ),
        ),
        false => (
            Warn,
            text!(
                "A certificate of {member} expires in {time}.",
                "{member} 的一个证书将在 {time:#}后过期。"
            ),
        ),
    };
    let remedy = match &member.certificate_file {
        Some(file) => text!(
            "Renew {file}. The member needs no restart.",
            "请更新 {file}，无需重启成员。"
        ),
        None => text!(
            "Renew the file that its log names. The member needs no restart.",
            "请更新其日志中指出的文件，无需重启成员。"
        ),
    };
    Some(Finding::new(severity, summary, remedy))
}

pub(super) fn client_certificate(cluster: &ClusterFacts) -> Option<Finding> {
    let (file, days) = cluster
        .client_certificate
        .as_ref()
        .filter(|it| it.1 < EXPIRY_WARNING_DAYS)?;
    let time = Seconds(days.max(0.0) * DAY_SECONDS);
    let summary = text!(
        "The certificate of this client expires in {time}.",
        "此客户端的证书将在 {time:#}后过期。"
    );
    let remedy = text!(
        "Renew {file}, and check those of your applications.",
        "请更新 {file}，并检查各应用的证书。"
    );
    Some(Finding::new(Warn, summary, remedy))
}

pub(super) fn restore_setting(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    member.has_flag("kvorum-restore").then(|| {
        let summary = text!("{member} still has --kvorum-restore.", "{member} 仍带有 --kvorum-restore 参数。");
        let remedy = text!(
            "It has been used, and does nothing more. Remove it, and delete the old data in member/replaced-*.",
            "该参数已使用过，不再起作用。请将其移除，并删除 member/replaced-* 中的旧数据。"
        );
        Finding::new(Note, summary, remedy)
    })
}

pub(super) fn force_new_cluster(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    member.has_flag("force-new-cluster").then(|| {
        let summary = text!(
            "{member} runs with --force-new-cluster.",
            "{member} 带有 --force-new-cluster 参数。"
        );
        let remedy = text!(
            "It has been used. Remove it, because etcd and Kvorum 0.4 would split the cluster at each start with it.",
            "该参数已使用过。请将其移除，因为 etcd 和 Kvorum 0.4 每次带该参数启动都会使集群分裂。"
        );
        Finding::new(Warn, summary, remedy)
    })
}

pub(super) fn no_fsync(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    member.has_flag("unsafe-no-fsync").then(|| {
        let summary = text!(
            "{member} runs with --unsafe-no-fsync.",
            "{member} 带有 --unsafe-no-fsync 参数。"
        );
        let remedy = text!(
            "Remove the flag, or a power failure can lose acknowledged writes.",
            "请移除该参数，否则断电可能丢失已确认的写入。"
        );
        Finding::new(Warn, summary, remedy)
    })
}

/// Whether callers need no certificate; `None` if that depends on flags that are not known.
pub(super) fn is_peer_port_open(member: &MemberFacts) -> Option<bool> {
    let uses = |scheme| member.peer_urls.iter().any(|url| url.starts_with(scheme));
    if uses("http:") {
        return Some(true);
    }
    member.flags.as_ref()?;
    let verifies =
        member.has_flag("peer-trusted-ca-file") || member.has_flag("peer-client-cert-auth");
    Some(uses("https:") && !verifies)
}

pub(super) fn open_peer_port(cluster: &ClusterFacts) -> Option<Finding> {
    let open = cluster
        .members
        .iter()
        .filter(|it| is_peer_port_open(it) == Some(true));
    let names = Vec::from_iter(open.map(MemberFacts::to_string)).join(", ");
    (cluster.has_users? && !names.is_empty()).then(|| {
        let summary = text!(
            "Clients must log in, but peers need no certificate on {names}.",
            "客户端必须登录，但 {names} 不要求对等证书。"
        );
        let remedy = text!(
            "Anyone who reaches a peer port can read and change all data. Use https peer URLs and --peer-trusted-ca-file.",
            "任何能访问对等端口的人都可以读写所有数据。请使用 https 对等 URL 和 --peer-trusted-ca-file。"
        );
        Finding::new(Warn, summary, remedy)
    })
}

pub(super) fn even_voters(cluster: &ClusterFacts) -> Option<Finding> {
    let voters = cluster.voters().count();
    let fewer = voters.checked_sub(1)?;
    (voters.is_multiple_of(2) && !cluster.lacks_member_list).then(|| {
        let summary = text!(
            "{voters} voters tolerate no more failures than {fewer}.",
            "{voters} 个投票成员的容错能力并不高于 {fewer} 个。"
        );
        let is_joining = |it: &MemberFacts| it.own_cure() == Some(Health::Joining);
        let remedy = match cluster.members.iter().any(is_joining) {
            true => text!(
                "Wait until the new member has joined.",
                "请等待新成员加入完成。"
            ),
            false => text!("Add or remove a member.", "请添加或移除一个成员。"),
        };
        Finding::new(Warn, summary, remedy)
    })
}

pub(super) fn learner(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    if cluster.is_replica(member) {
        return (member.upkeep()?.replica_serves == Some(false))
            .then(|| unconfirmed_replica(member));
    }
    // One that gives no answer cannot say that it is on trial.
    let is_silent = member.live.is_none() && member.versions.is_none();
    let may_be_on_trial =
        member.trial().is_some() || is_silent && cluster.may_have_official_member();
    (member.is_learner && member.own_cure().is_none() && !may_be_on_trial).then(|| {
        let summary = text!(
            "{member} is a learner, so it has no vote.",
            "{member} 是学习者，没有投票权。"
        );
        if !member.condition().may_lead() {
            let remedy = text!(
                "Cure it first; it has a finding of its own. As a voter it could stop the writes.",
                "请先按其自身的检查结果排除故障。成为投票成员后，它可能导致写入停止。"
            );
            return Finding::new(Warn, summary, remedy);
        }
        if member.upkeep().is_some() && cluster.may_have_official_member() {
            let remedy = text!(
                "For a trial beside etcd, restart it with --kvorum-serve-as-learner. Promote it only if it is meant to vote.",
                "如需在 etcd 旁试运行，请加上 --kvorum-serve-as-learner 后重启。仅在需要其投票时才提升。"
            );
            return Finding::new(Warn, summary, remedy);
        }
        let remedy = text!(
            "Remove it, or promote it once it has caught up:",
            "请将其移除，或在其追上进度后提升："
        );
        Finding::new(Warn, summary, remedy).with_command(format!("member promote {}", member.id.0))
    })
}

fn unconfirmed_replica(member: &MemberFacts) -> Finding {
    let summary = text!(
        "The read replica {member} refuses clients: the leader has not confirmed it.",
        "只读副本 {member} 拒绝客户端请求：领导者尚未确认该副本。"
    );
    let remedy = text!(
        "Upgrade all voters to a release that supports read replicas.",
        "请将所有投票成员升级到支持只读副本的版本。"
    );
    Finding::new(Warn, summary, remedy)
}

/// etcd follows the log of a newer cluster, but exits at its first snapshot, and at every start after that.
fn release_below_cluster_version(cluster: &ClusterFacts) -> Option<Finding> {
    let voters = cluster.members.iter().filter(|it| !it.is_learner);
    let needed = voters.filter_map(|it| it.versions.as_ref()?.etcdcluster.parse::<Version>().ok());
    let needed = needed.max()?;
    let (member, release) = cluster.members.iter().find_map(|it| {
        let release: Version = it.versions.as_ref()?.etcdserver.parse().ok()?;
        (release < needed).then_some((it, release))
    })?;
    let needed = needed.major_minor_string();
    let summary = text!(
        "{member} runs etcd {release} in a cluster of version {needed}, and will exit once it needs a snapshot.",
        "{member} 运行 etcd {release}，但集群版本为 {needed}；该成员一旦需要快照就会退出。"
    );
    let remedy = text!(
        "Start it with the program that it ran before. To go back one minor version, first run `etcdctl downgrade enable`. \
         To go back further, stop all members, and convert them together.",
        "请用其之前运行的程序启动该成员。如需回退一个次版本，请先运行 `etcdctl downgrade enable`。如需回退更多，请停止所有成员并一起转换。"
    );
    Some(Finding::new(Fail, summary, remedy))
}

pub(super) fn versions(cluster: &ClusterFacts) -> Option<Finding> {
    release_below_cluster_version(cluster)
        .or_else(|| downgrade(cluster))
        .or_else(|| different_releases(cluster))
}

/// A downgrade that is forgotten holds the cluster version down, and makes each Kvorum member convert its data when it stops.
fn downgrade(cluster: &ClusterFacts) -> Option<Finding> {
    let target = parse_downgrade_target(cluster.downgrade_target.as_ref()?).ok()?;
    let target = target.major_minor_string();
    let summary = text!(
        "A downgrade to etcd {target} is in progress.",
        "正在降级到 etcd {target}。"
    );
    let remedy = text!(
        "Switch the remaining members to it, one at a time, or else end the downgrade:",
        "请将其余成员逐个切换到该版本，否则请取消降级："
    );
    Some(Finding::new(Warn, summary, remedy).with_command("downgrade cancel"))
}

fn different_releases(cluster: &ClusterFacts) -> Option<Finding> {
    // Kvorum beside the etcd release that it matches is no unfinished upgrade.
    list_if_different(cluster, |it| Some(it.versions.as_ref()?.etcdserver.clone()))
        .or_else(|| list_if_different(cluster, |it| it.versions.as_ref()?.kvorum.clone()))?;
    let list = list_if_different(cluster, |it| Some(it.versions.as_ref()?.to_string()))?;
    let summary = text!("Versions differ: {list}.", "版本不一致：{list}。");
    let remedy = text!(
        "Finish the upgrade, one member at a time.",
        "请逐个成员完成升级。"
    );
    Some(Finding::new(Warn, summary, remedy))
}

pub(super) fn quotas(cluster: &ClusterFacts) -> Option<Finding> {
    let list = list_if_different(cluster, |member| {
        let quota = member.live.as_ref()?.space.quota;
        match quota > 0.0 {
            true => Some(format!("{:.0} MiB", quota / MIB)),
            // A partial report may just lack the number.
            false => (!member.is_partial).then(|| "∞".to_owned()),
        }
    })?;
    let summary = text!("Quotas differ: {list}.", "配额不一致：{list}。");
    let remedy = text!(
        "Set the same --quota-backend-bytes everywhere. The smallest can stop all writes.",
        "请统一 --quota-backend-bytes。最小的配额可能使所有写入停止。"
    );
    Some(Finding::new(Warn, summary, remedy))
}

pub(super) fn timeouts(cluster: &ClusterFacts) -> Option<Finding> {
    let list = list_if_different(cluster, |member| {
        let live = member.live.as_ref().filter(|_| !member.is_partial)?;
        let [heartbeat, election] =
            [live.heartbeat_interval, live.election_timeout].map(|it| it * 1000.0);
        Some(format!("{heartbeat:.0}/{election:.0} ms"))
    })?;
    let summary = text!("Timeouts differ: {list}.", "超时设置不一致：{list}。");
    let remedy = text!(
        "Set the same --heartbeat-interval and --election-timeout everywhere.",
        "请统一 --heartbeat-interval 和 --election-timeout。"
    );
    Some(Finding::new(Warn, summary, remedy))
}

/// Returns a list like `a (m1, m2), b (m3)`, unless all known values are equal.
fn list_if_different(
    cluster: &ClusterFacts,
    value_of: fn(&MemberFacts) -> Option<String>,
) -> Option<String> {
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for member in cluster.members.iter().filter(|it| it.trial().is_none()) {
        if let Some(value) = value_of(member) {
            groups.entry(value).or_default().push(member.to_string());
        }
    }
    let parts = groups
        .iter()
        .map(|(value, names)| format!("{value} ({})", names.join(", ")));
    (groups.len() > 1).then(|| Vec::from_iter(parts).join(", "))
}
