//! The simulator's drill `backups` covers retention and the age.

use std::time::Duration;

use kvorum_member::history::HistoryStamp;
use kvorum_proto::ids::{LogIndex, Moment};

use super::{Action, Obstacle, Outcome, Policy, Reading, Shipper, StartingMember};
use crate::format::{VERSION, decode_records};
use crate::tests::{at, chain, entry, stored_chain};
use crate::{Bookmark, Chain, Marker, Now, Object, Succession, WallTime};

/// A shipper with a bucket that stores everything at once.
struct Bench {
    shipper: Shipper,
    applied: u64,
    has_quorum: bool,
    folder: Chain,
    /// The requests to the bucket, without the reads.
    requests: usize,
    uploads: usize,
    reads: usize,
    /// What the reading of an object runs into.
    obstacle: fn(Object) -> Option<Obstacle>,
    /// The stamps of all shipped entries in seconds, and the earliest times.
    stamps: Vec<(u64, u64)>,
}

fn time(moment: u64, wall: u64) -> Now {
    Now {
        moment: Moment(Duration::from_secs(moment)),
        wall: WallTime(wall * 1_000),
    }
}

impl Bench {
    fn start(checkpoint: u64, folder: Chain) -> Self {
        let member = StartingMember {
            cluster: chain(1).cluster,
            member: chain(1).member,
            history: None,
            is_forced: false,
            checkpoint: at(checkpoint),
            bookmark: Bookmark {
                chain: folder.bases.first().map(|_| chain(1)),
                ..Bookmark::default()
            },
            random: 2,
        };
        let policy = Policy::new(Duration::ZERO, Duration::from_hours(168));
        Self {
            shipper: Shipper::new(policy, member, Now::default()),
            applied: checkpoint,
            has_quorum: true,
            folder,
            requests: 0,
            uploads: 0,
            reads: 0,
            obstacle: |_| None,
            stamps: Vec::new(),
        }
    }

    fn apply(&mut self, history: &str, now: Now) {
        self.applied += 1;
        self.shipper.push(&[entry(self.applied, history)], now);
    }

    fn run(&mut self, now: Now) {
        while let Some(action) = self.shipper.poll(now) {
            let is_upload = matches!(
                action,
                Action::PutLog(..) | Action::PutBase | Action::Claim(..)
            );
            self.uploads += usize::from(is_upload);
            let (outcome, requests) = self.execute(action, now);
            self.requests += requests;
            self.shipper.finish(outcome, now.moment);
        }
    }

    /// Writes at every second that is a multiple of `write_interval`, which 0 is not.
    fn run_seconds(&mut self, seconds: std::ops::Range<u64>, write_interval: u64) {
        for second in seconds {
            let now = time(second, 20 + second);
            if second > 0 && second % write_interval == 0 {
                self.apply("a", now);
            }
            self.run(now);
        }
    }

    fn execute(&mut self, action: Action, now: Now) -> (Outcome, usize) {
        match action {
            Action::Confirm => (
                Outcome::Confirmed(self.has_quorum.then_some((LogIndex(self.applied), 0))),
                0,
            ),
            Action::Save(_) => (Outcome::Saved(true), 0),
            Action::List(_) => (Outcome::Listed(Some(self.folder.clone())), 2),
            Action::Claim(..) => (Outcome::Claimed(true), 1),
            Action::Check(_, expected) => {
                let mut found = Chain::default();
                found.extend(expected);
                (Outcome::Checked(Some(found)), 2)
            }
            Action::ReadBack(_, objects) => {
                let mut obstacles = objects.iter().map(|it| (self.obstacle)(*it)).enumerate();
                let found = obstacles.find(|(_, it)| it.is_some());
                let (intact, obstacle) = found.unwrap_or((objects.len(), None));
                self.reads += intact + usize::from(obstacle.is_some());
                let reading = Reading {
                    intact,
                    bytes: 0,
                    obstacle,
                };
                (Outcome::ReadBack(Some(reading)), 0)
            }
            Action::Survey(survey) => (
                Outcome::Surveyed(Some([(survey.own, self.folder.clone())].into())),
                3,
            ),
            Action::CleanUp(_) => (Outcome::CleanedUp(true), 3),
            Action::PutBase => {
                let name = self
                    .shipper
                    .name_base(at(self.applied), HistoryStamp::Unnamed, now);
                self.folder.extend(name.map(|it| it.object));
                (Outcome::Base(name), 1)
            }
            Action::PutLog(name, records) => {
                let records = decode_records(records, VERSION).unwrap().into_iter();
                let stamps =
                    records.map(|it| (it.stamp.time.0 / 1_000, it.stamp.earliest.0 / 1_000));
                self.stamps.extend(stamps);
                self.folder.extend([name.object]);
                (Outcome::Log(Some(name)), 1)
            }
        }
    }
}

