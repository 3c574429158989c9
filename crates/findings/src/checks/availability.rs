//! Checks that the members reach each other, and agree on a leader and on the data.

use kvorum_member::condition::{Disk, Quorum};

use super::resources::is_disk_full;
use crate::Severity::{Fail, Warn};
use crate::facts::UNREACHABLE_SECONDS;
use crate::finding::{Text, text};
use crate::{ClusterFacts, FailureReason, Finding, Health, MemberFacts, Seconds};

pub(super) const UNSTABLE_CHANGES: usize = 4;
pub(super) const UNSTABLE_SECONDS: f32 = 15.0 * 60.0;
/// If leaders change that often, most last shorter than this.
const SETTLED_SECONDS: f32 = UNSTABLE_SECONDS / UNSTABLE_CHANGES as f32;

pub(super) fn no_quorum(cluster: &ClusterFacts) -> Option<Finding> {
    let (voters, reached, needed) = (
        cluster.voters().count(),
        cluster.reached_voters(),
        cluster.quorum(),
    );
    // One that still follows the log stands in as soon as a write waits for it.
    let aside = cluster
        .voters()
        .filter(|it| !it.condition().can_store_entries());
    let working = reached.saturating_sub(aside.count());
    if reached >= needed && working < needed {
        let summary = text!(
            "No quorum: {working} of {voters} voters take part, {needed} needed. Requests fail.",
            "未达法定人数：{voters} 个投票成员中 {working} 个在工作，需要 {needed} 个。请求失败。"
        );
        let remedy = text!(
            "Start the missing members, or cure those that have stepped aside. Deleting keys needs a quorum too.",
            "请启动缺失的成员，或修复已退让的成员。删除键同样需要法定人数。"
        );
        return Some(Finding::new(Fail, summary, remedy));
    }
    // A member that is joining knows no voters yet. Without the list, the missing members may be learners.
    if voters == 0 || reached >= needed || cluster.lacks_member_list && cluster.own.leader.is_some()
    {
        let summary = text!("No quorum stores new writes.", "没有法定人数存储新的写入。");
        let remedy = text!(
            "Start the missing members. One that runs may still be catching up, or have a full or hung disk.",
            "请启动缺失的成员。运行中的成员可能仍在追赶，或其磁盘已满或无响应。"
        );
        let leader = cluster.leader_report().map(|it| it.condition().quorum);
        let is_stalled = cluster.are_commits_stalled || leader == Some(Quorum::Stalled);
        return is_stalled.then(|| Finding::new(Fail, summary, remedy));
    }
    let summary = text!(
        "No quorum: {reached} of {voters} voters reached, {needed} needed. Writes fail.",
        "未达法定人数：{voters} 个投票成员中 {reached} 个可达，需要 {needed} 个。写入失败。"
    );
    let in_state = |state| {
        cluster
            .members
            .iter()
            .filter(move |it| it.own_cure() == Some(state))
    };
    if in_state(Health::Restoring).next().is_some() {
        return Some(Finding::new(Fail, summary, restore_remedy()));
    }
    // A member can replace itself only while the others are a quorum. If too many have lost their data, none ever will.
    let can_return = voters
        - in_state(Health::Joining)
            .filter(|it| !it.is_learner)
            .count()
        >= needed;
    if let Some(member) = in_state(Health::Repairing)
        .chain(in_state(Health::Joining))
        .next()
        .filter(|_| can_return)
    {
        let remedy = text!(
            "Leave {member} running: it needs the others to get the cluster's data. Start the other missing members, or repair \
             the network. Only if they are gone for good, follow \"Lost quorum\" in the runbook.",
            "请让 {member} 继续运行：它需要其他成员才能获取集群的数据。请启动其他缺失的成员或修复网络。仅当它们永久丢失时，才按照运维手册中的“Lost quorum”一节操作。"
        );
        return Some(Finding::new(Fail, summary, remedy));
    }
    let can_recover = |it: &MemberFacts| it.upkeep().is_some() && it.trial().is_none();
    // Without a quorum, no member can check a password, so a download of the data may be impossible.
    let (flag, save) = match cluster.members.iter().any(can_recover) {
        true => (
            "--kvorum-recover=plan",
            "etcdutl snapshot save FILE --data-dir DIR",
        ),
        false => ("--force-new-cluster", "cp -a DIR COPY"),
    };
    let remedy = text!(
        "Start the missing members or repair the network, which loses nothing. If one runs, its log says what it waits \
         for, such as a restore. Only if they are gone for good, stop a survivor and run it with {flag}. \
         With Kvorum's package, use `etcdutl deploy --recover NAME` for that. \
         `{save}` saves the data of a stopped survivor first.",
        "请启动缺失的成员或修复网络，这不会丢失数据。如果成员正在运行，其日志会说明等待的原因，例如恢复操作。仅当它们永久丢失时，才停止一个幸存成员并以 {flag} 运行。若使用 Kvorum 的软件包，请改用 `etcdutl deploy --recover NAME`。可先用 `{save}` 保存已停止的幸存成员的数据。"
    );
    Some(Finding::new(Fail, summary, remedy))
}

