//! Cells with two faults at once. There are too many to run, so they are drawn from a seed.
//!
//! The second fault begins a few seconds after the first, when the cluster has reacted to that, and both end together.

use kvorum_e2e::rng::TestRng;

use super::cell::{self, Cell, Group, How, Victims, What, When};

/// How often each kind of fault comes first. A pair takes about 40 s, and five times that if it loses.
const ROUNDS: usize = 2;

/// Two of these on different members leave the third as the only sound voter, which is where stepping aside can do harm.
const VOTERS: [Victims; 2] = [Victims::Leader, Victims::Follower];

/// Returns the same pairs for the same seed.
pub(super) fn draw(seed: u64) -> Vec<Cell> {
    let mut rng = TestRng::new(seed);
    let mut draw_after = |what| loop {
        let pair = Cell {
            what,
            how: rng.pick(How::ALL),
            victims: rng.pick(&VOTERS),
            when: When::Serving,
            second: Some((rng.pick(What::ALL), rng.pick(How::ALL), rng.pick(&VOTERS))),
        };
        if can_combine(pair) {
            break pair;
        }
    };
    Vec::from_iter(What::ALL.repeat(ROUNDS).into_iter().map(&mut draw_after))
}

/// Returns the drawn pairs that match one of the comma-separated patterns. Two cells' names joined by `+` also give a pair
/// that is not drawn.
///
/// # Panics
/// If a pattern names a pair that the hosts cannot have.
pub(super) fn select(patterns: &str, seed: u64) -> Vec<Cell> {
    let (drawn, mut selected) = (draw(seed), Vec::new());
    for pattern in patterns.split(',') {
        match parse(pattern) {
            Some(pair) => {
                assert!(can_combine(pair), "the faults of {pair} do not combine");
                selected.push(pair);
            }
            None => selected.extend(drawn.iter().filter(|it| it.matches(pattern))),
        }
    }
    selected
}

fn parse(name: &str) -> Option<Cell> {
    let (first, second) = name.split_once('+')?;
    let whole_cell = |name: &str| (name.split('/').count() == 4).then(|| cell::select(name)[0]);
    let (first, second) = (whole_cell(first)?, whole_cell(second)?);
    (second.when == first.when).then_some(Cell {
        second: Some((second.what, second.how, second.victims)),
        ..first
    })
}

fn can_combine(pair: Cell) -> bool {
    let [first, second] = Vec::from_iter(pair.faults())[..] else {
        return false;
    };
    let both = |has: &dyn Fn(Cell) -> bool| has(first) && has(second);
    let either = |has: &dyn Fn(Cell) -> bool| has(first) || has(second);
    // Mending a link mends them all, and members need no name server where a link fails.
    let are_networks = both(&|it| it.what.group() == Group::Network || it.what == What::ClientLink);
    let is_in_the_way = match first
        .victim_hosts()
        .iter()
        .any(|it| second.victim_hosts().contains(it))
    {
        true => {
            // Two faults of one disk would undo each other, and a dead member has no further fault.
            both(&|it| it.what.group() == Group::Disks)
                || either(&|it| it.what == What::Process && it.how == How::Gone)
                // A tracer cannot attach to a stopped process.
                || pair.has_fault(What::Process) && pair.has_fault(What::DiskSpeed)
        }
        // A member stops on purpose without its directory, so the pair would only show the loss of a majority again.
        false => either(&|it| it.what == What::Directory && it.how != How::Tight),
    };
    first.when == When::Serving
        && both(&Cell::is_meaningful)
        && first.what != second.what
        && !are_networks
        && !is_in_the_way
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_decides_the_pairs_and_each_fault_comes_first() {
        let pairs = draw(0);
        assert_eq!(pairs, draw(0));
        assert_ne!(pairs, draw(1));
        assert!(
            What::ALL
                .iter()
                .all(|what| pairs.iter().any(|it| it.what == *what))
        );
        let hits_both = |it: &&Cell| it.matches("leader+follower");
        assert!(pairs.iter().filter(hits_both).count() >= pairs.len() / 3);
    }

    #[test]
    fn pair_is_selected_by_its_name_or_by_values() {
        for pair in draw(1).into_iter().take(2) {
            assert_eq!(select(&pair.to_string(), 0), [pair]);
        }
        let with_clock = select("clock", 0);
        assert!(
            with_clock.len() >= ROUNDS && with_clock.iter().all(|it| it.has_fault(What::Clock))
        );
    }

    #[test]
    #[should_panic(expected = "do not combine")]
    fn faults_that_undo_each_other_are_rejected() {
        select(
            "inbound/gone/leader/serving+outbound/flapping/follower/serving",
            0,
        );
    }
}
