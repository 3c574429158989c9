//! A random operator: runs a cluster on hosts of its own through faults, the manual's procedures and mistakes.
//!
//! A seed gives a [`Site`] and a [`Plan`]. In each round of the plan, up to three steps overlap while clients work. Then
//! all faults end, and the operator [mends](mending) what the manual leaves to a human. The [checks](checks) compare the
//! cluster with the [truth](truth), which is what the operator has done to it. A failed check panics with its name.
//!
//! | to add | see |
//! |---|---|
//! | a step | a function in `faults`, `procedures`, `rollouts`, `administration`, `mistakes`, `disasters` or `restores`, and a row in `plan::KINDS` |
//! | a check | `checks`, called from `round` |

mod administration;
mod bucket;
mod checks;
pub(crate) mod clients;
mod disasters;
mod faults;
mod ledger;
mod mending;
mod mistakes;
mod plan;
mod procedures;
mod resources;
mod restores;
mod rollouts;
mod round;
mod site;
mod supervisor;
mod truth;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::str::FromStr;
use std::time::{Duration, Instant, UNIX_EPOCH};

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings;
use plan::Plan;
use resources::{ResourceUsage, find_leaks};
use site::Site;

/// Enough for one step to meet the traces of another, and few enough to shrink.
const ROUNDS: usize = 8;

#[test]
fn operator_survives_faults_and_mistakes() {
    run_or_report(&parse(
        "1/kill+silent-name-server,wipe+cut-off:1,power-failure+clock,clone+hung-disk:1,unmount+bucket",
    ));
}

#[test]
fn operator_follows_the_manual() {
    run_or_report(&parse(
        "2/add+kill:1,remove+maintain,prefer,restore,recover-replica",
    ));
}

/// `KVORUM_E2E_PLAN` replays one plan. Otherwise it tries seeds from `KVORUM_E2E_SEED`, or new ones.
#[test]
fn random_operator_finds_no_violation() {
    if let Ok(plan) = std::env::var("KVORUM_E2E_PLAN") {
        return run_or_report(&parse(&plan));
    }
    let end = Instant::now() + Duration::from_mins(minutes());
    // Otherwise its absence would show only when a seed draws an upgrade.
    if ServerUnderTest::PreviousRelease.etcd_binary().is_none() {
        return;
    }
    let mut failures = Vec::new();
    let now = UNIX_EPOCH.elapsed().expect("the clock is set").as_secs();
    for seed in variable("KVORUM_E2E_SEED").unwrap_or(now * 1000).. {
        let plan = Plan::draw(seed, ROUNDS);
        let failure = run(&plan);
        failures.extend(failure.iter().map(|it| report(&plan, it)));
        // If the site cannot even be set up, the next seeds would fail in the same way.
        if Instant::now() >= end || failure.is_some_and(|it| it.rounds == 0) {
            break;
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn long_lived_member_does_not_leak() {
    let Some(mut site) = Site::start(variable("KVORUM_E2E_SEED").unwrap_or(1)) else {
        return;
    };
    // A restart would hide its leaks.
    site.truth.hosts[0].is_spared = true;
    let (started, pid, mut samples) = (Instant::now(), site.cluster.pid(0), Vec::new());
    while started.elapsed() < Duration::from_secs(60 * minutes()) || samples.len() < 8 {
        round::run(&mut site, &plan::draw_gentle_round(samples.len() as u64));
        samples.push(ResourceUsage::of_process(pid));
        eprintln!("  {:?}", samples.last());
    }
    // The first quarter is warm-up.
    let rounds = samples.len();
    let leaks = find_leaks(
        &samples[rounds / 4..rounds.div_ceil(2)],
        &samples[rounds * 3 / 4..],
    );
    assert!(leaks.is_empty(), "{leaks:?}");
}

fn minutes() -> u64 {
    variable("KVORUM_E2E_SOAK_MINUTES").unwrap_or(30)
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a whole number")),
    )
}

fn parse(text: &str) -> Plan {
    Plan::from_str(text).unwrap_or_else(|problem| panic!("invalid plan {text:?}: {problem}"))
}

fn run_or_report(plan: &Plan) {
    if let Some(failure) = run(plan) {
        panic!("{}", report(plan, &failure));
    }
}

struct Failure {
    text: String,
    /// The rounds that were begun.
    rounds: usize,
}

impl Failure {
    fn check(&self) -> &str {
        self.text.split(':').next().unwrap_or_default()
    }
}

fn run(plan: &Plan) -> Option<Failure> {
    eprintln!("plan {plan}");
    warnings::reset();
    let mut rounds = 0;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let Some(mut site) = Site::start(plan.seed) else {
            return;
        };
        for steps in &plan.rounds {
            rounds += 1;
            round::run(&mut site, steps);
        }
    }));
    let panic = outcome.err()?;
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
    Some(Failure {
        text: text.unwrap_or_default(),
        rounds,
    })
}

/// With `KVORUM_E2E_SHRINK=1`, it first drops each step without which the same check still fails.
fn report(plan: &Plan, failure: &Failure) -> String {
    let mut plan = plan.clone();
    plan.rounds.truncate(failure.rounds.max(1));
    if variable("KVORUM_E2E_SHRINK") == Some(1) {
        plan = plan.shrink(|smaller| run(smaller).is_some_and(|it| it.check() == failure.check()));
    }
    let line = format!(
        "KVORUM_E2E_PLAN={plan} fails with {}",
        failure.text.lines().next().unwrap_or_default()
    );
    eprintln!("{line}");
    line
}