#[test]
fn chain_resumes_only_where_the_log_meets_it() {
    for (checkpoint, history, applied, resumes) in [
        (15, "a", 25, true),
        (20, "a", 25, true),
        (21, "a", 25, false),
        (15, "b", 25, false),
        (15, "a", 18, false),
    ] {
        let mut bench = Bench::start(checkpoint, stored_chain());
        (checkpoint..applied).for_each(|_| bench.apply(history, time(0, 30)));
        bench.run(time(0, 30));
        let status = bench.shipper.status(Moment::default());
        assert_eq!(status.restorable.map(|it| it.index.0), Some(applied));
        assert_eq!(
            status.gaps == 0,
            resumes,
            "{history} from {checkpoint} to {applied}"
        );
    }
}

/// The last writes of an old host made every export after a recovery ask for a chain.
#[test]
fn superseded_chain_goes_on_only_with_a_quorum() {
    for (is_followed, has_quorum, goes_on) in [
        (false, false, true),
        (true, false, false),
        (true, true, true),
    ] {
        let mut folder = stored_chain();
        let (end, by) = ((at(20).index, at(20).time), chain(2));
        (folder.markers).extend(is_followed.then_some(Marker::Followed(Succession { end, by })));
        let mut bench = Bench::start(20, folder);
        bench.has_quorum = has_quorum;
        bench.run_seconds(0..5, 1);
        assert_eq!(bench.uploads > 0, goes_on, "{is_followed} {has_quorum}");
    }
}

#[test]
fn stamps_say_when_they_cannot_be_trusted() {
    let mut bench = Bench::start(10, Chain::default());
    bench.run(time(0, 9_000));
    for (case, now, has_quorum, stamp) in [
        ("on time", time(1, 9_001), true, (9_001, 9_001)),
        ("a step forward", time(2, 9_102), true, (9_102, 9_002)),
        // An earlier stamp would put the write into restores to times before its predecessor.
        ("and back", time(3, 9_003), false, (9_102, 9_003)),
        ("cut off", time(200, 9_200), true, (9_200, 9_102)),
        ("a correction", time(201, 100), true, (100, 100)),
    ] {
        bench.apply("a", now);
        bench.has_quorum = has_quorum;
        bench.run(now);
        assert_eq!(bench.stamps.pop(), Some(stamp), "{case}");
    }
}

#[test]
fn resumed_chain_stamps_nothing_before_its_tip() {
    let mut bench = Bench::start(20, stored_chain());
    for now in [time(0, 5), time(1, 6)] {
        bench.apply("a", now);
        bench.run(now);
    }
    assert_eq!(bench.stamps, [(20, 0), (20, 6)]);
}

#[test]
fn checks_add_few_requests() {
    let count = |seconds: u64, writes_per_second: u64| {
        let mut bench = Bench::start(10, stored_chain());
        (10..20).for_each(|_| bench.apply("a", time(0, 20)));
        for second in 0..seconds {
            let now = time(second, 20 + second);
            bench.run(now);
            for _ in 0..writes_per_second {
                bench.apply("a", now);
                bench.run(now);
            }
        }
        bench.requests
    };
    assert!((8_000..10_000).contains(&count(86_400, 0)));
    assert!((7_200..7_200 * 11 / 10).contains(&count(3_600, 2)));
}