fn restore_remedy() -> Text {
    text!(
        "A restore is waiting for the other members. Restart them all with the same --kvorum-restore, or cancel it by \
         removing that setting. After `etcdutl deploy`, repeat that, or run it with --cancel.",
        "恢复操作正在等待其他成员。请使用相同的 --kvorum-restore 重启所有成员，或移除该设置以取消恢复。若由 `etcdutl deploy` 发起，请重新运行该命令，或改用 --cancel。"
    )
}

pub(super) fn electing(cluster: &ClusterFacts) -> Option<Finding> {
    if cluster.own.leader.is_some() || no_quorum(cluster).is_some() {
        return None;
    }
    let age = Seconds(cluster.own.leader_age.into());
    let summary = match age.0 > 0.0 {
        true => text!("Electing for {age}.", "选举已持续 {age:#}。"),
        false => text!("There is no leader.", "没有领导者。"),
    };
    let remedy = text!(
        "If this lasts, check that a majority is running, that its peer URLs are reachable, and that its disks respond.",
        "如果持续如此，请检查多数成员是否在运行、对等 URL 是否可达、磁盘是否有响应。"
    );
    Some(Finding::new(Fail, summary, remedy))
}

pub(super) fn corrupt(cluster: &ClusterFacts) -> Vec<Finding> {
    let members = cluster.corrupt.iter().map(|id| cluster.member(*id));
    let mut findings = Vec::from_iter(members.map(describe_corruption));
    // An alarm says more than the members' own reports.
    for member in cluster
        .members
        .iter()
        .filter(|_| cluster.corrupt.is_empty())
    {
        let Some(upkeep) = member.upkeep() else {
            continue;
        };
        if member.condition().has_diverged() && member.trial().is_none() {
            findings.push(describe_divergence(member));
        }
        let defects = upkeep.data_defects.iter();
        findings.extend(defects.filter_map(|kind| describe_defect(member, kind)));
    }
    findings
}

