//! The corners of the rule that the simulator's `shortages` drill does not reach.

use super::*;

const LOCAL: MemberId = MemberId(1);
const PEERS: [MemberId; 2] = [MemberId(2), MemberId(3)];

fn shortage(spare_bytes: u64, last_resort_bytes: u64) -> Shortage {
    Shortage {
        is_acute: true,
        spare_bytes,
        last_resort_bytes,
        room_bytes: 1000,
        has_inodes: true,
    }
}

/// One of three voters, with ten entries that are committed and applied.
struct Follower {
    rule: ShortageRule,
    log: LogFacts,
    now: u64,
}

impl Follower {
    fn short_of(resource: Resource, spare_bytes: u64) -> Self {
        let mut rule = ShortageRule::new(10);
        rule.on_measured(resource, Some(shortage(spare_bytes, spare_bytes)));
        (rule.footprint.disk_bytes, rule.footprint.memory_bytes) = (400, 400);
        let log = LogFacts {
            has_leader: true,
            is_voter: true,
            other_voters: PEERS.to_vec(),
            last: 10,
            committed: 10,
            applied: 10,
            ..LogFacts::default()
        };
        Self { rule, log, now: 0 }
    }

    fn aside_for(resource: Resource, spare_bytes: u64) -> Self {
        let mut member = Self::short_of(resource, spare_bytes);
        member.tick(GRACE_TICKS + 1);
        (member.log.last, member.log.committed) = (11, 11);
        member.tick(1);
        assert!(member.rule.is_aside());
        member
    }

    fn tick(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            self.rule.update(self.now, self.log.clone());
        }
    }

    fn hear(&mut self, peer: MemberId, resource: Resource, stance: Stance) {
        let notice = ShortageNotice {
            resource,
            stance,
            snapshot_bytes_max: 0,
        };
        self.rule.on_notice(self.now, peer, notice);
        self.tick(1);
    }

    fn notice(&self) -> ShortageNotice {
        self.rule.own_notice().expect("the member is short")
    }
}

#[test]
fn learner_steps_aside_at_once_and_holds_nothing() {
    let mut learner = Follower::short_of(Resource::Memory, 0);
    learner.log.is_voter = false;
    learner.hear(PEERS[0], Resource::Memory, Stance::Undecided);
    assert_eq!(learner.notice().stance, Stance::Aside);
    assert_eq!(learner.rule.holder(Resource::Memory, LOCAL), None);

    let mut voter = Follower::aside_for(Resource::Disk, 0);
    voter.hear(MemberId(4), Resource::Memory, Stance::Needed);
    assert_eq!(voter.rule.holder(Resource::Memory, LOCAL), None);
}

#[test]
fn peer_near_the_same_limit_cannot_stand_in() {
    for (resource, is_short) in [(Resource::Memory, true), (Resource::Disk, false)] {
        let mut member = Follower::short_of(resource, 100);
        member.hear(PEERS[0], Resource::Memory, Stance::Near);
        assert_eq!(member.rule.is_quorum_short(), is_short, "{resource:?}");
    }
}

#[test]
fn member_stays_aside_until_a_peer_is_full_too() {
    let mut member = Follower::aside_for(Resource::Memory, 100);
    member.hear(PEERS[0], Resource::Memory, Stance::Near);
    assert_eq!(member.notice().stance, Stance::Aside);
    member.hear(PEERS[0], Resource::Memory, Stance::Undecided);
    assert_eq!(member.notice().stance, Stance::Needed);
}

/// Otherwise no entry could ever be committed again, and so no delete.
#[test]
fn member_without_margin_takes_the_entry_that_the_quorum_waits_for() {
    let mut member = Follower::aside_for(Resource::Memory, 100);
    assert!(!member.rule.takes_append(12, false, |_| 101));
    member.tick(5);
    assert!(member.rule.has_left_log() && !member.rule.is_silent());
    member.tick(6);
    assert!(member.rule.takes_append(12, false, |_| 101));
}

/// Guards against an exit on a full disk beside etcd members, which go on writing.
#[test]
fn needed_member_takes_no_data_beyond_its_room_but_still_deletes() {
    let mut rule = ShortageRule::new(10);
    rule.set_prepared_bytes(700);
    rule.on_measured(Resource::Disk, Some(shortage(0, 0)));
    let puts = [11, 12, 13].map(|index| rule.takes_append(index, false, |_| 600));
    assert_eq!(puts, [true, true, false]);
    let delete = |resource| u64::from(resource == Resource::Disk) * 600;
    assert!(rule.takes_append(13, false, delete));
    rule.on_measured(Resource::Disk, Some(shortage(0, 0)));
    assert!(rule.takes_append(14, false, |_| 600));
}

