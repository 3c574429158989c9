//! Cases that the simulator does not produce: lost objects, other histories, and other releases' objects.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::AppliedEntry;
use kvorum_member::divergence::EntryChecksums;
use kvorum_member::history::HistoryId;
use kvorum_proto::ids::{LogIndex, Moment, Term};
use kvorum_proto::raftpb::Entry;

use crate::format::{FormatError, decode_log, decode_records, encode_log};
use crate::plan::plan;
use crate::queue::LogQueue;
use crate::{
    Action, Bookmark, Catalog, ChainId, Now, Object, ObjectName, ObjectSource, Outcome, Policy,
    Position, Shipper, Target, Unreachable, WallTime, find_fork,
};

/// Entry N creates revision N at second N.
fn at(index: u64) -> Position {
    Position {
        index: LogIndex(index),
        term: Term(2),
        revision: index as i64,
        time: WallTime(index * 1_000),
    }
}

fn entry(index: u64, history: &str) -> AppliedEntry {
    let data = Some(format!("{history}{index}").into());
    let entry = Entry {
        index: Some(index),
        term: Some(2),
        data,
        r#type: None,
    };
    AppliedEntry {
        entry,
        revision: index as i64,
        checksums: EntryChecksums::default(),
    }
}

fn chain(random: u64) -> ChainId {
    ChainId {
        random,
        ..ChainId::default()
    }
}

fn log_object(id: ChainId, history: &str, first: u64, last: u64) -> (ObjectName, Bytes) {
    let mut queue = LogQueue::default();
    for index in first..=last {
        queue.push(
            &entry(index, history),
            (Moment::default(), at(index).time),
            usize::MAX,
        );
    }
    let (range, records) = queue.next_object(|_| true).unwrap();
    let name = id.name(Object::Log(range));
    (name, encode_log(&name, records).concat().into())
}

#[derive(Default)]
struct Backup(Catalog, BTreeMap<ObjectName, Bytes>);

impl Backup {
    fn with(mut self, id: ChainId, history: &str, bases: &[u64], logs: &[(u64, u64)]) -> Self {
        let objects = self.0.entry(id).or_default();
        objects.bases.extend(bases.iter().copied().map(at));
        for (name, content) in logs.iter().map(|log| log_object(id, history, log.0, log.1)) {
            objects.extend([name.object]);
            self.1.insert(name, content);
        }
        self
    }
}

impl ObjectSource for Backup {
    fn open_base(&self, _: ObjectName) -> io::Result<impl Read> {
        Ok(io::empty())
    }

    fn read_logs(&self, names: &[ObjectName]) -> impl Iterator<Item = io::Result<Bytes>> {
        names.iter().map(|name| Ok(self.1[name].clone()))
    }
}

#[test]
fn only_exact_names_are_parsed() {
    for name in [
        log_object(chain(1), "a", 3, 5).0,
        chain(1).name(Object::Base(at(9))),
    ] {
        assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
        for other in [
            format!("{name}.bak"),
            format!("{name}-1"),
            format!("0/{name}"),
        ] {
            assert_eq!(ObjectName::parse(&other), None);
        }
    }
}

#[test]
fn damaged_renamed_and_newer_log_objects_are_refused() {
    let (name, content) = log_object(chain(1), "a", 3, 5);
    assert_eq!(
        decode_log(&name, &content).unwrap().records[1].applied,
        entry(4, "a")
    );
    let decode_changed = |offset: usize| {
        let mut changed = content.to_vec();
        changed[offset] ^= 3;
        decode_log(&name, &changed.into())
    };
    for offset in 0..content.len() {
        assert!(
            decode_changed(offset).is_err() && decode_log(&name, &content.slice(..offset)).is_err()
        );
    }
    assert!(matches!(decode_changed(8), Err(FormatError::Version(2))));
    assert!(matches!(
        decode_log(&chain(2).name(name.object), &content),
        Err(FormatError::Name(_))
    ));
}

