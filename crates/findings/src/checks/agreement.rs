//! Checks that all endpoints belong to one cluster.

use super::actions::recovered;
use crate::Severity::{Fail, Note, Warn};
use crate::finding::text;
use crate::{ClusterFacts, EndpointFacts, Finding, MemberFacts, Text};

/// A member reports a peer with another history every ten seconds, and that peer may be restarting.
const OTHER_HISTORY_SECONDS: f64 = 60.0;

pub(super) fn split(cluster: &ClusterFacts) -> Option<Finding> {
    let endpoints = &cluster.endpoints;
    let mut pairs = (endpoints.iter().enumerate())
        .flat_map(|(at, one)| endpoints[at + 1..].iter().map(move |other| (one, other)));
    let (one, other, Text { english, chinese }) =
        pairs.find_map(|(one, other)| Some((one, other, disagreement(one, other)?)))?;
    let (one, other) = (&one.endpoint, &other.endpoint);
    let summary = text!(
        "{one} and {other} are separate clusters: {english}.",
        "{one} 和 {other} 是不同的集群：{chinese}。"
    );
    let remedy = text!(
        "Clients see different data. Stop them, and compare the data. Keep the members that have the right data, \
         stop the others, move their data aside, and add them again:",
        "客户端会看到不同的数据。请停止客户端并比较数据。保留数据正确的成员，停止其他成员，移走其数据后重新添加："
    );
    Some(Finding::new(Fail, summary, remedy).with_command("endpoint status -w table"))
}

fn disagreement(one: &EndpointFacts, other: &EndpointFacts) -> Option<Text> {
    if let (Some(ours), Some(theirs)) = (&one.history, &other.history)
        && ours != theirs
    {
        return Some(text!(
            "they have different histories ({ours} and {theirs})",
            "它们的历史不同（{ours} 和 {theirs}）"
        ));
    }
    // etcd and older releases show no history.
    let urls = |it: &EndpointFacts| it.members.get(&it.member).cloned();
    if one.member == other.member && urls(one).zip(urls(other)).is_some_and(|(a, b)| a != b) {
        let id = one.member.0;
        return Some(text!(
            "both run as member {id}",
            "两者都以成员 {id} 的身份运行"
        ));
    }
    let (ours, theirs) = one.leader.zip(other.leader).filter(|(a, b)| a != b)?;
    let lacks = |it: &EndpointFacts, id| !it.members.is_empty() && !it.members.contains_key(&id);
    // Otherwise the leader has changed between the two answers.
    (one.term == other.term || lacks(one, theirs) || lacks(other, ours))
        .then(|| text!("each has a leader of its own", "它们各有自己的领导者"))
}

pub(super) fn other_history(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    ignored_peer(member).or_else(|| caller_from_other_cluster(member))
}

/// Only a warning, because hosts that move to a new cluster one by one are called by the old one too.
fn caller_from_other_cluster(member: &MemberFacts) -> Option<Finding> {
    let age = member.upkeep()?.other_cluster_age;
    age.filter(|age| *age < OTHER_HISTORY_SECONDS)?;
    let summary = text!(
        "A member of another cluster takes {member} for its peer.",
        "另一个集群的成员将 {member} 视为其对等成员。"
    );
    let remedy = text!(
        "Members that a restore has left out may be serving the old data as a second cluster. Stop them, save their \
         data if you need it, and replace them. This finding outlasts its cause by a minute.",
        "恢复时被排除的成员可能正作为第二个集群提供旧数据。请停止这些成员，按需保存其数据，然后替换它们。原因消除后，此项还会保留一分钟。"
    );
    Some(Finding::new(Warn, summary, remedy))
}

fn ignored_peer(member: &MemberFacts) -> Option<Finding> {
    let age = member.upkeep()?.other_history_age;
    age.filter(|age| *age < OTHER_HISTORY_SECONDS)?;
    let summary = text!(
        "{member} is ignoring a peer that has another history.",
        "{member} 正在忽略一个历史不同的对等成员。"
    );
    let remedy = text!(
        "One side was founded again, restored or recovered, for example while a volume was not mounted. The log \
         names the peer. Find out which side has the right data before you empty any directory. \
         This finding outlasts its cause by a minute.",
        "其中一方被重新创建、还原或恢复过，例如在数据卷未挂载时。日志中有该对等成员的信息。清空任何目录之前，请先确认哪一方的数据正确。原因消除后，此项还会保留一分钟。"
    );
    Some(Finding::new(Fail, summary, remedy))
}