/// `kind` is the label of `kvorum_data_defect`.
fn describe_defect(member: &MemberFacts, kind: &str) -> Option<Finding> {
    let finding = match kind {
        "differs" => {
            let summary = text!(
                "The keys of {member} have another hash than those of a peer.",
                "{member} 的键的哈希值与某个成员不同。"
            );
            let remedy = text!(
                "Start any missing members, so that a majority can decide. Compare the hashes, and replace a wrong member \
                 that does not repair itself:",
                "请启动缺失的成员，以便由多数成员判定。比较哈希值，并替换未自动修复的错误成员："
            );
            Finding::new(Fail, summary, remedy).with_command("endpoint hashkv --cluster")
        }
        "damaged" => {
            let summary = text!(
                "{member} runs on damaged data, and stops again when it reads that.",
                "{member} 正在使用已损坏的数据运行，读到损坏处时将再次停止。"
            );
            let remedy = text!(
                "Check its disk. Replace it, or restore it from a snapshot or backup if it has no peers. If you have put \
                 intact files back, delete member/state/damage-unrepaired.",
                "请检查其磁盘并替换该成员；若没有其他成员，请从快照或备份恢复。如已放回完好的文件，请删除 member/state/damage-unrepaired。"
            );
            Finding::new(Fail, summary, remedy)
        }
        "missing" => {
            let summary = text!(
                "A file that {member} needs for its next start has been deleted.",
                "{member} 下次启动所需的文件已被删除。"
            );
            let remedy = text!(
                "Its log names the file. If it has no peers, save a snapshot while it runs, and restore that. Otherwise \
                 restart it, and replace it unless it repairs itself.",
                "其日志给出了文件名。若没有其他成员，请在它运行期间保存快照并据此恢复；否则请重启它，若未自动修复则替换它。"
            );
            Finding::new(Fail, summary, remedy)
        }
        "old-copy" => {
            let summary = text!(
                "The disk of {member} is a copy from before its latest start, so it helps to elect a leader only while all \
                 voters run.",
                "{member} 的磁盘是其最近一次启动之前的副本，因此只有在所有投票成员都运行时才参与选举领导者。"
            );
            let remedy = text!(
                "Start all voters, and it catches up. If one is gone for good, stop this member, and recover from another.",
                "请启动所有投票成员，它会自行追赶。若某个成员已永久丢失，请停止该成员，并从其他成员恢复。"
            );
            Finding::new(Fail, summary, remedy)
        }
        "unmounted" => {
            let summary = text!(
                "The data of {member} lie beneath the mount point of a volume that was missing at its start.",
                "{member} 的数据位于某个卷的挂载点之下，该卷在其启动时未挂载。"
            );
            let remedy = text!(
                "Mounting the volume would hide them. Its log names the entry; remove that, or move the data to the volume, \
                 and restart the member.",
                "挂载该卷会遮盖这些数据。其日志给出了相应条目；请删除该条目或将数据移到该卷上，然后重启该成员。"
            );
            Finding::new(Warn, summary, remedy)
        }
        _ => return None,
    };
    Some(finding.about(member))
}

fn describe_corruption(member: Option<&MemberFacts>) -> Finding {
    let Some(member) = member else {
        let summary = text!("The members' data differ.", "成员之间的数据不一致。");
        let remedy = text!(
            "Compare the hashes, replace any member that differs, and clear the alarm:",
            "比较哈希值，替换不一致的成员，然后解除告警："
        );
        return Finding::new(Fail, summary, remedy)
            .with_command("endpoint hashkv --cluster")
            .with_command("alarm disarm");
    };
    describe_divergence(member).with_command("alarm disarm")
}

fn describe_divergence(member: &MemberFacts) -> Finding {
    let summary = text!(
        "The data of {member} differ from the others'.",
        "{member} 的数据与其他成员不一致。"
    );
    if member.own_cure().is_some() {
        let remedy = text!(
            "Leave it running: it is replacing its data by itself.",
            "请让它继续运行：它正在自行替换数据。"
        );
        return Finding::new(Fail, summary, remedy).about(member);
    }
    let remedy = text!(
        "If it does not repair itself, stop it and move its data directory away. Then remove it, add it again and \
         start it empty:",
        "如果它没有自动修复，请停止该成员并移走其数据目录，然后将其移除、重新添加并以空目录启动："
    );
    let urls = member.peer_urls.join(",");
    let (name, urls) = (shell_word(&member.name, "NAME"), shell_word(&urls, "URL"));
    Finding::new(Fail, summary, remedy)
        .about(member)
        .with_health(Health::Corrupt)
        .with_command(format!("member remove {}", member.id.0))
        .with_command(format!("member add {name} --peer-urls {urls}"))
}

