//! State shared by the handlers and background tasks.

use kvorum_member::apply::RequestError;
use kvorum_member::condition::Subject;
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_runtime::MemberHandle;
use kvorum_threads::Mutex;
use kvorum_v2_store::{Error, NodeExpiries, V2ErrorCode};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::counters::V2StoreCounters;
use crate::import;
use crate::responses::internal_key_error;
use crate::watchers::V2Watchers;
use crate::writer::V2Writer;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum ServicePhase {
    /// The member has not caught up with its cluster yet.
    Starting,
    /// The v2 member and statistics endpoints work; requests for keys and users wait for the import of etcd's
    /// v2 data.
    Importing,
    Serving,
}

pub(crate) struct V2State {
    pub(crate) member: MemberHandle,
    pub(crate) writer: V2Writer,
    pub(crate) watchers: V2Watchers,
    pub(crate) counters: V2StoreCounters,
    pub(crate) phase: watch::Sender<ServicePhase>,
    pub(crate) deadlines: Mutex<NodeExpiries>,
}

impl V2State {
    pub(crate) fn new(member: MemberHandle) -> Self {
        Self {
            writer: V2Writer::start(member.clone()),
            watchers: V2Watchers::default(),
            counters: V2StoreCounters::new(member.metrics()),
            phase: watch::Sender::new(ServicePhase::Starting),
            deadlines: Mutex::default(),
            member,
        }
    }

    /// Waits until the v2 service reaches a startup phase, for at most the request timeout.
    pub(crate) async fn wait_for_phase(&self, wanted: ServicePhase) -> Result<(), Error> {
        if *self.phase.borrow() >= wanted {
            return Ok(());
        }
        let mut phase = self.phase.subscribe();
        let reached = timeout(
            self.member.settings().request_timeout,
            phase.wait_for(|phase| *phase >= wanted),
        );
        reached
            .await
            .map(drop)
            .map_err(|_| internal_key_error(RequestError::Timeout))
    }

    /// Waits until the v2 tree may be read and written.
    pub(crate) async fn wait_until_ready(&self) -> Result<(), Error> {
        self.member.with_read_view(|view| {
            // etcd's learners serve v2.
            let refusal = self.member.condition().may_serve(Subject::OwnCopy).err();
            if self.member.is_removed() {
                return Err(internal_key_error(RequestError::Stopped));
            }
            if refusal.is_some() || view.cluster.alarms.is_raised(AlarmType::Corrupt) {
                return Err(internal_key_error(RequestError::Corrupt));
            }
            if import::may_have_etcd_3_4_or_3_5_members(view) {
                return Err(V2ErrorCode::Internal.with_cause(
                    "v2 data is unavailable on this member while the cluster version is 3.4 or \
                     3.5; upgrade the remaining etcd members",
                ));
            }
            Ok(())
        })?;
        self.wait_for_phase(ServicePhase::Serving).await
    }
}
