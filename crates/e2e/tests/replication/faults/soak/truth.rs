//! What the operator has done to each host, and what the cluster therefore owes its clients.

use kvorum_e2e::rng::TestRng;

/// Room for five voters, a replica and a spare.
pub(super) const HOSTS: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Voter,
    Replica,
}

/// Whether the cluster counts a host as a voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Vote {
    #[default]
    No,
    /// It is being added or removed.
    Maybe,
    Yes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Disk {
    /// It has all that its member has acknowledged. The operator never empties such a disk.
    Current,
    /// Empty or damaged, in a way that `--kvorum-replace-lost` and `--kvorum-join` promise to handle.
    #[default]
    Lost,
    /// The manual leaves it to the operator.
    Wrong,
}

/// Ordered by severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    #[default]
    None,
    /// It can be part of a quorum, but may be unable to reach the leader.
    PartlyCut,
    /// It may or may not work.
    Shaky,
    /// It is stopped, frozen or cut off.
    Down,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Host {
    /// What the operator wants it to be.
    pub(super) role: Option<Role>,
    pub(super) vote: Vote,
    pub(super) disk: Disk,
    pub(super) trouble: Trouble,
    /// A procedure or mistake of this round is using it.
    pub(super) is_busy: bool,
    /// Never killed.
    pub(super) is_spared: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Truth {
    pub(super) hosts: [Host; HOSTS],
    /// No name resolves, so no connection between members can be opened.
    pub(super) lacks_names: bool,
    /// The times in the backup may be wrong.
    pub(super) has_had_wrong_clock: bool,
}

impl Host {
    pub(super) fn is_member(&self) -> bool {
        self.role.is_some()
    }

    pub(super) fn is_voter(&self) -> bool {
        self.role == Some(Role::Voter)
    }

    /// It will serve again once the faults have ended.
    pub(super) fn is_dependable(&self) -> bool {
        self.is_member() && self.disk == Disk::Current && !self.is_busy
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.is_dependable() && self.trouble == Trouble::None
    }

    pub(super) fn is_spare(&self) -> bool {
        !self.is_member() && self.vote == Vote::No && !self.is_busy
    }
}

impl Truth {
    pub(super) fn select(&self, wanted: impl Fn(&Host) -> bool) -> Vec<usize> {
        (0..HOSTS)
            .filter(|&host| wanted(&self.hosts[host]))
            .collect()
    }

    pub(super) fn pick(&self, rng: &mut TestRng, wanted: impl Fn(&Host) -> bool) -> Option<usize> {
        Some(self.select(wanted))
            .filter(|hosts| !hosts.is_empty())
            .map(|hosts| rng.pick(&hosts))
    }

    pub(super) fn trouble(&mut self, host: usize, trouble: Trouble) {
        self.hosts[host].trouble = self.hosts[host].trouble.max(trouble);
    }

    /// Whether such hosts are a majority, however the changes of the membership turn out.
    fn has_majority(&self, counts: impl Fn(&Host) -> bool) -> bool {
        let ayes = self.select(|it| it.vote == Vote::Yes && counts(it)).len();
        ayes > self.select(|it| it.vote != Vote::No && !counts(it)).len()
    }

    /// Whether a majority of the voters runs with its data.
    pub(super) fn must_serve(&self) -> bool {
        !self.lacks_names
            && self.has_majority(|it| it.is_dependable() && it.trouble <= Trouble::PartlyCut)
    }

    pub(super) fn cannot_serve(&self) -> bool {
        let up = self
            .select(|it| it.vote != Vote::No && it.trouble < Trouble::Down)
            .len();
        let down = self
            .select(|it| it.vote == Vote::Yes && it.trouble == Trouble::Down && it.is_dependable())
            .len();
        // The survivor of a recovery is busy, and serves alone even if it is cut off.
        down > 0 && up <= down
    }

    /// Picks a member that the cluster can do without for good.
    pub(super) fn pick_expendable(&self, rng: &mut TestRng) -> Option<usize> {
        let host = self.pick(rng, Host::is_dependable)?;
        let mut after = self.clone();
        after.hosts[host].is_busy = true;
        after.has_majority(Host::is_dependable).then_some(host)
    }
}
