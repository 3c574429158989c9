//! State shared by the handlers and background tasks.

use std::sync::{Mutex, MutexGuard, PoisonError};

use kvorum_member::apply::RequestError;
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_runtime::Member;
use kvorum_v2_store::{Code, Deadlines, Error};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::counters::Counters;
use crate::import;
use crate::responses::internal;
use crate::watchers::Watchers;
use crate::writer::Writer;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Phase {
    /// The member has not caught up with its cluster yet.
    Starting,
    /// Members and statistics are served; keys and users wait for the import.
    Importing,
    Serving,
}

pub(crate) struct State {
    pub(crate) member: Member,
    pub(crate) writer: Writer,
    pub(crate) watchers: Watchers,
    pub(crate) counters: Counters,
    pub(crate) phase: watch::Sender<Phase>,
    deadlines: Mutex<Deadlines>,
}

impl State {
    pub(crate) fn new(member: Member) -> Self {
        Self {
            writer: Writer::start(member.clone()),
            watchers: Watchers::default(),
            counters: Counters::new(member.metrics()),
            phase: watch::Sender::new(Phase::Starting),
            deadlines: Mutex::default(),
            member,
        }
    }

    pub(crate) fn deadlines(&self) -> MutexGuard<'_, Deadlines> {
        self.deadlines
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a phase, for at most the request timeout.
    pub(crate) async fn reach(&self, wanted: Phase) -> Result<(), Error> {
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
            .map_err(|_| internal(RequestError::Timeout))
    }

    /// Waits until the tree may be read and written.
    pub(crate) async fn tree_is_ready(&self) -> Result<(), Error> {
        self.member.look(|view| {
            if self.member.has_diverged() || view.cluster.alarms.is_raised(AlarmType::Corrupt) {
                return Err(internal(RequestError::Corrupt));
            }
            if import::has_old_members(view) {
                return Err(Code::Internal.because(
                    "v2 data is unavailable on this member until no member of etcd 3.4 or 3.5 is left",
                ));
            }
            Ok(())
        })?;
        self.reach(Phase::Serving).await
    }
}
