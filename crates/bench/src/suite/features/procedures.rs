//! Rows for the procedures of `waits`, on a store of small keys. They take long, so each runs once.

use std::sync::Mutex;

use anyhow::{Context as _, Result, anyhow};

use super::row::{Input, row_outcome, row_scenario, with_commas};
use super::{etcdutl, tool};
use crate::results::RoundOutcome;
use crate::servers;
use crate::suite::stopwatch::Stopwatch;
use crate::suite::waits::{self, Contents, Fingerprint};
use crate::suite::{ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize};

/// The keys of [`Contents::SmallKeys`] at a share of 1.
const FULL_KEYS: f64 = 5e6;

type Procedure = fn(&ScenarioContext<'_>, Contents, f64) -> Result<Stopwatch>;

pub(super) fn scenario_group(input: Input, size: SuiteSize) -> ScenarioGroup {
    let share: f64 = match input.is_large {
        true => size.pick(0.0002, 0.1, 1.0),
        false => size.pick(0.0001, 0.002, 0.002),
    };
    // These procedures fill their store anew for each row, and a day's log is written at a fixed pace.
    let lesser_share = share.min(0.04);
    let step = |name, description: &str, procedure: Procedure, step: &'static str| {
        let description = format!("{description} with {} small keys", key_count(lesser_share));
        row_scenario(name, &description, input, move |context| {
            if !servers::is_kvorum(&context.servers.setup.binary)? {
                return Ok(RoundOutcome::default());
            }
            let figures = procedure(context, Contents::SmallKeys, lesser_share)?
                .outcome
                .figures;
            let seconds = figures
                .get(step)
                .with_context(|| format!("the procedure has no step {step}"))?;
            Ok(row_outcome(*seconds, figures.get("floor").copied()))
        })
    };
    ScenarioGroup {
        fixture: waits::fixture(),
        scenarios: vec![
            step(
                "server-takeover",
                "first start on etcd's directory",
                waits::switch_from_etcd_and_back,
                "takeover",
            ),
            step(
                "etcdutl-migrate",
                "`migrate --to-etcd`",
                waits::switch_from_etcd_and_back,
                "migrate",
            ),
            step(
                "server-restore-backup",
                "restore from a continuous backup",
                waits::back_up_and_restore,
                "restore",
            ),
            restore_scenario(input, share),
        ],
    }
}

/// Both tools restore the snapshot of the server that runs first, because etcd takes minutes to write these keys.
fn restore_scenario(input: Input, share: f64) -> ScenarioSpec {
    let source = Mutex::new(None);
    let description = format!("`snapshot restore` of {} small keys", key_count(share));
    row_scenario(
        "etcdutl-restore-pods",
        &description,
        input,
        move |context| {
            let setup = &context.servers.setup;
            let mut source = source
                .lock()
                .map_err(|_| anyhow!("an earlier round has panicked"))?;
            let (servers, original) = match &mut *source {
                Some(source) => source,
                empty => {
                    let mut servers = Contents::SmallKeys.start_member(setup.clone(), share)?;
                    let original = Fingerprint::read(&servers, 0)?;
                    tool::save_snapshot(&servers)?;
                    servers.wipe(0)?;
                    empty.insert((servers, original))
                }
            };
            let took = etcdutl::restore(setup.clone(), &tool::snapshot_path(servers), original)?;
            Ok(row_outcome(took.as_secs_f64(), None))
        },
    )
}

fn key_count(share: f64) -> String {
    with_commas((share * FULL_KEYS).round() as u64)
}
