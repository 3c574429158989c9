use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum HistoryOp {
    /// Appends an arbitrary change.
    Push {
        gap: i64,
        fits_inline: bool,
    },
    Overwrite {
        gap: i64,
        stored_bytes: u32,
    },
    Delete {
        gap: i64,
    },
    /// A put with a nonzero sub revision. Starts a new generation after a delete.
    Put {
        sub: i64,
        lease: i64,
    },
    RemoveBefore {
        number: usize,
        inclusive: bool,
    },
    Snapshot,
}

fn ops_strategy() -> impl Strategy<Value = Vec<HistoryOp>> {
    let step = prop_oneof![
        12 => (1..4i64, prop::bool::weighted(0.8)).prop_map(|(later, fits)| HistoryOp::Push { gap: later, fits_inline: fits }),
        12 => (prop_oneof![9 => 1..4i64, 1 => Just(1 << 32)], prop_oneof![9 => 1..9u32, 1 => 65_534..65_537u32])
            .prop_map(|(later, stored_bytes)| HistoryOp::Overwrite { gap: later, stored_bytes }),
        4 => (1..4i64).prop_map(|later| HistoryOp::Delete { gap: later }),
        6 => (1..4i64, prop_oneof![9 => Just(0), 1 => Just(7i64)]).prop_map(|(sub, lease)| HistoryOp::Put { sub, lease }),
        1 => (0..60usize, any::<bool>()).prop_map(|(number, itself)| HistoryOp::RemoveBefore { number, inclusive: itself }),
        2 => Just(HistoryOp::Snapshot),
    ];
    let again = Just(HistoryOp::Overwrite {
        gap: 1,
        stored_bytes: 5,
    });
    let hot = prop::collection::vec(again, 0..150);
    let mixed = || prop::collection::vec(step.clone(), 1..100);
    (mixed(), hot, mixed()).prop_map(|(mut steps, hot, last)| {
        steps.extend(hot);
        steps.extend(last);
        steps
    })
}

fn test_change(main: i64, fits_inline: bool) -> ChangeMeta {
    let version = if fits_inline {
        1
    } else {
        i64::from(u32::MAX) + 1
    };
    ChangeMeta::new(Revision::start_of(main), 2, version, LeaseId(main % 3), 7)
}

fn append(history: &mut KeyHistory, change: ChangeMeta) {
    if !history.try_overwrite_in_place(&history.newest(), &change) {
        history.push(change);
    }
}

/// `history` may be an old clone, which only promises the changes up to the last of `model`.
fn assert_matches_model(history: &KeyHistory, model: &[ChangeMeta]) {
    history.check_invariants();
    assert_eq!(history.changes()[..model.len()], *model);
    let last = model[model.len() - 1];
    assert_eq!(history.weight(), i64::from(!last.is_tombstone()));
    let around = |change: &ChangeMeta| {
        (-1..2)
            .map(|by| change.mod_revision().main + by)
            .collect::<Vec<_>>()
    };
    for main in model.iter().flat_map(around) {
        let at = Revision::start_of(main).min(last.mod_revision());
        let expected = model
            .iter()
            .rev()
            .find(|change| change.mod_revision() <= at);
        assert_eq!(history.floor(at).as_ref(), expected);
        let is_held = expected.is_some_and(|change| change.mod_revision() == at);
        assert_eq!(history.contains(at), is_held);
    }
}

