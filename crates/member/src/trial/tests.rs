use std::ops::Range;
use std::time::Duration;

use kvorum_mvcc::HashKv;
use kvorum_proto::ids::{LogIndex, MemberId, Moment};

use super::{Trial, TrialFacts, TrialRecord, Verdict};
use crate::core::tests::disk::MemoryDisk;
use crate::history::HistoryFiles;
use crate::small_file;

const START: u64 = 1_800_000_000;

/// Each second adds a revision and two entries, of which the first came in a snapshot. Returns the seconds with a comparison.
fn run(
    trial: &mut Trial,
    seconds: Range<u64>,
    compacted: Option<i64>,
    verdict: Option<fn(i64) -> Verdict>,
) -> Vec<u64> {
    let compares = |&second: &u64| {
        let facts = TrialFacts {
            revision: second as i64,
            applied: LogIndex(2 * second),
            restored: LogIndex(1),
            bytes: 4 << 20,
            compaction: compacted.map(|revision| HashKv {
                hash: 0,
                revision,
                compact_revision: -1,
            }),
        };
        let (now, time) = (Moment(Duration::from_secs(second)), START + second);
        let due = trial.poll(now, time, facts).inspect(|due| {
            let revision = due.compaction.map_or(facts.revision, |it| it.revision);
            trial.finish(now, time, verdict.map(|it| it(revision)));
        });
        due.is_some()
    };
    seconds.filter(compares).collect()
}

fn matched_once() -> Trial {
    let mut trial = Trial::default();
    assert_eq!(run(&mut trial, 0..100, None, Some(Verdict::Match)), [3]);
    trial
}

#[test]
fn trial_compares_hourly_without_compactions_even_after_a_restart() {
    let mut trial = Trial::new(matched_once().record);
    assert_eq!(
        run(&mut trial, 100..8000, None, Some(Verdict::Match)),
        [3606, 7209]
    );
    assert_eq!(
        (trial.record.first_match, trial.record.comparisons),
        (Some(START + 3), 3)
    );
}

#[test]
fn match_counts_only_applied_entries_that_its_hash_covers() {
    let mut trial = matched_once();
    assert_eq!(
        run(&mut trial, 100..200, Some(50), Some(Verdict::Match)),
        [103]
    );
    assert_eq!((trial.record.revision, trial.record.entries), (50, 99));
}

#[test]
fn match_counts_only_writes_that_this_member_has_applied() {
    let mut trial = matched_once();
    run(&mut trial, 100..200, Some(50), Some(Verdict::Match));
    assert_eq!(trial.record.writes, 50);
    let after_snapshot = TrialFacts {
        revision: 200,
        applied: LogIndex(400),
        restored: LogIndex(400),
        bytes: 0,
        compaction: None,
    };
    trial.poll(
        Moment(Duration::from_secs(200)),
        START + 200,
        after_snapshot,
    );
    run(&mut trial, 201..300, Some(150), Some(Verdict::Match));
    assert_eq!((trial.record.comparisons, trial.record.writes), (3, 50));
    run(&mut trial, 300..400, Some(260), Some(Verdict::Match));
    assert_eq!(trial.record.writes, 110);
}

#[test]
fn time_without_comparisons_does_not_count() {
    let mut trial = matched_once();
    let mut seconds_after = |seconds, verdict| {
        run(&mut trial, seconds, None, verdict);
        trial.record.matched_seconds
    };
    assert_eq!(seconds_after(100..4000, Some(Verdict::Match)), 3603);
    // The voters give no hash for hours, and then match again.
    assert_eq!(seconds_after(4000..20_000, None), 3603);
    assert_eq!(seconds_after(20_000..23_000, Some(Verdict::Match)), 3603);
    assert_eq!(trial.record.comparisons, 3);

    let mut restarted = Trial::new(trial.record);
    let matches = run(&mut restarted, 23_000..31_000, None, Some(Verdict::Match));
    assert_eq!(
        (matches.len(), restarted.record.matched_seconds),
        (2, 2 * 3603)
    );
}

