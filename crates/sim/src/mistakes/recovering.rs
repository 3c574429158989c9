//! Plans and carries out recoveries.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_member::recovery::{
    PeerAnswer, Purpose, RecoveryError, RecoveryObstacle, RecoveryToken, Survivor,
};
use kvorum_member::start::Start;
use kvorum_proto::ids::MemberId;
use kvorum_storage::wal;

use super::Site;
use super::boot::{Outcome, wal_options};
use super::host::{HostIndex, host_at};
use super::process::Process;
use crate::disk::Disk;

/// The Unix time at which a run begins.
pub(super) const START_TIME: Duration = Duration::from_secs(1_800_000_000);

impl Site {
    /// Stops the member, and returns the token of its plan if there is one.
    pub(super) fn plan_recovery(&mut self, index: HostIndex) -> Option<RecoveryToken> {
        self.stop(index);
        let files = self.hosts[index].files();
        let log = wal::open(&files.vfs, &files.wal, wal_options())
            .ok()?
            .recovered;
        let last = log.entries.last().map(|it| (it.term(), it.index()));
        let last = last.unwrap_or((log.snapshot.term(), log.snapshot.index()));
        let mut survivor = Survivor::load(&files, log, Purpose::Inspect(None)).ok()?;
        let answers = self.ask_survivors_peers(index, &mut survivor);
        let plan = survivor.plan(&answers);
        self.note(|| format!("host {index} plans a recovery:\n{plan}"));
        self.check_plan(index, &survivor, last, &plan.token());
        plan.token().ok()
    }

    fn check_plan(
        &mut self,
        index: HostIndex,
        survivor: &Survivor,
        last: (u64, u64),
        verdict: &Result<RecoveryToken, RecoveryObstacle>,
    ) {
        let Some(truth) = self.hosts[index].mounted.truth else {
            return;
        };
        let asked = survivor
            .peers()
            .iter()
            .filter_map(|it| host_at(&it.peer_urls[0]));
        // A founder that has just got its first entries does not have its truth yet.
        let may_be_fellow = |host: &HostIndex| {
            let is_unused = self
                .reach(index, *host)
                .is_none_or(|it| it.core.is_first_start());
            self.hosts[*host]
                .mounted
                .truth
                .map_or(!is_unused, |it| it == truth)
        };
        let fellows: Vec<_> = asked
            .filter(may_be_fellow)
            .filter_map(|it| self.reach(index, it))
            .collect();
        let is_ahead = |it: &&Process| {
            let is_voter = it.core.conf_state().voters.contains(&it.owner.node.0);
            is_voter
                && it.has_published()
                && (it.core.last_entry_term().0, it.core.status().last.0) > last
        };
        let is_wrong = match verdict {
            Ok(_) => fellows.iter().any(is_ahead),
            Err(RecoveryObstacle::Leader(_)) => !fellows.iter().any(|it| it.has_leader()),
            Err(_) => false,
        };
        if is_wrong {
            let details = format!("the plan on host {index} says {verdict:?}");
            self.violate(
                "a recovery plan must judge all running members rightly",
                details,
            );
        }
    }

    fn ask_survivors_peers(
        &self,
        index: HostIndex,
        survivor: &mut Survivor,
    ) -> BTreeMap<MemberId, PeerAnswer> {
        let mut answers = BTreeMap::new();
        while let Some(peer) = survivor
            .peers()
            .iter()
            .find(|it| !answers.contains_key(&it.id()))
        {
            let (id, host) = (
                peer.id(),
                host_at(&peer.peer_urls[0]).expect("a host's URL"),
            );
            let position = self.position(index, host);
            answers.insert(
                id,
                position.map_or(PeerAnswer::Silent(String::new()), PeerAnswer::Position),
            );
            if let Some(list) = self.member_list(index, host) {
                survivor.learn_members(&list);
            }
        }
        answers
    }

    /// Carries out [`Step::Recover`](kvorum_member::start::Step::Recover).
    pub(super) fn recover(&mut self, index: HostIndex, start: &mut Start<Disk>) -> Outcome {
        let token = self.hosts[index]
            .settings
            .recovery_token
            .ok_or("no token")?;
        start.settings.recovery_token = None;
        let (opened, files) = (start.take_wal(), start.files.clone());
        let mut survivor = Survivor::load(&files, opened.recovered.clone(), Purpose::Recover)?;
        let answers = self.ask_survivors_peers(index, &mut survivor);
        self.audit();
        match survivor.recover(&files, opened, &answers, START_TIME + self.now().0) {
            Err(RecoveryError::Obstacle(_)) => {
                self.count("recoveries refused");
                self.hosts[index].refused_tokens.push(token);
            }
            recovered => {
                self.check_recovery(index, token, recovered?);
                self.count("recoveries");
                self.fork_truth(index);
            }
        }
        Ok(start.reread()?)
    }

    /// Notes that an operator has started a new history on the host, and given up the writes that it lacks.
    pub(super) fn fork_truth(&mut self, index: HostIndex) {
        let timeline = self.next_serial();
        self.hosts[index].mounted.knows_removal = false;
        let truth = &mut self.hosts[index].mounted.truth;
        let founding = truth.map_or(timeline, |it| it.founding);
        *truth = Some(super::host::Truth { founding, timeline });
        self.forgive_lost_writes();
    }
}
