//! Runs the applicant's side of [`kvorum_member::admission`]: before the member starts, once it serves, and after the
//! cluster has made it stop.

mod application;

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::admission::{
    AdmissionRecord, AdmissionStage, DataOrigin, JoinAnswer, JoinFlags, JoinRequest, JoinStep,
};
use kvorum_member::history::{HistoryFiles, HistoryStamp};
use kvorum_member::start::{Launch, Start};
use kvorum_member::stop::StopCause;
use kvorum_storage::vfs::OsVfs;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::bootstrap::{MemberStartError, StartContext};
use crate::peer::admission::ask_leader;
use crate::wait_log::WaitLog;
use crate::{MemberHandle, StopReason};

pub use application::apply;

const RETRY_DELAY: Duration = Duration::from_millis(500);
const WAITING: &str = "waiting to join the cluster";
const RESTART_HINT: &str = "at its next start, this member will ask to join under a new ID";

const REJOIN_HINT: &str = "this member has no data, and the cluster does not list it; to add it, start it with \
    --kvorum-join, or empty its data directory and use `etcdctl member add`";

/// What remains of an admission once the member runs.
pub struct Admission {
    rejoin_key: String,
    flags: JoinFlags,
    files: HistoryFiles<OsVfs>,
    record: Option<AdmissionRecord>,
    origin: DataOrigin,
}

impl Admission {
    /// Takes over from a `start` that is about to launch its member.
    #[must_use]
    pub fn new(start: &Start<OsVfs>, launch: &Launch, context: &StartContext<'_>) -> Self {
        let record = start.disk.admission().cloned();
        let is_pending = record.is_some();
        context.metrics.admission_pending.set(is_pending.into());
        Self {
            rejoin_key: context.config.kvorum_rejoin_key.clone(),
            flags: start.settings.join_flags(&start.disk),
            files: start.files.clone(),
            record,
            origin: start.origin(launch),
        }
    }

    /// Whether the member has yet to finish joining.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.record.is_some()
    }

    /// Notes that the member has published its attributes, and so is a current member.
    pub fn confirm_membership(&mut self) {
        self.origin = DataOrigin::Cluster;
        self.flags.has_new_key = false;
        // A member has to start on a full disk.
        if let Err(error) = self.files.save_key(&self.rejoin_key) {
            warn!(%error, "cannot save --kvorum-rejoin-key; if this member is removed, it may join again");
        }
    }

    /// Asks for the promotion, if one is due, and ends the admission.
    pub async fn finish(&mut self, member: &MemberHandle) {
        let Some(record) = &self.record else {
            return;
        };
        let votes = record.stage == AdmissionStage::Entered { votes: true };
        let mut log = WaitLog::new(WAITING);
        // Every applicant is added as a learner, so one that is meant to vote must ask for its
        // promotion.
        while votes && member.is_learner() {
            match request_promotion(member).await {
                JoinAnswer::Wait(reason) | JoinAnswer::Refused(reason) => log.report(reason),
                JoinAnswer::NotLeader(_) => log.report("no leader responds".to_owned()),
                _ => {}
            }
            sleep(RETRY_DELAY).await;
        }
        if let Err(error) = self.files.clear_admission() {
            warn!(%error, "cannot remove member/admission; the next start will try again");
        }
        self.record = None;
        member.metrics().admission_pending.set(0.0);
        info!("local-member-id" = %member.identity().member, "is-learner" = member.is_learner(), "finished joining the cluster");
    }

    /// Prepares the next start to apply for admission, if that cures the reason for the stop. The returned reason is
    /// then a failure, so that a supervisor restarts the member.
    #[must_use]
    pub fn after_stop(&self, member: &MemberHandle, stop: StopReason) -> StopReason {
        let (cause, reason) = match (&stop, member.stop_cause()) {
            (StopReason::Removed, _) => (StopCause::Removed, MemberStartError::Removed.to_string()),
            (StopReason::Fatal(reason), Some(cause)) => (cause, reason.clone()),
            _ => return stop,
        };
        if !self.flags.applies_after(cause, self.origin) {
            if (cause, self.origin) == (StopCause::Removed, DataOrigin::Founding) {
                warn!("{REJOIN_HINT}");
            }
            return stop;
        }
        let cluster = member.read_view().cluster;
        let record = AdmissionRecord {
            cluster: member.identity().cluster.0,
            members: cluster.membership.members().cloned().collect(),
            stage: AdmissionStage::Stopped {
                reason: reason.clone(),
            },
        };
        StopReason::Fatal(match (self.files.save_admission(&record), cause) {
            (Err(error), _) => format!("{reason}; cannot write member/admission: {error}"),
            (Ok(()), StopCause::Mismatch(mismatch)) => format!("{mismatch}; {RESTART_HINT}"),
            (Ok(()), _) => format!("{reason}; {RESTART_HINT}"),
        })
    }
}

async fn request_promotion(member: &MemberHandle) -> JoinAnswer {
    let cluster = member.read_view().cluster;
    let find = |id| cluster.membership.member(id);
    let (Some(own), Some(leader)) = (find(member.identity().member), find(member.leader())) else {
        return JoinAnswer::NotLeader(Vec::new());
    };
    let request = JoinRequest {
        member: own.clone(),
        cluster: Some(member.identity().cluster.0),
        token: None,
        history: HistoryStamp::Unsupported,
        former_id: None,
        step: JoinStep::Promote,
    };
    let urls = BTreeSet::from_iter(leader.peer_urls.clone());
    ask_leader(&member.dialer(), &urls, &request).await
}