#[test]
fn plans_use_only_bases_that_reach_the_target() {
    let backup = Backup::default()
        .with(chain(1), "a", &[10, 20], &[(11, 22), (18, 30)])
        .with(chain(2), "a", &[25, 50], &[(26, 40), (51, 60), (71, 80)]);
    let gap = |index| {
        Err(Unreachable::Gap {
            chain: chain(2),
            before: at(index),
        })
    };
    for (target, bases) in [
        (Target::Revision(9), Err(Unreachable::TooOld(at(10)))),
        (Target::Revision(20), Ok(vec![10, 20])),
        (Target::Revision(30), Ok(vec![25, 20, 10])),
        (Target::Revision(31), Ok(vec![25])),
        (Target::Revision(45), gap(40)),
        (Target::Time(at(9).time), Err(Unreachable::TooOld(at(10)))),
        (Target::Time(at(27).time), Ok(vec![20, 10, 25])),
        (Target::Time(at(35).time), Ok(vec![25])),
        (Target::Time(at(40).time), Ok(vec![25])),
        (Target::Time(at(45).time), gap(40)),
        (Target::Latest, gap(60)),
    ] {
        let routes = plan(&backup.0, target).map(|(routes, _)| routes);
        assert_eq!(
            routes.map(|it| it.iter().map(|it| it.base.index.0).collect::<Vec<_>>()),
            bases,
            "{target:?}"
        );
    }
}

#[test]
fn holes_are_found_before_and_after_the_newest_base() {
    let holes = |logs: &[(u64, u64)]| {
        Backup::default().with(chain(1), "a", &[10, 30], logs).0[&chain(1)].holes()
    };
    assert!(holes(&[(11, 20), (21, 40)]).is_empty());
    assert!(holes(&[(11, 20)]).is_empty());
    assert_eq!(
        holes(&[(11, 15), (21, 40), (51, 60)]),
        [LogIndex(16), LogIndex(41)]
    );
}

#[test]
fn chains_of_different_histories_are_told_apart() {
    let first = || Backup::default().with(chain(1), "a", &[10], &[(11, 30)]);
    let is_fork = |backup: Backup| find_fork(&backup.0, &backup).is_some();
    assert!(!is_fork(first().with(chain(2), "a", &[12], &[(13, 40)])));
    assert!(is_fork(first().with(chain(2), "b", &[12], &[(13, 40)])));
    let started_empty = ChainId {
        started: at(60).time,
        ..chain(2)
    };
    assert!(is_fork(first().with(started_empty, "b", &[4], &[])));
    let mut bumped = first();
    bumped
        .0
        .entry(chain(2))
        .or_default()
        .bases
        .insert(Position {
            revision: 1_000,
            ..at(35)
        });
    assert!(is_fork(bumped));
}

#[test]
fn chains_without_common_entries_are_compared_by_their_ids() {
    let named = |random: u64, history: Option<u64>| {
        let mut id = chain(random << 56);
        if let Some(history) = history {
            id.name_history(HistoryId::from_random(history));
        }
        id
    };
    for (one, other, is_fork) in [
        (Some(1), Some(1), false),
        (Some(1), Some(2), true),
        (Some(1), None, false),
    ] {
        let backup = Backup::default().with(named(1, one), "a", &[10], &[(11, 20)]);
        let backup = backup.with(named(2, other), "a", &[40], &[(41, 50)]);
        assert_eq!(
            find_fork(&backup.0, &backup).is_some(),
            is_fork,
            "{other:?}"
        );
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
        let (id, now) = (chain(1), Now::default());
        let bookmark = Some(Bookmark {
            chain: id,
            shipped_for: Duration::ZERO,
        });
        let policy = Policy::new(Duration::ZERO, Duration::ZERO);
        let mut shipper =
            Shipper::new(policy, (id.cluster, id.member), at(checkpoint), bookmark, 2);
        while shipper.poll(now).is_some() {}
        for index in checkpoint + 1..=applied {
            shipper.push(&[entry(index, history)], now);
        }
        shipper.finish(
            Outcome::listed(&Backup::default().with(id, "a", &[10], &[(11, 20)]).0[&id]),
            now.moment,
        );
        shipper.finish(Outcome::Confirmed(Some((LogIndex(applied), 0))), now.moment);
        match shipper.poll(now) {
            Some(Action::PutLog(name, _)) if resumes => assert_eq!(name.chain, id),
            Some(Action::PutBase) if !resumes => {
                assert_ne!(shipper.name_base(at(applied), None, now).unwrap().chain, id);
            }
            other => panic!("{history} from {checkpoint} to {applied}: {other:?}"),
        }
    }
}

