//! Provides the running member's status to the health checks.

use kvorum_member::condition::{Condition, Disk};
use kvorum_member::consensus::RaftRole;
use kvorum_member::core::Core;
use kvorum_mvcc::Interval;
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::ids::MemberId;
use tokio::sync::oneshot;

use crate::health_source::{ActiveAlarm, HealthSource, ProbeConsistency, ProbeResultSender};
use kvorum_member::backend::storage_version;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::errors::error_message;
use kvorum_transport::ReadinessGate;

/// Exposes a running member, and the gate before its gRPC services, to the health endpoints.
pub struct MemberHealthSource(pub MemberHandle, pub ReadinessGate);

impl HealthSource for MemberHealthSource {
    fn alarms(&self) -> Vec<ActiveAlarm> {
        let alarms = self
            .0
            .read_view()
            .cluster
            .alarms
            .list(AlarmType::None as i32);
        let named = alarms
            .iter()
            .map(|alarm| match AlarmType::try_from(alarm.alarm) {
                Ok(AlarmType::Nospace) => ActiveAlarm::NoSpace,
                Ok(AlarmType::Corrupt) => ActiveAlarm::Corrupt,
                _ => ActiveAlarm::Unknown,
            });
        // A diverged member stays unhealthy when the alarm is disarmed.
        let diverged = self
            .0
            .condition()
            .has_diverged()
            .then_some(ActiveAlarm::Corrupt);
        named.chain(diverged).collect()
    }

    fn condition(&self) -> Condition {
        self.0.notice_blocked_write();
        self.0.condition()
    }

    fn start_probe_read(&self, read: ProbeConsistency, done: ProbeResultSender) {
        let member = self.0.clone();
        let gate = self.1.clone();
        let read_key = move || {
            // A member that passes this check gets clients.
            if matches!(read, ProbeConsistency::Linearizable) && !gate.is_open() {
                return Err("the member is starting and serves no clients yet".to_owned());
            }
            // The health probe only checks that the read completes, so its result is ignored.
            let _ = member
                .keys_view()
                .count(&Interval::single(bytes::Bytes::new()), 0);
            Ok(())
        };
        match read {
            ProbeConsistency::Serializable => done.send(read_key()),
            ProbeConsistency::Linearizable if self.0.condition().disk >= Disk::Behind => {
                done.send(Err("the disk of this member has stalled".to_owned()));
            }
            ProbeConsistency::Linearizable => self.0.probe_read_index(move |confirmed| {
                done.send(
                    confirmed
                        .map_err(|error| error_message(error).to_owned())
                        .and_then(|()| read_key()),
                );
            }),
        }
    }

    fn start_readiness_check(&self, done: ProbeResultSender) {
        if self.1.is_diverting() {
            return done.send(Err("this member sends its clients to the others".to_owned()));
        }
        let member = self.0.clone();
        tokio::spawn(async move {
            done.send(member.awaited_voter().await.map_or(Ok(()), |id| {
                Err(format!(
                    "no link yet to member {id}, which the leader reaches"
                ))
            }));
        });
    }

    fn report_raft_status(&self, reply: oneshot::Sender<String>) {
        let id = self.0.identity().member;
        self.0.inspect_core(move |core, _| {
            // The client may have disconnected.
            let _ = reply.send(raft_status_json(id, core));
        });
    }

    fn cluster_version(&self) -> Option<String> {
        self.0
            .read_view()
            .cluster
            .version
            .map(|version| version.to_string())
    }

    fn storage_version(&self) -> Option<String> {
        let cluster = self.0.read_view().cluster.version;
        Some(storage_version(cluster).to_string())
    }
}

/// Source: etcd v3.7.1, its Raft library's `status.go` (`Status.MarshalJSON`).
fn raft_status_json(id: MemberId, core: &Core) -> String {
    let status = core.status();
    let (term, leader) = (status.leadership.term.0, status.leadership.leader);
    let (commit, applied) = (status.committed.0, status.applied.0);
    let state = match status.leadership.role {
        RaftRole::Follower => "StateFollower",
        RaftRole::PreCandidate => "StatePreCandidate",
        RaftRole::Candidate => "StateCandidate",
        RaftRole::Leader => "StateLeader",
    };
    let peers = core.replication_progress().into_iter();
    let progress: Vec<_> = peers
        .map(|peer| format!(r#""{}":{{"match":{}}}"#, peer.member, peer.matched.0))
        .collect();
    let progress = progress.join(",");
    format!(
        r#"{{"id":"{id}","term":{term},"commit":{commit},"lead":"{leader}","raftState":"{state}","applied":{applied},"progress":{{{progress}}}}}"#
    )
}
