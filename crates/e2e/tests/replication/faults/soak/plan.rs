//! Draws, prints, reads and shrinks plans. `7/kill:3+wipe:8,restore` is site 7 with two rounds.
//!
//! Each step has a seed of its own, so dropping one leaves the choices of the others alone.

use std::fmt;
use std::str::FromStr;

use kvorum_e2e::rng::TestRng;

use super::site::Site;
use super::{administration, disasters, faults, mistakes, procedures, restores, rollouts};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// Hits a member's process, link or disk. It ends by itself and destroys no data.
    Fault,
    /// Like a fault, but of the services around the members, or of a part of the network.
    Outage,
    /// Changes members, disks or settings.
    Change,
    /// Writes or compacts, which a recorded history could not explain.
    Traffic,
    /// Takes the whole cluster down or back. Only faults and outages overlap with it.
    Disaster,
    /// Runs other servers for a round. Only faults overlap with it, because those servers are known to fail in more.
    Mixture,
}

/// A step does nothing where it would lose data that no product can keep.
type Action = fn(&mut Site, &mut TestRng);

/// Name, class, weight and action.
const KINDS: &[(&str, Class, usize, Action)] = &[
    ("kill", Class::Fault, 6, faults::kill),
    ("crash", Class::Fault, 4, faults::crash),
    ("power-failure", Class::Fault, 2, faults::power_failure),
    ("pause", Class::Fault, 2, faults::pause),
    ("cut-off", Class::Fault, 4, faults::cut_off),
    ("one-way-loss", Class::Outage, 2, faults::one_way_loss),
    ("dead-ipv6", Class::Outage, 2, faults::dead_ipv6),
    (
        "silent-name-server",
        Class::Outage,
        2,
        faults::silent_name_server,
    ),
    ("no-name-server", Class::Outage, 1, faults::no_name_server),
    ("hung-disk", Class::Fault, 2, faults::hung_disk),
    ("failing-disk", Class::Fault, 2, faults::failing_disk),
    ("clock", Class::Outage, 3, faults::clock),
    ("bucket", Class::Outage, 3, faults::bucket),
    ("wipe", Class::Change, 3, faults::wipe),
    ("damage", Class::Change, 3, faults::damage),
    ("burst", Class::Traffic, 1, faults::burst),
    ("move-leader", Class::Change, 3, procedures::move_leader),
    ("add", Class::Change, 4, procedures::add),
    ("remove", Class::Change, 3, procedures::remove),
    ("new-address", Class::Change, 1, procedures::new_address),
    ("switch-tls", Class::Change, 2, procedures::switch_tls),
    ("change-ca", Class::Change, 1, procedures::change_authority),
    ("change-setting", Class::Change, 2, rollouts::change_setting),
    ("upgrade", Class::Mixture, 4, rollouts::upgrade),
    ("migrate", Class::Mixture, 3, rollouts::migrate),
    ("downgrade", Class::Mixture, 3, rollouts::downgrade),
    (
        "auto-compact",
        Class::Traffic,
        1,
        rollouts::compact_automatically,
    ),
    (
        "pause-auth",
        Class::Traffic,
        1,
        administration::pause_authentication,
    ),
    ("revoke", Class::Traffic, 1, administration::revoke),
    ("quota", Class::Traffic, 1, administration::limit_prefix),
    (
        "import",
        Class::Traffic,
        1,
        administration::export_and_import,
    ),
    ("full-store", Class::Traffic, 1, procedures::full_store),
    ("maintain", Class::Change, 2, procedures::maintain),
    ("renew", Class::Change, 1, procedures::renew_certificates),
    ("prefer", Class::Change, 1, procedures::prefer),
    ("compact", Class::Traffic, 1, procedures::compact),
    ("undo", Class::Traffic, 1, procedures::undo),
    ("unmount", Class::Change, 2, mistakes::unmount_one),
    ("old-disk", Class::Change, 2, mistakes::old_disk),
    ("clone", Class::Change, 2, mistakes::clone),
    ("drill", Class::Change, 1, mistakes::drill_on_clone),
    ("stale-address", Class::Change, 2, mistakes::stale_address),
    ("flags-left-out", Class::Change, 1, mistakes::flags_left_out),
    ("unmount-most", Class::Disaster, 3, disasters::unmount_most),
    ("recover", Class::Disaster, 2, disasters::recover_from_voter),
    (
        "recover-replica",
        Class::Disaster,
        1,
        disasters::recover_from_replica,
    ),
    ("false-alarm", Class::Disaster, 1, disasters::false_alarm),
    ("restore", Class::Disaster, 3, restores::restore),
    (
        "undo-restore",
        Class::Disaster,
        2,
        restores::restore_and_undo,
    ),
    (
        "restore-by-hand",
        Class::Disaster,
        1,
        restores::restore_by_hand,
    ),
];

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) class: Class,
    pub(super) action: Action,
    pub(super) seed: u64,
}