#[test]
fn match_without_etcd_counts_nothing() {
    let mut trial = matched_once();
    let before = trial.record;
    let matches = run(&mut trial, 100..4000, None, Some(Verdict::MatchWithoutEtcd));
    let expected = TrialRecord {
        last_match: START + 3606,
        revision: 3606,
        ..before
    };
    assert_eq!((matches, trial.record), (vec![3606], expected));
}

#[test]
fn inconclusive_comparisons_back_off_and_give_up_a_compaction() {
    let mut trial = matched_once();
    assert_eq!(
        run(&mut trial, 100..3700, Some(50), None),
        [103, 106, 112, 3606, 3609, 3615, 3627, 3651, 3699]
    );
}

#[test]
fn mismatch_must_show_twice_and_ends_the_comparisons() {
    let mut trial = matched_once();
    run(&mut trial, 100..104, Some(50), Some(Verdict::Mismatch));
    run(&mut trial, 104..200, Some(50), Some(Verdict::Match));
    assert_eq!(
        run(&mut trial, 200..8000, Some(150), Some(Verdict::Mismatch)),
        [203, 206]
    );
    assert_eq!(
        (trial.record.revision, trial.record.mismatch),
        (50, Some(150))
    );
}

#[test]
fn trial_starts_with_etcd_voters_and_ends_when_all_run_kvorum() {
    let matching = TrialRecord::new(MemberId(7));
    let differing = TrialRecord {
        mismatch: Some(5),
        ..matching
    };
    // The voters run etcd or Kvorum, or are silent.
    for (voters, expected) in [
        ("eee", [true, true, true]),
        ("e--", [true, true, true]),
        ("eek", [false, true, true]),
        ("kk-", [false, true, true]),
        ("---", [false, true, true]),
        ("kkk", [false, false, true]),
    ] {
        let answers = Vec::from_iter(voters.chars().map(|it| (it != '-').then_some(it == 'k')));
        let is_on_trial = |saved| TrialRecord::at_start(saved, MemberId(7), &answers).is_some();
        assert_eq!(
            [None, Some(matching), Some(differing)].map(is_on_trial),
            expected,
            "{voters}"
        );
    }
}

/// Later releases must keep reading this text.
#[test]
fn format_1_record_loads_only_with_matching_member_id() {
    let files = HistoryFiles {
        vfs: MemoryDisk::default(),
        member: "/member".into(),
        wal: "/member/wal".into(),
    };
    let load = |text: &str, id| {
        small_file::replace(&files.vfs, &files.member, ("trial", "tmp"), text.as_bytes()).unwrap();
        files.load_trial(MemberId(id)).ok()
    };
    let text = include_str!("../../testdata/trial-1.txt");
    let record = TrialRecord {
        member: 7,
        first_match: Some(START),
        last_match: START + 300,
        comparisons: 2,
        entries: 40,
        index: 52,
        compaction: 30,
        revision: 31,
        mismatch: None,
        writes: 0,
        counted_revision: None,
        matched_seconds: 0,
    };
    assert_eq!(load(text, 7), Some(Some(record)));
    let with_writes = TrialRecord {
        writes: 19,
        counted_revision: Some(31),
        matched_seconds: 300,
        ..record
    };
    let current = include_str!("../../testdata/trial-1-with-writes.txt");
    assert_eq!(load(current, 7), Some(Some(with_writes)));
    // Release 0.4.0 finds all that it knows, and skips the rest.
    files.save_trial(Some(with_writes)).unwrap();
    let saved = small_file::read(&files.vfs, &files.member.join("trial")).unwrap();
    assert_eq!(saved.as_deref(), Some(current.as_bytes()));
    assert!(current.starts_with(text.trim_end_matches(['}', '\n'])));
    assert_eq!(load(text, 8), Some(None));
    assert_eq!(load(&text.replace("trial 1", "trial 2"), 7), None);
    assert_eq!(load(&text[..40], 7), None);
}