#[test]
fn backlog_beyond_the_margin_is_refused_also_in_a_full_cluster() {
    let mut member = Follower::short_of(Resource::Disk, 100);
    member.hear(PEERS[0], Resource::Disk, Stance::Needed);
    member.log.committed = 50;
    assert!(member.rule.takes_append(20, true, |_| 100));
    assert!(!member.rule.takes_append(30, true, |_| 1));
    member.tick(1);
    assert!(member.rule.is_silent());
}

#[test]
fn outage_makes_a_member_that_has_left_ask_for_any_snapshot_that_fits() {
    let mut member = Follower::aside_for(Resource::Memory, 8);
    member.rule.takes_append(12, true, |_| 9);
    member.log.committed = 12;
    member.tick(100);
    assert_eq!(member.notice().snapshot_bytes_max, 300);
    member.log.has_leader = false;
    member.tick(1);
    member.log.has_leader = true;
    member.tick(OUTAGE_ELECTIONS * 10);
    assert_eq!(member.notice().snapshot_bytes_max, 300);
    member.tick(1);
    assert!(!member.rule.is_silent());
    assert_eq!(member.notice().snapshot_bytes_max, 408);
    member.rule.on_commit_without_this_member();
    assert!(member.rule.is_silent());
    assert_eq!(member.notice().snapshot_bytes_max, 300);
}

#[test]
fn member_with_room_again_refuses_clients_until_it_has_caught_up() {
    let mut member = Follower::aside_for(Resource::Disk, 0);
    member.rule.on_measured(Resource::Disk, None);
    member.log.committed = 50;
    member.tick(100);
    assert_eq!(member.rule.supply(Resource::Disk, LOCAL), Supply::Aside);
    assert!(member.rule.takes_append(50, true, |_| 1000));
    member.log.last = 50;
    member.tick(1);
    assert!(member.rule.is_idle());
}

/// A member whose messages do not reach the leader never finishes a trial.
#[test]
fn hold_ends_unless_a_trial_renews_it() {
    let mut member = Follower::short_of(Resource::Memory, 100);
    member.tick(1);
    assert_eq!(member.notice().stance, Stance::Needed);
    member.tick(GRACE_TICKS + TRIAL_ELECTIONS * 10);
    assert_eq!(member.notice().stance, Stance::Undecided);
}

/// Guards against a member that leaves the log although compactions free as much as the writes take.
#[test]
fn member_follows_for_as_long_as_its_disk_is_measured_to_have_room() {
    let mut member = Follower::aside_for(Resource::Disk, 100);
    for index in 12..50 {
        assert!(member.rule.takes_append(index, true, |_| 60));
        member
            .rule
            .on_measured(Resource::Disk, Some(shortage(100, 100)));
    }
    assert!(!member.rule.takes_append(50, true, |_| 200));
    for (spare_bytes, expected) in [(199, Supply::LeftLog), (200, Supply::Aside)] {
        member
            .rule
            .on_measured(Resource::Disk, Some(shortage(spare_bytes, 200)));
        assert_eq!(member.rule.supply(Resource::Disk, LOCAL), expected);
    }
}

#[test]
fn outage_spends_the_last_resort_on_a_snapshot_first_and_then_on_the_log() {
    let mut member = Follower::aside_for(Resource::Disk, 0);
    member
        .rule
        .on_measured(Resource::Disk, Some(shortage(0, 500)));
    assert!(!member.rule.takes_append(12, true, |_| 9));
    (member.log.committed, member.log.has_leader) = (12, false);
    // No leader has had the chance to offer a snapshot, however long the election takes.
    member.tick(100);
    member.log.has_leader = true;
    member.tick(OUTAGE_ELECTIONS * 10 + 1);
    assert_eq!(member.notice().snapshot_bytes_max, 500);
    assert!(!member.rule.takes_append(12, true, |_| 9));
    member.tick(OFFER_WAIT_ELECTIONS * 10);
    assert!(member.rule.takes_append(12, true, |_| 9));
    assert!(!member.rule.takes_append(13, true, |_| 500));
}

#[test]
fn member_is_silent_for_longer_after_each_refused_snapshot() {
    let mut member = Follower::short_of(Resource::Disk, 0);
    member.rule.on_measured(Resource::Disk, None);
    let pauses = [(); 4].map(|()| {
        let start = member.now;
        member.rule.on_snapshot_refused(start, Resource::Disk);
        while member.rule.is_silent() {
            member.tick(1);
        }
        member.now - start
    });
    assert_eq!(pauses, [50, 100, 150, 150]);
    assert_eq!(member.rule.supply(Resource::Disk, LOCAL), Supply::LeftLog);
    member.rule.on_snapshot();
    assert!(member.rule.is_idle());
}
