//! Checks the continuous backup.

use crate::Severity::{Fail, Note, Warn};
use crate::finding::text;
use crate::upkeep::BackupFailure;
use crate::{ClusterFacts, Finding, MemberFacts, Seconds, Text};

pub(super) const STALE_SECONDS: f64 = 300.0;
/// Shorter failures are made up for by retries.
const FAILING_SECONDS: f64 = 5.0;
const LOSS_SECONDS: f64 = 3_600.0;

/// A member's own backup is broken, even if another member's works.
pub(super) fn failing(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    let upkeep = member.upkeep()?;
    let failure = upkeep.backup_failure.as_ref();
    let is_reported = |it: &&BackupFailure| it.seconds >= FAILING_SECONDS || it.cause == "missing";
    let Some(failure) = failure.filter(is_reported) else {
        let age = Seconds(upkeep.backup_loss_age.filter(|age| *age < LOSS_SECONDS)?);
        let summary = text!(
            "The backup of {member} lost objects or had a second writer {age} ago.",
            "{member} 的备份于 {age:#}前丢失了对象或出现了第二个写入者。"
        );
        let remedy = text!(
            "The member has started a new chain, and its log says why. Earlier states may be gone; `etcdutl backup \
             list` shows what is left.",
            "该成员已开始新的备份链，其日志说明了原因。较早的状态可能已丢失；`etcdutl backup list` 可显示剩余内容。"
        );
        return Some(Finding::new(Warn, summary, remedy));
    };
    let age = Seconds(failure.seconds);
    let (Text { english, chinese }, remedy) = explain(&failure.cause);
    let summary = match &*failure.request {
        "cleanup" | "survey" => text!(
            "{member} has not deleted old backups for {age}: {english}.",
            "{member} 已有 {age:#}未能删除旧备份：{chinese}。"
        ),
        "read" => text!(
            "The backup of {member} is unverified, because reading it back has failed for {age}: {english}.",
            "{member} 的备份未经校验，因为回读已持续失败 {age:#}：{chinese}。"
        ),
        _ => text!(
            "The backup of {member} has been failing for {age}: {english}.",
            "{member} 的备份已持续失败 {age:#}：{chinese}。"
        ),
    };
    Some(Finding::new(Warn, summary, remedy))
}

/// The meaning of a value of the label `cause`, and its remedy.
fn explain(cause: &str) -> (Text, Text) {
    let see_log = text!(
        "The log line \"backup request failed\" has the details.",
        "日志行 \"backup request failed\" 给出了详情。"
    );
    let meaning = match cause {
        "credentials" => text!("the credentials are rejected", "凭据被拒绝"),
        "permission" => text!("a permission is missing", "缺少权限"),
        "clock" => text!(
            "its clock differs from the server's",
            "其时钟与服务器不一致"
        ),
        "no-bucket" => text!("the bucket does not exist", "存储桶不存在"),
        "region" => text!("the bucket is in another region", "存储桶位于其他区域"),
        "folder" => text!("the folder is missing or unusable", "目录不存在或不可用"),
        "no-space" => text!("there is no space", "空间不足"),
        "certificate" => text!("the server's certificate is rejected", "服务器证书被拒绝"),
        "unreachable" => text!("the storage does not answer", "存储没有响应"),
        "missing" => {
            let remedy = text!(
                "The member starts a new chain by itself. Find out what deletes, hides or damages the objects.",
                "该成员会自动开始新的备份链。请查明是什么删除、隐藏或损坏了这些对象。"
            );
            return (
                text!(
                    "stored objects are missing or damaged",
                    "已存储的对象丢失或损坏"
                ),
                remedy,
            );
        }
        _ => text!("requests fail", "请求失败"),
    };
    (meaning, see_log)
}

/// The members have started without their data while the backup did not answer, and serve an empty store.
pub(super) fn earlier_cluster(cluster: &ClusterFacts) -> Option<Finding> {
    let mut backups = cluster.members.iter().filter_map(|it| it.upkeep()?.backup);
    backups.any(|it| it.has_earlier_cluster).then(|| {
        let summary = text!(
            "This cluster was founded empty, but its backup has the data of an earlier one with the same ID.",
            "本集群以空数据创建，但其备份中存有一个 ID 相同的更早集群的数据。"
        );
        let remedy = text!(
            "If the members have lost their disks or started without their volumes, mount those, or restore the older chain \
             that `etcdutl backup list` shows, with --chain. If you meant to start afresh, move the folders of the older \
             chains out of the backup; this finding then ends within five minutes.",
            "如果成员丢失了磁盘或启动时未挂载数据卷，请挂载数据卷，或用 --chain 恢复 `etcdutl backup list` 显示的较早备份链。如果确实要重新开始，请将较早备份链的目录移出备份，此项将在五分钟内消失。"
        );
        Finding::new(Fail, summary, remedy)
    })
}