/// Returns `word` if it is safe to paste into a shell.
fn shell_word<'a>(word: &'a str, placeholder: &'a str) -> &'a str {
    let is_plain = |it: char| it.is_alphanumeric() || "-_.,:/".contains(it);
    match word.starts_with(char::is_alphanumeric) && word.chars().all(is_plain) {
        true => word,
        false => placeholder,
    }
}

pub(super) fn unreachable(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let answers_tool = (cluster.endpoints.iter()).any(|it| it.member == member.id && !it.is_proxy);
    // A full member breaks off snapshots, which etcd and older peers take for a bad link. It has a finding of its own.
    let is_only_full = answers_tool && is_disk_full(member);
    let failure = (member.failure).filter(|it| it.is_confirmed && !is_only_full)?;
    let is_up = |it: &&MemberFacts| {
        !it.is_confirmed_down() && it.stepped_aside().is_none() && !is_disk_full(it)
    };
    let (left, needed) = (cluster.voters().filter(is_up).count(), cluster.quorum());
    // A shorter lag is no finding yet, but under a new leader it may be all that shows of a long stall.
    let can_write = no_quorum(cluster).is_none() && !waits_for_catch_up(cluster, 1.0);
    let summary = match cluster.own.leader {
        // Over a slow link its heartbeats still arrive, so the others elect no new one.
        Some(leader) if leader == member.id => text!(
            "{member} is unreachable. It is the leader, so writes may stall.",
            "{member} 不可达。它是领导者，因此写入可能停滞。"
        ),
        Some(_) if !member.is_learner && left == needed && can_write => text!(
            "{member} is unreachable. One more loss stops writes.",
            "{member} 不可达。再失去一个成员将无法写入。"
        ),
        _ => text!("{member} is unreachable.", "{member} 不可达。"),
    };
    let mut remedy = match failure.reason {
        // It has been added under a new ID, and is between its application and its start.
        FailureReason::Refused if member.own_cure().is_some() => text!(
            "It has added itself to the cluster, and has yet to start. Read its log if this lasts.",
            "该成员已将自己加入集群，但尚未启动。如果持续如此，请查看其日志。"
        ),
        FailureReason::Refused => text!(
            "The connection is refused: read why the member stopped, in its log, and start it. Replace it if its disk is lost.",
            "连接被拒绝：请先在日志中查看该成员停止的原因，再启动它；如果磁盘已丢失，请替换它。"
        ),
        FailureReason::TimedOut => text!(
            "The connection timed out: check the member's host, its peer URL in `etcdctl member list`, and whether its link is cut or saturated. \
             If it runs, its log says what it waits for.",
            "连接超时：请检查该成员的主机、其在 `etcdctl member list` 中的对等 URL，以及其链路是否中断或饱和。如果它正在运行，其日志会说明等待的原因。"
        ),
        FailureReason::Certificate => text!(
            "A certificate is rejected: check that its peer URL in `etcdctl member list` has the peer port, and that no other program \
             listens there. If so, the members' logs say which certificate to replace.",
            "证书被拒绝：请确认 `etcdctl member list` 中该成员的对等 URL 使用的是对等端口，且没有其他程序在该端口监听。若确实如此，成员的日志会指出需要替换的证书。"
        ),
        FailureReason::UnknownName => text!(
            "Its host name does not resolve: check DNS and its peer URL.",
            "无法解析其主机名：请检查 DNS 和对等 URL。"
        ),
        FailureReason::Restoring => restore_remedy(),
        FailureReason::Joining => text!(
            "It has no data, and is waiting to join the cluster. Its log says for what.",
            "该成员没有数据，正在等待加入集群。其日志会说明等待的原因。"
        ),
        FailureReason::Repairing => text!(
            "It is repairing its data from a peer, and returns by itself. Its log says how far it has come.",
            "该成员正在从其他成员修复数据，之后会自动恢复。其日志会说明进度。"
        ),
        FailureReason::BadAnswer | FailureReason::Disconnected => text!(
            "Check that it is running, and read its log.",
            "请检查它是否在运行，并查看其日志。"
        ),
    };
    if answers_tool {
        if matches!(
            failure.reason,
            FailureReason::Refused | FailureReason::BadAnswer | FailureReason::Disconnected
        ) {
            remedy = text!(
                "If its peer URL has changed, run `etcdctl member update`. Otherwise check the firewall, and read its log.",
                "如果其对等 URL 已更改，请运行 `etcdctl member update`；否则请检查防火墙并查看其日志。"
            );
        }
        let (english, chinese) = (remedy.english, remedy.chinese);
        // etcd falls silent towards its peers while a write to its WAL hangs, and reports nothing of it.
        remedy = match member.upkeep() {
            None if cluster.may_have_official_member() => text!(
                "It runs and answers this tool. If it runs etcd, check first whether its disk hangs. Otherwise the fault is on the way to its peer port. {english}",
                "该成员正在运行并响应本工具。如果它运行的是 etcd，请先检查其磁盘是否无响应；否则故障位于通往其对等端口的路径上。{chinese}"
            ),
            _ => text!(
                "It runs and answers this tool, so the fault is on the way to its peer port. {english}",
                "该成员正在运行并响应本工具，因此故障位于通往其对等端口的路径上。{chinese}"
            ),
        };
    }
    if failure.age >= 1.0 {
        let (age, english, chinese) = (Seconds(failure.age.into()), remedy.english, remedy.chinese);
        remedy = text!(
            "{english} No answer for {age}.",
            "{chinese}已 {age:#}无响应。"
        );
    }
    let can_be_spared = member.is_learner || left > needed;
    let severity = if can_be_spared { Warn } else { Fail };
    Some(Finding::new(severity, summary, remedy))
}

