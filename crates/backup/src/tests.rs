//! Cases that the simulator does not produce: lost objects, other histories, and other releases' objects.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::AppliedEntry;
use kvorum_member::divergence::EntryChecksums;
use kvorum_member::history::HistoryId;
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, Moment, Term};
use kvorum_proto::raftpb::Entry;

use crate::format::{FormatError, decode_log, encode_log};
use crate::plan::plan;
use crate::queue::LogQueue;
use crate::retention::{Cleanup, Retention, Standpoint};
use crate::{
    Catalog, Chain, ChainId, Marker, Object, ObjectName, ObjectSource, Position, Run, Stamp,
    Target, TimeDoubt, Unreachable, WallTime, check_time, find_fork, heirs_of, select_chains,
    split_branches,
};

/// Entry N creates revision N at second N.
pub(crate) fn at(index: u64) -> Position {
    Position {
        index: LogIndex(index),
        term: Term(2),
        revision: index as i64,
        time: WallTime(index * 1_000),
        run: Run::default(),
    }
}

pub(crate) fn entry(index: u64, history: &str) -> AppliedEntry {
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

pub(crate) fn chain(random: u64) -> ChainId {
    ChainId {
        random,
        ..ChainId::default()
    }
}

/// The history `late` has been cut off from second 14 until it has caught up at second 17.
fn log_object(id: ChainId, history: &str, first: u64, last: u64) -> (ObjectName, Bytes) {
    let mut queue = LogQueue::default();
    for index in first..=last {
        let (time, earliest) = match (history, index) {
            ("late", 15..=17) => (at(17).time, at(14).time),
            _ => (at(index).time, at(index).time),
        };
        queue.push(
            &entry(index, history),
            (Moment::default(), Stamp { time, earliest }),
            usize::MAX,
        );
    }
    let (range, records) = queue.next_object(|_| true).unwrap();
    let name = id.name(Object::Log(range));
    (name, encode_log(&name, records).concat().into())
}

/// A chain with a base at entry 10, and a log up to 20.
pub(crate) fn stored_chain() -> Chain {
    Backup::default().with(chain(1), "a", &[10], &[(11, 20)]).0[&chain(1)].clone()
}

#[derive(Default)]
struct Backup(Catalog, BTreeMap<ObjectName, Bytes>);

impl Backup {
    fn record(&mut self, id: ChainId, by: ChainId) {
        let chain = self.0.get_mut(&id).unwrap();
        let marker = chain.record_for(id, by, &vec![(id, LogIndex(u64::MAX))]);
        chain.markers.extend(marker);
    }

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
        changed[offset] ^= 1;
        decode_log(&name, &changed.into())
    };
    for offset in 0..content.len() {
        assert!(
            decode_changed(offset).is_err() && decode_log(&name, &content.slice(..offset)).is_err()
        );
    }
    assert!(matches!(decode_changed(8), Err(FormatError::Version(3))));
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
    // Chains that name no history belong together only if a third one spans the gap.
    let apart = || first().with(chain(2), "a", &[35], &[]);
    assert!(is_fork(apart()));
    let peer = ChainId {
        member: MemberId(2),
        ..chain(3)
    };
    assert!(!is_fork(apart().with(peer, "a", &[12], &[(13, 40)])));
    let mut bumped = first();
    bumped
        .0
        .entry(chain(2))
        .or_default()
        .bases
        .insert(Position {
            revision: 1_000,
            ..at(30)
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
        (Some(1), None, true),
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
fn runs_that_continue_the_same_entry_become_two_chains() {
    let mut folder = stored_chain();
    let mut add = |(id, parent, link), first, last| {
        let Object::Log(mut log) = log_object(chain(1), "a", first, last).0.object else {
            unreachable!("it is a log object");
        };
        log.last.run = Run {
            id,
            parent,
            link: LogIndex(link),
        };
        let name = chain(1).name(Object::Log(log));
        assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
        folder.logs.insert(log);
        let chains = split_branches(Catalog::from([(chain(1), folder.clone())]));
        let ends = chains.values().map(|it| it.spans()[0].to.index.0);
        ends.collect::<Vec<_>>()
    };
    assert_eq!(add((7, 0, 20), 18, 30), [30]);
    assert_eq!(add((8, 7, 30), 31, 40), [40]);
    // The first run was not dead after all.
    assert_eq!(add((0, 0, 0), 21, 25), [40, 25]);
    assert_eq!(add((9, 7, 30), 31, 50), [50, 25, 40]);
}

#[test]
fn claim_is_no_base() {
    let claim = Marker::Claim(Run {
        id: 7,
        parent: 0,
        link: LogIndex(20),
    });
    let mut folder = Chain::default();
    for marker in [claim, Marker::Keep] {
        folder.add_path(chain(1), &marker.path(chain(1)));
    }
    assert!(folder.bases.is_empty() && folder.markers == [claim, Marker::Keep].into());
}

/// A restore keeps the member IDs, so their new chains cover the same log indexes as their old ones.
#[test]
fn live_chain_of_a_restored_peer_expires_as_usual() {
    let named = |member, history| {
        let mut id = ChainId {
            member: MemberId(member),
            started: at(history * 20).time,
            ..chain(0)
        };
        id.name_history(HistoryId::from_random(history));
        id
    };
    let (own, old, live) = (named(1, 2), named(2, 1), named(2, 2));
    let mut backup = Backup::default()
        .with(own, "b", &[3], &[])
        .with(old, "a", &[3], &[(4, 30)])
        .with(live, "b", &[3], &[(4, 9)]);
    let retention = Retention {
        keep: Duration::from_hours(1),
        history: Some(HistoryId::from_random(2)),
        absorbed: [].into(),
        milestones: Vec::new(),
        own_runs: [(own, 0)].into(),
        contradicted: None,
    };
    let standpoint = Standpoint {
        now: at(9).time,
        run: Run::default(),
        started_at: LogIndex(3),
        committed: LogIndex(9),
        is_failing: false,
        may_delete: true,
    };
    let survey = retention.survey(own, LogIndex(0), Duration::ZERO);
    assert_eq!(
        retention.judge(&survey, &backup.0, &standpoint).kept,
        [old].into()
    );

    // The chain of an older release names no history.
    let unnamed = ChainId { random: 0, ..old };
    backup = backup.with(unnamed, "a", &[3], &[(4, 30)]);
    let kept = |backup: &Backup| retention.judge(&survey, &backup.0, &standpoint).kept;
    // Without a record, either may be a clone's.
    assert_eq!(kept(&backup), [old, unnamed, live].into());
    backup.record(unnamed, own);
    assert_eq!(kept(&backup), [old, unnamed].into());
}

/// The member with the shortest period deleted the chains of all others.
#[test]
fn ended_chain_expires_by_the_period_of_its_writer() {
    let of = |member, started| ChainId {
        member: MemberId(member),
        started: at(started).time,
        ..chain(0)
    };
    let (own, ended, next) = (of(1, 100), of(2, 10), of(2, 100));
    let period = |seconds| Marker::Period(Duration::from_secs(seconds));
    let mut retention = Retention {
        keep: Duration::from_secs(50),
        history: None,
        absorbed: [].into(),
        milestones: Vec::new(),
        own_runs: [(own, 0)].into(),
        contradicted: None,
    };
    retention.note_base(at(100), Duration::ZERO);
    let survey = retention.survey(own, LogIndex(0), retention.keep);
    let standpoint = Standpoint {
        now: at(200).time,
        run: Run::default(),
        started_at: LogIndex(100),
        committed: LogIndex(200),
        is_failing: false,
        may_delete: true,
    };
    for (notes, expires) in [
        (&[(own, 9)][..], true),
        (&[(ended, 500)], false),
        (&[(ended, 0), (ended, 60)], false),
        (&[(ended, 100)], true),
        (&[(ended, 500), (next, 60)], true),
        (&[(ended, 60), (next, 500)], false),
    ] {
        let mut backup = Backup::default()
            .with(own, "a", &[100], &[(101, 200)])
            .with(ended, "a", &[10], &[(11, 20)])
            .with(next, "a", &[100], &[(101, 200)]);
        for (id, seconds) in notes {
            assert_eq!(
                Marker::parse(
                    *id,
                    &format!("{}/period-{}", id.base_folder(), seconds * 1_000)
                ),
                Some(period(*seconds))
            );
            backup
                .0
                .get_mut(id)
                .unwrap()
                .markers
                .insert(period(*seconds));
        }
        let cleanups = retention.judge(&survey, &backup.0, &standpoint).cleanups;
        let deletes = |it: &Cleanup| matches!(it, Cleanup::Delete { chain, .. } if *chain == ended);
        assert_eq!(cleanups.iter().any(deletes), expires, "{notes:?}");
        let outdated = backup.0[&own].markers.iter().copied().collect();
        assert_eq!(
            cleanups.last(),
            Some(&Cleanup::NotePeriod(own, period(50), outdated))
        );
    }
}

#[test]
fn chain_of_a_trial_does_not_expire_after_a_mismatch() {
    let own = chain(1);
    let mut backup = Backup::default().with(own, "a", &[10, 20], &[(11, 20), (21, 30)]);
    let mut retention = Retention {
        keep: Duration::from_hours(1),
        history: None,
        absorbed: [].into(),
        milestones: Vec::new(),
        own_runs: [(own, 0)].into(),
        contradicted: None,
    };
    retention.note_base(at(20), Duration::ZERO);
    let standpoint = Standpoint {
        now: at(10_000).time,
        run: Run::default(),
        started_at: LogIndex(10),
        committed: LogIndex(30),
        is_failing: false,
        may_delete: true,
    };
    let survey = retention.survey(own, LogIndex(0), Duration::from_hours(2));
    let cleanups = |backup: &Backup| {
        let mut cleanups = retention.judge(&survey, &backup.0, &standpoint).cleanups;
        cleanups.retain(|it| !matches!(it, Cleanup::NotePeriod(..)));
        cleanups
    };
    assert_eq!(cleanups(&backup).len(), 1);
    let markers = &mut backup.0.get_mut(&own).unwrap().markers;
    markers.insert(Marker::Mismatch(15));
    assert_eq!(cleanups(&backup), []);
}

/// A short and a long chain of each of three histories. They end at the revisions 20, 30, and so on.
fn three_histories() -> (Backup, [ChainId; 6]) {
    let chains = [1, 2, 3, 4, 5, 6].map(|number: u64| {
        let mut id = chain(number * 0x0101_0101_0101_0101);
        id.name_history(HistoryId::from_random(number.div_ceil(2)));
        id
    });
    let add = |backup: Backup, (id, end)| backup.with(id, "a", &[10], &[(11, end)]);
    let ends = chains.into_iter().zip((20..).step_by(10));
    (ends.fold(Backup::default(), add), chains)
}

#[test]
fn named_chain_that_ends_early_gets_a_warning() {
    let (backup, [short, long, _, _, _, newest]) = three_histories();
    let warning = |id: ChainId, target| {
        select_chains(&mut backup.0.clone(), &id.to_string(), target, &backup).unwrap()
    };
    let text = warning(short, Target::Latest).unwrap();
    for expected in [
        format!("chain {short} lacks newer writes"),
        format!("chain {long} of its own history goes on to revision 30"),
        format!("chain {newest} of another history goes on to revision 70"),
    ] {
        assert!(text.contains(&expected), "{text}");
    }
    assert_eq!(warning(short, Target::Revision(15)), None);
    assert_eq!(warning(newest, Target::Latest), None);
}

#[test]
fn no_warning_unless_other_history_is_newer_by_revision_and_time() {
    let (backup, [_, real, _, _, _, other]) = three_histories();
    for (revision, time) in [(70, WallTime(25_000)), (25, WallTime(70_000))] {
        let mut catalog = backup.0.clone();
        catalog.retain(|id, _| [real, other].contains(id));
        let logs = &mut catalog.get_mut(&other).unwrap().logs;
        let mut log = logs.pop_last().unwrap();
        (log.last.revision, log.last.time) = (revision, time);
        logs.insert(log);
        let warning = select_chains(&mut catalog, &real.to_string(), Target::Latest, &backup);
        assert_eq!(warning, Ok(None));
    }
}

#[test]
fn choice_between_histories_offers_the_longest_chain_of_each() {
    let (backup, chains) = three_histories();
    let error = select_chains(&mut backup.0.clone(), "", Target::Latest, &backup).unwrap_err();
    let offers = chains.map(|it| error.matches(&format!("{it} (to revision ")).count());
    assert_eq!(offers, [0, 1, 0, 1, 0, 1], "{error}");
}

#[test]
fn marker_that_separates_chains_of_one_history_is_named() {
    let [earlier, later, foreign] = [(1, 1), (2, 1), (3, 2)].map(|(random, history)| {
        let mut id = chain(random * 0x0101_0101_0101_0101);
        id.name_history(HistoryId::from_random(history));
        id
    });
    let select = |other, markers: &[Marker]| {
        let backup = Backup::default()
            .with(earlier, "a", &[10], &[(11, 20)])
            .with(other, "a", &[25], &[(26, 30)]);
        let mut catalog = backup.0.clone();
        catalog.get_mut(&earlier).unwrap().markers.extend(markers);
        select_chains(&mut catalog, "", Target::Latest, &backup)
    };
    assert_eq!(select(later, &[]), Ok(None));
    let error = select(later, &[Marker::Keep]).unwrap_err();
    assert!(error.contains(&Marker::Keep.path(earlier)), "{error}");
    let error = select(foreign, &[Marker::Keep]).unwrap_err();
    assert!(error.ends_with("have different histories"), "{error}");
}

#[test]
fn only_a_valid_record_orders_two_histories() {
    let named = |history, started| {
        let mut id = ChainId {
            started: at(started).time,
            ..chain(0)
        };
        id.name_history(HistoryId::from_random(history));
        id
    };
    let select = |backup: &Backup, target| {
        let mut catalog = backup.0.clone();
        select_chains(&mut catalog, "", target, backup).ok()?;
        assert_eq!(catalog.len(), 1);
        catalog.into_keys().next()
    };
    // The clock of the last one was behind, and the first bases of the middle one have expired.
    let (first, middle, last) = (named(1, 10), named(2, 30), named(3, 55));
    let mut backup = Backup::default()
        .with(first, "a", &[10], &[(11, 20)])
        .with(middle, "b", &[50], &[(51, 60)])
        .with(last, "c", &[70], &[]);
    backup.record(first, middle);
    assert_eq!(select(&backup, Target::Latest), None);
    backup.record(middle, last);
    for (target, chosen) in [
        (Target::Latest, Some(last)),
        (Target::Revision(15), Some(first)),
        (Target::Revision(55), Some(middle)),
        (Target::Time(at(25).time), Some(first)),
        (Target::Time(at(35).time), Some(middle)),
        (Target::Time(at(57).time), None),
        (Target::Time(at(75).time), Some(last)),
    ] {
        assert_eq!(select(&backup, target), chosen, "{target:?}");
    }
    // The last restore is undone, and a founder that comes late does not hide that.
    backup = backup.with(middle, "b", &[], &[(61, 61)]);
    backup.record(middle, last);
    assert_eq!(select(&backup, Target::Latest), None);
}

#[test]
fn name_of_a_record_stays_readable() {
    let by = "00000000000000c1-00000000000030-00000000000000a1-0000000000000002";
    let path = format!("{}/followed-20-20000-{by}", chain(1).base_folder());
    let Some(Marker::Followed(it)) = Marker::parse(chain(1), &path) else {
        panic!("{path} is a record");
    };
    assert_eq!((it.end, it.by.random), ((at(20).index, at(20).time), 2));
    assert_eq!(ObjectName::parse(&path), None);
}

#[test]
fn doubtful_time_is_refused_with_the_revisions_around_it() {
    let mut backup =
        Backup::default().with(chain(1), "late", &[10], &[(11, 14), (15, 16), (17, 20)]);
    let check = |backup: &Backup, millis| {
        let target = Target::Time(WallTime(millis));
        let refusal = check_time(&backup.0, (target, at(99).time), backup).err();
        refusal.map(|it| (it.doubt, it.earlier, it.later))
    };
    let (revision, applied) = (15, at(17).time);
    for (millis, refusal) in [
        (13_500, None),
        (
            15_500,
            Some((TimeDoubt::AppliedLate { revision, applied }, Some(14), 17)),
        ),
        (17_500, None),
        (20_500, Some((TimeDoubt::EndsEarlier, Some(20), 20))),
    ] {
        assert_eq!(check(&backup, millis), refusal, "{millis}");
    }
    let (name, _) = log_object(chain(1), "late", 17, 20);
    backup.1.insert(name, Bytes::new());
    assert_eq!(check(&backup, 15_500).map(|it| it.2), Some(20));
}

/// The export gave the older state of the other chain as the newest one.
#[test]
fn writes_in_a_chain_without_a_base_are_not_passed_over() {
    let [old, new, foreign] = [(1, 1), (2, 1), (3, 2)].map(|(random, history)| {
        let mut id = chain(random << 56);
        id.name_history(HistoryId::from_random(history));
        id
    });
    let beside = |id, target| {
        let backup = Backup::default().with(old, "a", &[10], &[(11, 20)]);
        plan(&backup.with(id, "a", &[], &[(26, 30)]).0, target).err()
    };
    let (chain, end, before) = (new, 30, at(20));
    assert_eq!(
        beside(new, Target::Latest),
        Some(Unreachable::Stranded { chain, end, before })
    );
    assert_eq!(beside(new, Target::Revision(20)), None);
    assert_eq!(beside(new, Target::Time(at(15).time)), None);
    assert_eq!(beside(foreign, Target::Latest), None);
}

#[test]
fn record_that_the_cluster_has_outlived_orders_nothing() {
    let [real, drill] = [1, 2].map(|number| {
        let mut id = ChainId {
            cluster: ClusterId(number),
            ..chain(0)
        };
        id.name_history(HistoryId::from_random(number));
        id
    });
    let mut backup = Backup::default()
        .with(real, "a", &[10], &[])
        .with(drill, "b", &[70], &[]);
    backup.record(real, drill);
    let select = |backup: &Backup| select_chains(&mut backup.0.clone(), "", Target::Latest, backup);
    let warning = select(&backup).unwrap().unwrap();
    assert!(warning.ends_with(&format!("name the chain {real}")));
    let heirs = [real, drill].map(|it| heirs_of(it.cluster, &backup.0).len());
    assert_eq!(heirs, [2, 1]);

    let path = format!(
        "{}/outlived-{}",
        real.base_folder(),
        drill.folder().replace('/', "-")
    );
    backup.0.get_mut(&real).unwrap().add_path(real, &path);
    assert!(select(&backup).is_err());
}