pub(super) fn shared(cluster: &ClusterFacts) -> Option<Finding> {
    let backups = cluster.members.iter().filter_map(|it| it.upkeep()?.backup);
    let count = backups
        .map(|it| it.other_clusters_chains)
        .max()
        .filter(|count| *count > 0)?;
    let summary = text!(
        "A restore has to name its chain, because the backup also has chains of other clusters: {count}.",
        "恢复时必须指定备份链，因为备份中还有其他集群的 {count} 条备份链。"
    );
    let remedy = text!(
        "Give each cluster, also a drill, a --kvorum-backup-url of its own. Then move the folders that a member's log \
         names out of this backup; this finding ends within five minutes.",
        "请为每个集群（包括演练集群）设置各自的 --kvorum-backup-url，然后将成员日志中列出的目录移出此备份，此项将在五分钟内消失。"
    );
    Some(Finding::new(Warn, summary, remedy))
}

pub(super) fn unverified(_: &ClusterFacts, member: &MemberFacts) -> Option<Finding> {
    member.upkeep()?.backup?.is_unverified.then(|| {
        let summary = text!(
            "The backup of {member} is unverified, because its credentials may not read it.",
            "{member} 的备份未经校验，因为其凭据没有读取权限。"
        );
        let remedy = text!(
            "Allow s3:GetObject, so that the member notices and replaces damaged objects. Otherwise run `etcdutl backup \
             verify` from a timer.",
            "请授予 s3:GetObject 权限，使成员能够发现并替换损坏的对象；否则请定时运行 `etcdutl backup verify`。"
        );
        Finding::new(Note, summary, remedy)
    })
}

/// Every founder of a restore reads the backup under its own user ID.
pub(super) fn unreadable(cluster: &ClusterFacts) -> Option<Finding> {
    let backups = || cluster.members.iter().filter_map(|it| it.upkeep()?.backup);
    let count = backups().map(|it| it.unreadable_chains).max()?;
    let remedy = text!(
        "Put the members' users into one group. Then run `chgrp -R GROUP FOLDER` and `chmod -R g+rwX,o= FOLDER` on the \
         backup's folder, as root. New chains are open to that group by themselves.",
        "请将各成员的用户加入同一个组，然后以 root 身份对备份目录执行 `chgrp -R GROUP FOLDER` 和 `chmod -R g+rwX,o= FOLDER`。新的备份链会自动向该组开放。"
    );
    if count > 0 {
        let summary = text!(
            "A restore would fail, because a member's user ID lacks the permission to read backup chains: {count}.",
            "恢复将会失败，因为某个成员的用户 ID 无权读取 {count} 条备份链。"
        );
        return Some(Finding::new(Warn, summary, remedy));
    }
    (cluster.members.len() > 1 && backups().any(|it| it.is_private)).then(|| {
        let summary = text!(
            "Everyone may write to the backup's folder, so its chains stay private, and no other user ID can restore them.",
            "所有用户都可写入备份目录，因此其中的备份链保持私有，其他用户 ID 无法用它们恢复。"
        );
        Finding::new(Note, summary, remedy)
    })
}

/// Only `doctor` says this, because the dashboard has no `--ignore`. A single member is often just a trial.
pub(super) fn missing(cluster: &ClusterFacts) -> Option<Finding> {
    let lacks_backup = |it: &MemberFacts| it.upkeep().is_some_and(|it| it.backup.is_none());
    let is_examined = !cluster.endpoints.is_empty() && cluster.members.len() > 1;
    (is_examined && cluster.members.iter().all(lacks_backup)).then(|| {
        let summary = text!(
            "No member has a continuous backup.",
            "没有成员开启持续备份。"
        );
        let remedy = text!(
            "Set --kvorum-backup-url, unless you save snapshots regularly.",
            "除非已定期保存快照，否则请设置 --kvorum-backup-url。"
        );
        Finding::new(Note, summary, remedy)
    })
}

pub(super) fn kept(cluster: &ClusterFacts) -> Option<Finding> {
    let counts = cluster
        .members
        .iter()
        .filter_map(|it| Some(it.upkeep()?.kept_backup_chains));
    let count = counts.max().filter(|count| *count > 0)?;
    let summary = text!(
        "Backup chains that never expire: {count}.",
        "永不过期的备份链：{count} 条。"
    );
    let remedy = text!(
        "They may have the only copy of writes, as after a restore, a recovery or a start from an old disk. Others \
         may have this cluster's own past: of those, delete only the file base/keep. A member's log says what to do with each; use only the lines since its last start. Until then, a restore may ask for --chain.",
        "它们可能包含某些写入的唯一副本，例如在恢复或从旧磁盘启动之后。其中一些可能包含本集群自己的历史，对这些备份链只应删除文件 base/keep。成员的日志说明了每条备份链的处理方法，请只看其最近一次启动之后的行。在处理之前，恢复时可能需要指定 --chain。"
    );
    Some(Finding::new(Note, summary, remedy))
}

pub(super) fn stale(cluster: &ClusterFacts) -> Option<Finding> {
    let backup = cluster.backup().filter(|it| it.age > STALE_SECONDS)?;
    let age = Seconds(backup.age);
    let summary = text!(
        "The backup has made no progress for {age}.",
        "备份已有 {age:#}没有进展。"
    );
    let remedy = text!(
        "Check the bucket and its credentials. The log line \"backup request failed\" has the cause.",
        "请检查存储桶及其凭据。日志行 \"backup request failed\" 给出了原因。"
    );
    Some(Finding::new(Warn, summary, remedy))
}