proptest! {
    #[test]
    fn key_history_and_its_snapshots_match_vec_model(steps in ops_strategy()) {
        let first = test_change(2, true);
        let (mut history, mut model) = (KeyHistory::new(first), vec![first]);
        let mut snapshots: Vec<(KeyHistory, Vec<ChangeMeta>)> = Vec::new();
        for step in steps {
            match step {
                HistoryOp::Push { gap: later, fits_inline: fits } => {
                    let pushed = test_change(history.newest().mod_revision().main + later, fits);
                    append(&mut history, pushed);
                    model.push(pushed);
                }
                HistoryOp::Overwrite { gap: later, stored_bytes } => {
                    let newest = history.newest();
                    let at = Revision::start_of(newest.mod_revision().main + later);
                    let (create, version) = (newest.create_revision(), newest.version() + 1);
                    let again = ChangeMeta::new(at, create, version, newest.lease(), stored_bytes);
                    append(&mut history, again);
                    model.push(again);
                }
                HistoryOp::Delete { gap: later } => {
                    let at = Revision::start_of(history.newest().mod_revision().main + later);
                    let delete = ChangeMeta::new(at, 0, 0, LeaseId(0), 3);
                    append(&mut history, delete);
                    model.push(delete);
                }
                HistoryOp::Put { sub, lease } => {
                    let newest = history.newest();
                    let at = Revision {
                        sub,
                        main: newest.mod_revision().main + i64::from(newest.mod_revision().sub >= sub),
                    };
                    let (create, version) = match newest.is_tombstone() {
                        true => (at.main, 1),
                        false => (newest.create_revision(), newest.version() + 1),
                    };
                    let put = ChangeMeta::new(at, create, version, LeaseId(lease), 9);
                    append(&mut history, put);
                    model.push(put);
                }
                HistoryOp::RemoveBefore { number, inclusive: itself } => {
                    let Some(at) = model.get(number).map(ChangeMeta::mod_revision) else {
                        continue;
                    };
                    let dead = (number + usize::from(itself)).min(model.len());
                    let mut forgotten = Vec::new();
                    let before = history.clone();
                    let left = history.remove_before(at, itself, |change| forgotten.push(*change));
                    prop_assert_eq!(&forgotten, &model[..dead]);
                    prop_assert_eq!(left, dead < model.len());
                    if !left {
                        history = before;
                        continue;
                    }
                    model.drain(..dead);
                }
                HistoryOp::Snapshot => snapshots.push((history.clone(), model.clone())),
            }
        }
        prop_assert_eq!(&history.changes(), &model);
        snapshots.push((history, model));
        for (history, model) in &snapshots {
            assert_matches_model(history, model);
        }
    }
}

#[test]
fn key_history_preserves_extreme_field_values() {
    let far = i64::from(u32::MAX) + 3;
    let at = |main, sub| Revision { main, sub };
    let wide = i64::from(u16::MAX) + 1;
    for (at, create, version, lease, stored) in [
        (at(2, 0), 2, 1, 0, 1),
        (at(9, 3), 7, 2, -5, u32::MAX),
        (
            at(i64::MAX, wide - 1),
            i64::MAX,
            i64::from(u32::MAX),
            i64::MIN,
            0,
        ),
        (at(9, wide), 2, 1, 0, 1),
        (at(far + 2, 0), 2, 1, 0, 1),
        (at(9, 0), 2, far, 0, 1),
        (at(9, 0), 12, 1, 0, 1),
        (at(9, 0), 0, 1, 0, 0),
        (at(9, 0), 0, 0, 0, 1),
        (at(far, 0), 0, 0, 0, 1),
        (at(far, 0), 5, 0, 0, 1),
    ] {
        let change = ChangeMeta::new(at, create, version, LeaseId(lease), stored);
        assert_change_round_trips(change);
    }
}

fn assert_change_round_trips(change: ChangeMeta) {
    let history = KeyHistory::new(change);
    history.check_invariants();
    assert_eq!(history.newest(), change);
    assert_eq!(history.ends_with_tombstone(), change.is_tombstone());
    assert_eq!(history.changes(), [change]);
}

#[test]
fn compaction_shrinks_oversized_buffer() {
    let put = |main| ChangeMeta::new(Revision::start_of(main), 1, main, LeaseId(0), 7);
    let free_slots = |written: i64, left: i64| {
        let mut history = KeyHistory::new(put(1));
        (2..=written).for_each(|main| history.push(put(main)));
        let kept = written - left + 1..=written;
        history.remove_before(Revision::start_of(*kept.start()), false, |_| {});
        assert_eq!(history.changes(), Vec::from_iter(kept.map(put)));
        let fits = |main: &i64| history.try_overwrite_in_place(&put(main - 1), &put(*main));
        (written + 1..).take_while(fits).count()
    };
    assert_eq!(free_slots(25, 7), 21 - 7);
    assert_eq!(free_slots(25, 15), 61 - 25);
}