pub(super) fn isolated(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let live = member.live.as_ref().filter(|it| it.leader.is_none())?;
    let has_lasted = member.is_partial || live.leader_age >= UNREACHABLE_SECONDS;
    (has_lasted && cluster.own.leader.is_some() && member.failure.is_none()).then(|| {
        let summary = text!(
            "{member} is running, but cut off from the leader.",
            "{member} 正在运行，但与领导者失去联系。"
        );
        let remedy = text!(
            "Check the network and the certificates between the peer ports.",
            "请检查对等端口之间的网络和证书。"
        );
        Finding::new(Fail, summary, remedy)
    })
}

/// A member follows the leader, but does not reach peers that have no fault of their own.
pub(super) fn cut_link(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    // The others have findings of their own.
    let is_sound = |it: &&MemberFacts| {
        it.failure.is_none() && !is_disk_full(it) && (it.has_leader() || it.live.is_none())
    };
    let unreached = member.unreached.as_ref().filter(|_| is_sound(&member))?;
    let missed =
        Vec::from_iter(cluster.members.iter().filter(is_sound).filter_map(|peer| {
            Some((peer, unreached.get(&peer.id).filter(|it| it.is_confirmed)?))
        }));
    let remedy = match missed.first()?.1.reason {
        FailureReason::UnknownName => text!(
            "Check the name resolution on the host of {member}.",
            "请检查 {member} 所在主机的域名解析。"
        ),
        // A leader on a saturated link keeps its follower, although nothing else gets through.
        _ if missed.iter().all(|it| it.0.live.is_none()) => text!(
            "Nothing shows that those work: they may be down or on a saturated link, and then writes may fail. Check them first, and then the log, routes and firewall of {member}.",
            "没有迹象表明这些成员在工作：它们可能已停机或链路已饱和，此时写入可能失败。请先检查它们，再检查 {member} 的日志、路由和防火墙。"
        ),
        _ => text!(
            "Read the log of {member}. Check its peer certificates, and the routes and firewalls from its host to their peer ports.",
            "请查看 {member} 的日志，并检查其对等证书，以及从其主机到对方对等端口的路由和防火墙。"
        ),
    };
    let names = Vec::from_iter(missed.iter().map(|it| it.0.to_string())).join(", ");
    let summary = text!(
        "{member} cannot reach {names}.",
        "{member} 无法连接 {names}。"
    );
    let voters = Vec::from_iter(cluster.voters().filter(is_sound).map(|it| it.id));
    let is_between_voters = !member.is_learner && missed.iter().any(|it| !it.0.is_learner);
    let severity = match is_between_voters && cluster.spare_voters(&voters) < Some(1) {
        true => Fail,
        false => Warn,
    };
    let finding = Finding::new(severity, summary, remedy);
    // A single link has two ends, and neither is more to blame.
    Some(
        match missed.len() > 1 && unreached.len() == cluster.members.len() - 1 {
            true => finding.with_health(Health::CutOff),
            false => finding,
        },
    )
}

