use super::{
    Contradiction, Duration, LogIndex, Moment, RevisionBounds, RevisionTimes, SPANS_MAX, Testimony,
};

/// A member whose log indexes equal its revisions.
struct Member(RevisionTimes);

impl Member {
    fn start(second: u64, revision: i64) -> Self {
        let mut member = Self(RevisionTimes::default());
        member.at(second).apply(revision);
        member
    }

    fn at(&mut self, second: u64) -> &mut Self {
        let time = Duration::from_secs(second);
        self.0.set_clock(Moment(time), time);
        self
    }

    fn probe(&mut self, committed: u64) -> &mut Self {
        let number = self.0.start_probe();
        self.0.on_probe_answered(number, LogIndex(committed));
        self
    }

    fn apply(&mut self, revision: i64) -> &mut Self {
        self.0.on_applied(LogIndex(revision as u64), revision);
        self
    }

    fn revision_at(&self, second: i64) -> Option<i64> {
        self.0.revision_at(second).revision()
    }
}

#[test]
fn member_that_keeps_up_knows_every_time() {
    let mut member = Member::start(10, 1);
    member.probe(1).apply(2).apply(3);
    member.at(19).probe(3).at(20).apply(4).at(30).probe(4);
    let found = [i64::MIN, 10, 11, 20, 21, 32].map(|it| member.revision_at(it));
    assert_eq!(found, [1, 1, 3, 3, 4, 4].map(Some));
    assert_eq!(member.revision_at(33), None);
    let times = [2, 3, 4].map(|it| member.0.time_of(it));
    assert_eq!(times, [10, 10, 20].map(Some));
}

#[test]
fn paused_member_does_not_vouch_for_its_pause() {
    let mut member = Member::start(5, 7);
    let number = member.at(10).0.start_probe();
    member.at(20).0.on_probe_answered(number, LogIndex(7));
    member.probe(8).apply(8).apply(9);
    let found = [12, 13, 20, 21].map(|it| member.revision_at(it));
    assert_eq!(found, [Some(7), None, None, Some(9)]);
    assert_eq!([8, 9].map(|it| member.0.time_of(it)), [None, Some(20)]);
    let other = RevisionBounds { min: 8, max: 99 };
    assert_eq!(member.0.revision_at(15).narrow(other).revision(), Some(8));
}

/// A clock that was slow and was then slewed has made no step, and is right by the time that a tool compares it.
#[test]
fn members_whose_clocks_differed_contradict_each_other() {
    // Revision 2 is written at second 20, and revision 3 at second 26.
    let testimony = |slow: u64, second: i64| {
        let mut member = Member::start(10 - slow, 1);
        member.at(20 - slow).probe(1).apply(2);
        member.at(26 - slow).probe(2).apply(3).at(60).probe(3);
        Testimony {
            bounds: member.0.revision_at(second),
            later_max: member.0.revision_at(second + Testimony::LATER_SECONDS).max,
        }
    };
    let combine = |slow, second| {
        let all = [0, 0, slow].map(|it| testimony(it, second));
        Testimony::combine(&all).map(RevisionBounds::revision)
    };
    let (earlier, later) = (2, 3);
    assert_eq!(combine(8, 23), Err(Contradiction { earlier, later }));
    assert_eq!(combine(8, 40), Ok(Some(3)));
    assert!((10..40).all(|second| combine(1, second).is_ok()));
}

#[test]
fn new_member_does_not_take_the_store_for_empty() {
    let mut member = Member::start(20, 1);
    assert_eq!(member.probe(5).revision_at(15), None);
    assert_eq!(member.apply(5).revision_at(15), None);
    assert_eq!(member.revision_at(21), Some(5));
}

#[test]
fn step_of_the_clock_voids_earlier_times() {
    for wall in [50, 150] {
        let mut member = Member::start(100, 1);
        member.probe(1).apply(2);
        let now = Moment(Duration::from_secs(101));
        assert!(member.0.set_clock(now, Duration::from_secs(wall)));
        member.apply(2).probe(2).apply(3);
        let times = [2, 3].map(|it| member.0.time_of(it));
        assert_eq!(times, [None, Some(wall as u32)]);
        assert_eq!(member.revision_at(wall as i64 - 5), None);
    }
}

#[test]
fn forgotten_revisions_have_no_time() {
    let mut member = Member::start(1, 1);
    for second in 2..SPANS_MAX as u64 + 20 {
        member.at(second).probe(second - 1).apply(second as i64);
    }
    assert_eq!(member.0.spans.len(), SPANS_MAX);
    assert_eq!((member.0.time_of(5), member.revision_at(5)), (None, None));
    assert_eq!(member.revision_at(50), Some(49));
}