/// Endpoints that give no answer, serve nothing, or are not in the cluster.
pub(super) fn endpoints(cluster: &ClusterFacts) -> Vec<Finding> {
    let has_recovered = (cluster.members.iter()).any(|it| recovered(cluster, it).is_some());
    let silent = cluster.silent_endpoints.iter().map(|(endpoint, error)| {
        let summary = text!("Cannot examine {endpoint}.", "无法检查 {endpoint}。");
        let remedy = match has_recovered {
            // Two lost members that start would form a second cluster.
            true => text!(
                "If this member was lost before the recovery, do not start it, but replace it. Otherwise: {error}",
                "如果该成员在恢复之前已丢失，请勿启动，而应替换它。否则：{error}"
            ),
            false => text!("{error}", "{error}"),
        };
        Finding::new(Warn, summary, remedy)
    });
    let answering = cluster.endpoints.iter().filter(|it| it.is_given);
    silent
        .chain(answering.filter_map(|it| judge_endpoint(cluster, it)))
        .collect()
}

fn judge_endpoint(cluster: &ClusterFacts, facts: &EndpointFacts) -> Option<Finding> {
    let (endpoint, id) = (&facts.endpoint, facts.member.0);
    if facts.is_proxy {
        let summary = text!("{endpoint} is a proxy.", "{endpoint} 是一个代理。");
        let remedy = text!(
            "It hides part of the cluster. For all checks, give the members' own endpoints.",
            "它隐藏了集群的部分信息。如需完整检查，请提供各成员自己的端点。"
        );
        return Some(Finding::new(Note, summary, remedy));
    }
    let Some(member) = cluster.member(facts.member) else {
        let summary = match facts.is_serving {
            true => text!(
                "{endpoint} runs as {id}, which is not a member of the cluster.",
                "{endpoint} 以 {id} 的身份运行，但它不是集群的成员。"
            ),
            false => text!(
                "{endpoint} serves nothing, and is not a member of the cluster.",
                "{endpoint} 不提供服务，也不是集群的成员。"
            ),
        };
        let remedy = text!(
            "It was removed, or it waits for another cluster than the one that serves. Read the members' logs: \
             a data directory may be left from an earlier start with other settings.",
            "它已被移除，或正在等待另一个集群。请查看成员的日志：某个数据目录可能来自使用其他设置的早期启动。"
        );
        return Some(Finding::new(Fail, summary, remedy));
    };
    if facts.refuses_login {
        let summary = text!(
            "{member} finds no user in the certificate with which the others let this client in.",
            "其他成员允许此客户端凭其证书登录，但 {member} 未能从该证书中识别出用户。"
        );
        let remedy = text!(
            "Give it the same --client-cert-auth and --trusted-ca-file as the others.",
            "请为其设置与其他成员相同的 --client-cert-auth 和 --trusted-ca-file。"
        );
        return Some(Finding::new(Fail, summary, remedy).about(member));
    }
    // A member that lacks a leader or has stepped aside has a finding of its own.
    (!facts.is_serving && member.has_leader() && member.stepped_aside().is_none()).then(|| {
        let is_behind = |own| cluster.endpoints.iter().any(|it| it.applied > Some(own));
        let summary = match facts.applied.is_some_and(is_behind) {
            true => text!("{member} is catching up.", "{member} 正在追赶进度。"),
            false => text!(
                "{member} has a leader, but serves nothing at {endpoint}.",
                "{member} 有领导者，但在 {endpoint} 不提供服务。"
            ),
        };
        let remedy = text!(
            "It may still be starting. If this lasts, read its log.",
            "它可能仍在启动。如果持续如此，请查看其日志。"
        );
        Finding::new(Warn, summary, remedy).about(member)
    })
}