#[derive(Clone)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) rounds: Vec<Vec<Step>>,
}

impl Step {
    fn named(wanted: &str, seed: u64) -> Result<Self, String> {
        let kind = KINDS.iter().find(|kind| kind.0 == wanted);
        let &(name, class, _, action) =
            kind.ok_or_else(|| format!("there is no step {wanted:?}"))?;
        Ok(Self {
            name,
            class,
            action,
            seed,
        })
    }

    fn draw(rng: &mut TestRng) -> Self {
        let names = KINDS
            .iter()
            .flat_map(|kind| std::iter::repeat_n(kind.0, kind.2));
        Self::named(rng.pick(&Vec::from_iter(names)), rng.random_below(1000))
            .expect("the name is from the table")
    }

    fn may_overlap(self, other: Self) -> bool {
        let classes = [self.class, other.class];
        let has = |class| classes.contains(&class);
        has(Class::Fault) || !has(Class::Mixture) && (has(Class::Outage) || !has(Class::Disaster))
    }
}

/// Each of these steps leaves a spared host running.
pub(super) fn draw_gentle_round(number: u64) -> Vec<Step> {
    let names = ["kill", "pause", "cut-off", "hung-disk", "move-leader"];
    vec![
        Step::named(names[number as usize % names.len()], number)
            .expect("the name is from the table"),
    ]
}

impl Plan {
    pub(super) fn draw(seed: u64, rounds: usize) -> Self {
        let mut rng = TestRng::new(!seed);
        let draw_round = |_| {
            let (length, mut steps) = (rng.pick(&[1, 2, 2, 2, 3, 3]), Vec::<Step>::new());
            while steps.len() < length {
                let step = Step::draw(&mut rng);
                if steps.iter().all(|it| it.may_overlap(step)) {
                    steps.push(step);
                }
            }
            steps
        };
        Self {
            seed,
            rounds: (0..rounds).map(draw_round).collect(),
        }
    }

    /// Tries the last round alone, then drops single rounds and steps.
    pub(super) fn shrink(mut self, mut fails: impl FnMut(&Self) -> bool) -> Self {
        let mut attempt = |plan: &mut Self, change: &dyn Fn(&mut Vec<Vec<Step>>)| {
            let mut smaller = plan.clone();
            change(&mut smaller.rounds);
            if fails(&smaller) {
                *plan = smaller;
            }
        };
        if self.rounds.len() > 2 {
            attempt(&mut self, &|rounds| drop(rounds.drain(..rounds.len() - 1)));
        }
        for round in (0..self.rounds.len().saturating_sub(1)).rev() {
            attempt(&mut self, &|rounds| drop(rounds.remove(round)));
        }
        for round in 0..self.rounds.len() {
            for step in (0..self.rounds[round].len()).rev() {
                if self.rounds[round].len() > 1 {
                    attempt(&mut self, &|rounds| _ = rounds[round].remove(step));
                }
            }
        }
        self
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let round = |steps: &Vec<Step>| {
            Vec::from_iter(steps.iter().map(|it| format!("{}:{}", it.name, it.seed))).join("+")
        };
        write!(
            f,
            "{}/{}",
            self.seed,
            Vec::from_iter(self.rounds.iter().map(round)).join(",")
        )
    }
}

impl FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a seed"));
        let step = |text: &str| {
            let (name, seed) = text.split_once(':').unwrap_or((text, "0"));
            Step::named(name, number(seed)?)
        };
        let (seed, rounds) = text.split_once('/').ok_or("expected SEED/STEPS")?;
        let rounds = rounds.split(',').map(|round| {
            let mut steps = Vec::<Step>::new();
            for text in round.split('+') {
                let next = step(text)?;
                if let Some(other) = steps.iter().find(|it| !it.may_overlap(next)) {
                    return Err(format!(
                        "{} and {} need separate rounds",
                        other.name, next.name
                    ));
                }
                steps.push(next);
            }
            Ok(steps)
        });
        Ok(Self {
            seed: number(seed)?,
            rounds: rounds.collect::<Result<_, _>>()?,
        })
    }
}

#[test]
fn plan_that_no_seed_could_draw_is_refused() {
    let problem = Plan::from_str("1/downgrade+kill+undo-restore").err();
    assert_eq!(
        problem.as_deref(),
        Some("downgrade and undo-restore need separate rounds")
    );
}

#[test]
fn shrinking_keeps_only_the_steps_that_matter() {
    let plan =
        Plan::from_str("7/pause:1,kill:2+clock:3,bucket:4,add:5+wipe:6+crash:7").expect("valid");
    let fails = |plan: &Plan| {
        ["kill", "wipe"]
            .iter()
            .all(|name| plan.to_string().contains(name))
    };
    assert_eq!(plan.shrink(fails).to_string(), "7/kill:2,wipe:6");
}