fn clock_at(seconds: u64) -> Now {
    Now {
        moment: Moment::default(),
        wall: WallTime(seconds * 1_000),
    }
}

/// A shipper at entry `index` that waits for its first read index and, with a bookmark, for the listing.
fn start_shipper(index: u64, bookmark: Option<Bookmark>) -> Shipper {
    let (id, policy) = (chain(1), Policy::new(Duration::ZERO, Duration::ZERO));
    let mut shipper = Shipper::new(policy, (id.cluster, id.member), at(index), bookmark, 2);
    while shipper.poll(Now::default()).is_some() {}
    shipper
}

/// Uploads the next log object, and returns its stamps in seconds.
fn ship_stamps(shipper: &mut Shipper) -> Vec<u64> {
    let Some(Action::PutLog(name, records)) = shipper.poll(Now::default()) else {
        panic!("no log object is due");
    };
    shipper.finish(Outcome::Log(Some(name)), Moment::default());
    let records = decode_records(records).unwrap();
    assert_eq!(name.object.end(), records.last().unwrap().position());
    records.iter().map(|it| it.time.0 / 1_000).collect()
}

/// A write with an earlier stamp than its predecessor would be part of restores to times before it.
#[test]
fn stamps_hold_while_the_clock_is_behind() {
    let mut shipper = start_shipper(10, None);
    shipper.finish(
        Outcome::Confirmed(Some((LogIndex(10), 0))),
        Moment::default(),
    );
    shipper.name_base(at(10), None, clock_at(9_000)).unwrap();
    for (index, seconds) in [(11, 8_000), (12, 9_001), (13, 8_001)] {
        shipper.push(&[entry(index, "a")], clock_at(seconds));
    }
    let base = shipper.name_base(at(13), None, clock_at(8_002)).unwrap();
    assert_eq!(base.object.end().time, clock_at(9_001).wall);
    // A step of over an hour is taken for a correction.
    shipper.push(&[entry(14, "a")], clock_at(100));
    assert_eq!(ship_stamps(&mut shipper), [9_000, 9_001, 9_001, 100]);
}

#[test]
fn resumed_chain_stamps_nothing_before_its_tip() {
    let bookmark = Bookmark {
        chain: chain(1),
        shipped_for: Duration::ZERO,
    };
    let mut shipper = start_shipper(20, Some(bookmark));
    shipper.push(&[entry(21, "a")], clock_at(5));
    let backup = Backup::default().with(chain(1), "a", &[10], &[(11, 20)]);
    shipper.finish(Outcome::listed(&backup.0[&chain(1)]), Moment::default());
    assert_eq!(ship_stamps(&mut shipper), [20]);
    shipper.push(&[entry(22, "a")], clock_at(6));
    assert_eq!(ship_stamps(&mut shipper), [20]);
}

/// The pause used to be as long as the upload, however long that left the member without a backup.
#[test]
fn slow_failed_base_is_retried_after_a_minute() {
    let after = |seconds| Now {
        moment: Moment(Duration::from_secs(seconds)),
        ..Now::default()
    };
    let mut shipper = start_shipper(10, None);
    shipper.finish(Outcome::Confirmed(Some((LogIndex(10), 0))), after(0).moment);
    assert!(matches!(shipper.poll(after(0)), Some(Action::PutBase)));
    shipper.finish(Outcome::Base(None), after(3_600).moment);
    assert!(matches!(shipper.poll(after(3_659)), Some(Action::Confirm)));
    assert!(shipper.poll(after(3_659)).is_none());
    assert!(matches!(shipper.poll(after(3_660)), Some(Action::PutBase)));
}