fn lasting_lag(cluster: &ClusterFacts, member: &MemberFacts, seconds: f32) -> Option<Seconds> {
    let lag = *cluster.leader_report()?.lags.get(&member.id)?;
    (lag >= seconds).then(|| Seconds(lag.into()))
}

/// Whether the voters that are up make a quorum only with one that is at least `seconds` behind.
fn waits_for_catch_up(cluster: &ClusterFacts, seconds: f32) -> bool {
    let up = || cluster.voters().filter(|it| !it.is_confirmed_down());
    // A new leader has seen no lag last yet.
    let receives =
        |id| (cluster.endpoints.iter()).any(|it| it.member == id && it.snapshot_bytes > 0);
    let current = up().filter(|it| lasting_lag(cluster, it, seconds).is_none() && !receives(it.id));
    current.count() < cluster.quorum() && up().count() >= cluster.quorum()
}

pub(super) fn behind(cluster: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    // The others have findings of their own.
    let is_following = member.has_leader()
        && member.condition().disk == Disk::Working
        && member.failure.is_none()
        && member.stepped_aside().is_none()
        && !member.upkeep().is_some_and(|it| it.is_joining);
    let lag = lasting_lag(cluster, member, UNREACHABLE_SECONDS).filter(|_| is_following)?;
    let remedy = text!(
        "Stop no other member until it has caught up. If it does not, its disk, its link or the leader's link is too slow. \
         Look for heavy traffic at both members.",
        "在它追上之前，请勿停止其他成员。如果一直追不上，说明其磁盘、其链路或领导者的链路太慢。请检查这两个成员上是否有大流量。"
    );
    if !member.is_learner && waits_for_catch_up(cluster, UNREACHABLE_SECONDS) {
        let summary = text!(
            "Writes wait for {member}, which is {lag} behind the leader.",
            "写入正在等待 {member}，它落后领导者 {lag:#}。"
        );
        return Some(Finding::new(Fail, summary, remedy).with_health(Health::Behind));
    }
    let summary = text!(
        "{member} is {lag} behind the leader.",
        "{member} 落后领导者 {lag:#}。"
    );
    Some(Finding::new(Warn, summary, remedy))
}

pub(super) fn unstable(cluster: &ClusterFacts) -> Option<Finding> {
    // A rolling restart is over once the last leader has lasted.
    let unsettled = cluster
        .reports()
        .filter(|live| live.changes.iter().any(|it| it.age <= SETTLED_SECONDS));
    let counts = unsettled.map(|live| {
        live.changes
            .iter()
            .filter(|it| it.age <= UNSTABLE_SECONDS)
            .count()
    });
    let changes = counts.max().filter(|count| *count >= UNSTABLE_CHANGES)?;
    let period = Seconds(UNSTABLE_SECONDS.into());
    let summary = text!(
        "Leadership is unstable: {changes} changes in {period}.",
        "领导者不稳定：{period:#}内变更 {changes} 次。"
    );
    let remedy = text!(
        "Unless members were restarted, read the logs of the former leaders, and check their disks, CPU and links. Only then raise --heartbeat-interval and --election-timeout.",
        "如果成员没有重启过，请查看前任领导者的日志，并检查其磁盘、CPU 和链路；之后再调高 --heartbeat-interval 和 --election-timeout。"
    );
    Some(Finding::new(Warn, summary, remedy))
}