#[test]
fn slow_failed_base_is_retried_after_a_minute() {
    let mut bench = Bench::start(10, Chain::default());
    while let Some(action) = bench
        .shipper
        .poll(time(0, 0))
        .filter(|it| !matches!(it, Action::PutBase))
    {
        let (outcome, _) = bench.execute(action, time(0, 0));
        bench.shipper.finish(outcome, Moment::default());
    }
    bench
        .shipper
        .finish(Outcome::Base(None), time(3_600, 0).moment);
    for (second, bases) in [(3_659, 0), (3_660, 1)] {
        bench.run(time(second, second));
        assert_eq!(bench.folder.bases.len(), bases);
    }
}

const IDLE: u64 = u64::MAX;

/// At S3's prices, an upload costs as much as 12.5 reads.
#[test]
fn reading_back_costs_less_than_uploading_at_any_rate_of_writes() {
    for write_interval in [1, 7, 60, 3_600, IDLE] {
        let mut bench = Bench::start(10, Chain::default());
        bench.run_seconds(0..86_000, write_interval);
        let (reads, uploads) = (bench.reads, bench.uploads);
        assert!(
            (2 * uploads..=12 * uploads).contains(&reads),
            "{reads} reads for {uploads} uploads, one every {write_interval} s"
        );
    }
}

#[test]
fn damage_is_reported_until_a_new_base_is_complete() {
    let mut bench = Bench::start(10, Chain::default());
    bench.run_seconds(0..100, 1);
    // Without a quorum, there is no base.
    bench.has_quorum = false;
    bench.run_seconds(100..111, IDLE);
    bench.obstacle = |it| (it.end().index == LogIndex(50)).then_some(Obstacle::Damaged);
    bench.run_seconds(111..170, IDLE);
    let status = bench.shipper.status(time(170, 0).moment);
    assert_eq!(status.restorable.map(|it| it.index), Some(LogIndex(49)));
    assert!(status.is_missing_objects && status.age >= Duration::from_secs(130));

    bench.has_quorum = true;
    bench.run_seconds(170..175, IDLE);
    let status = bench.shipper.status(time(175, 0).moment);
    assert_eq!(
        (status.restorable.map(|it| it.index.0), status.losses),
        (Some(109), 1)
    );
    assert!(!status.is_missing_objects && status.age <= Duration::from_secs(2));
}

#[test]
fn storage_that_spoils_every_object_gets_few_bases() {
    let mut bench = Bench::start(10, Chain::default());
    bench.obstacle = |_| Some(Obstacle::Damaged);
    bench.run_seconds(0..86_400, IDLE);
    assert!((24..40).contains(&bench.uploads), "{}", bench.uploads);
}

#[test]
fn denied_reads_leave_the_backup_working_and_unverified() {
    let mut bench = Bench::start(10, Chain::default());
    bench.obstacle = |_| Some(Obstacle::Denied);
    bench.run_seconds(0..600, 1);
    let status = bench.shipper.status(time(600, 0).moment);
    assert!(status.is_unverified && status.age <= Duration::from_secs(2));
    assert!(
        bench.reads <= 31 && bench.folder.bases.len() == 1,
        "{}",
        bench.reads
    );

    bench.obstacle = |_| None;
    bench.run_seconds(600..621, 1);
    assert!(!bench.shipper.status(time(621, 0).moment).is_unverified);
}

#[test]
fn chain_with_unknown_checksums_gets_one_new_base() {
    let mut bench = Bench::start(20, stored_chain());
    bench.obstacle = |it| (it.end().time <= at(20).time).then_some(Obstacle::NoChecksum);
    bench.run_seconds(1..600, 1);
    let gaps = bench.shipper.status(time(600, 0).moment).gaps;
    assert_eq!((bench.folder.bases.len(), gaps), (2, 0));
}
