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
    };
    assert_eq!(load(text, 7), Some(Some(record)));
    assert_eq!(load(text, 8), Some(None));
    assert_eq!(load(&text.replace("trial 1", "trial 2"), 7), None);
    assert_eq!(load(&text[..40], 7), None);
}
