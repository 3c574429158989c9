//! Describes a row, and repeats it until its time is known.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::caller::{Caller, Timed};
use crate::api;
use crate::floor::chain::BareChain;
use crate::keys::{KeySpace, PREFIX};
use crate::results::{ROW_FLOOR, ROW_TIME, RoundOutcome, median};
use crate::servers::{self, LocalCluster, ProxyKind};
use crate::suite::{ScenarioContext, ScenarioSpec, SuiteSize};

/// The servers' `--max-txn-ops`.
pub(super) const TXN_OPERATIONS_MAX: u64 = 1000;

/// The share of a load's measurement time for which a row is repeated: 0.3 s by default.
const WINDOW_SHARE: f64 = 0.03;
/// A row is repeated this often, unless that takes more than [`SLOW_ROW_WINDOWS`] windows.
const REPETITIONS_MIN: usize = 3;
const SLOW_ROW_WINDOWS: u32 = 5;

/// Calls that each caller makes in one repetition, so that starting its thread does not count.
const CALLS_PER_CALLER: u32 = 10;

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(5);

/// The size of what a row works on.
#[derive(Clone, Copy)]
pub(super) struct Input {
    pub(super) is_large: bool,
    /// Keys in a filled store. A quarter of it must be a whole number of transactions.
    pub(super) keys: u64,
    /// The size of a value that is written alone.
    pub(super) value_bytes: usize,
    /// Keys that are written or deleted together.
    pub(super) batch: u64,
    /// Clients that call at the same time.
    pub(super) callers: usize,
}

impl Input {
    pub(super) fn both(size: SuiteSize) -> [Self; 2] {
        let small = Self {
            is_large: false,
            keys: size.pick(40, 1000, 1000),
            value_bytes: 256,
            batch: size.pick(2, 10, 10),
            callers: 1,
        };
        let large = Self {
            is_large: true,
            keys: size.pick(120, 20_000, 200_000),
            value_bytes: size.pick(100_000, 1_000_000, 1_000_000),
            batch: size.pick(8, 1000, 10_000),
            callers: size.pick(2, 16, 16),
        };
        [small, large]
    }

    /// The size of a batch in which each item costs a request, or a place in one transaction.
    pub(super) fn operations(self) -> u64 {
        self.batch.min(TXN_OPERATIONS_MAX)
    }

    pub(super) fn value(self) -> Vec<u8> {
        KeySpace::with_short_keys(1, self.value_bytes).value()
    }

    /// Fills in the placeholders of a row's description.
    fn describe(self, template: &str) -> String {
        let numbers = [
            ("{keys}", self.keys),
            ("{half}", self.keys / 2),
            ("{bytes}", self.value_bytes as u64),
            ("{batch}", self.batch),
            ("{operations}", self.operations()),
            ("{callers}", self.callers as u64),
        ];
        let fill =
            |text: String, (name, number): (&str, u64)| text.replace(name, &with_commas(number));
        numbers.into_iter().fold(template.to_owned(), fill)
    }
}

pub(super) fn with_commas(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1000), number % 1000),
    }
}

/// Where a row's requests go.
#[derive(Clone, Copy)]
pub(super) enum Route {
    /// To the leader, or the only member.
    Direct,
    Follower,
    Proxy(ProxyKind),
    /// To the only member, with this user's token.
    User(&'static str),
}

/// Prepares, times and verifies one repetition. Returns the timed part.
pub(super) type Repetition = fn(&mut Trial<'_>) -> Result<Duration>;

#[derive(Clone, Copy)]
pub(super) struct Row {
    name: &'static str,
    /// May contain the placeholders of [`Input::describe`].
    description: &'static str,
    run: Repetition,
    route: Route,
    floor: Option<Repetition>,
    has_large_floor: bool,
    runs_on_etcd: bool,
    has_large_input: bool,
}

impl Row {
    pub(super) const fn new(
        name: &'static str,
        description: &'static str,
        run: Repetition,
    ) -> Self {
        Self {
            name,
            description,
            run,
            route: Route::Direct,
            floor: None,
            has_large_floor: true,
            runs_on_etcd: true,
            has_large_input: true,
        }
    }

    pub(super) const fn through(self, route: Route) -> Self {
        Self { route, ..self }
    }

    /// Also times the least that the job takes.
    pub(super) const fn with_floor(self, floor: Repetition) -> Self {
        Self {
            floor: Some(floor),
            ..self
        }
    }

    /// For a floor that does not hold for the large input, with its many keys or callers.
    pub(super) const fn with_small_floor(self, floor: Repetition) -> Self {
        Self {
            has_large_floor: false,
            ..self.with_floor(floor)
        }
    }

    /// For a feature that etcd lacks.
    pub(super) const fn only_beside_floor(self, floor: Repetition) -> Self {
        Self {
            runs_on_etcd: false,
            ..self.with_floor(floor)
        }
    }

    /// For a feature whose input has no size.
    pub(super) const fn only_small(self) -> Self {
        Self {
            has_large_input: false,
            ..self
        }
    }

    pub(super) fn to_scenario(self, input: Input) -> Option<ScenarioSpec> {
        let description = input.describe(self.description);
        let run = move |context: &mut ScenarioContext<'_>| self.measure(context, input);
        (self.has_large_input || !input.is_large)
            .then(|| row_scenario(self.name, &description, input, run))
    }

    fn measure(self, context: &mut ScenarioContext<'_>, input: Input) -> Result<RoundOutcome> {
        let is_kvorum = servers::is_kvorum(&context.servers.setup.binary)?;
        if !is_kvorum && !self.runs_on_etcd {
            return Ok(RoundOutcome::default());
        }
        let window = context.times.window.mul_f64(WINDOW_SHARE);
        let trial = &mut Trial::new(context.servers, input, self.route)?;
        let time = trial.repeat(self.run, window)?;
        let floor = self
            .floor
            .filter(|_| is_kvorum && (self.has_large_floor || !input.is_large));
        let floor = floor.map(|floor| trial.repeat(floor, window)).transpose();
        Ok(row_outcome(time, floor.context("cannot time the floor")?))
    }
}

/// A scenario that the reports count as a row. `run` must return a [`row_outcome`], or an empty one.
pub(super) fn row_scenario(
    name: &str,
    description: &str,
    input: Input,
    run: impl Fn(&mut ScenarioContext<'_>) -> Result<RoundOutcome> + Sync + 'static,
) -> ScenarioSpec {
    let size = if input.is_large { "large" } else { "small" };
    ScenarioSpec::new(&format!("{name}-{size}"), description, run)
        .with_figure(ROW_TIME, "time", "ms")
        .with_figure(ROW_FLOOR, "floor", "ms")
        .one_round_by_default()
}

pub(super) fn row_outcome(seconds: f64, floor_seconds: Option<f64>) -> RoundOutcome {
    let mut outcome = RoundOutcome::default().with_figure(ROW_TIME, seconds * 1e3);
    let floor = floor_seconds.map(|seconds| (ROW_FLOOR.to_owned(), seconds * 1e3));
    outcome.figures.extend(floor);
    outcome
}

/// The state that the repetitions of a row share.
pub(super) struct Trial<'a> {
    pub(super) servers: &'a mut LocalCluster,
    pub(super) input: Input,
    /// Follows the row's route.
    pub(super) caller: Caller,
    /// Calls the leader, whatever the route.
    pub(super) direct: Caller,
    /// A prefix that nothing else uses, and that stays the same for all repetitions.
    pub(super) prefix: String,
    /// Counts from 0.
    pub(super) repetition: usize,
    /// Those of the row's floor, once it has started them.
    pub(super) bare_servers: Option<BareChain>,
    /// The callers of [`Trial::time_callers`].
    callers: Vec<Caller>,
}

impl<'a> Trial<'a> {
    fn new(servers: &'a mut LocalCluster, input: Input, route: Route) -> Result<Self> {
        let leader = match servers.setup.members {
            1 => 0,
            _ => servers.wait_for_leader()?,
        };
        let mut direct = servers.endpoint(leader);
        let endpoint = match route {
            Route::Direct => direct.clone(),
            Route::Follower => servers.endpoint(servers.find_follower()?),
            Route::Proxy(kind) => servers.start_proxy(kind, leader)?.first_endpoint()?.clone(),
            Route::User(name) => {
                direct.token = Some(api::log_in(&direct, name, api::PASSWORD)?);
                direct.clone()
            }
        };
        Ok(Self {
            servers,
            input,
            callers: (0..input.callers)
                .map(|_| Caller::new(endpoint.clone()))
                .collect(),
            caller: Caller::new(endpoint),
            direct: Caller::new(direct),
            prefix: unused_prefix(),
            repetition: 0,
            bare_servers: None,
        })
    }

    /// Returns the median time in seconds.
    fn repeat(&mut self, run: Repetition, window: Duration) -> Result<f64> {
        let (began, mut seconds) = (Instant::now(), Vec::new());
        loop {
            self.repetition = seconds.len();
            seconds.push(run(self)?.as_secs_f64());
            let windows = if seconds.len() < REPETITIONS_MIN {
                SLOW_ROW_WINDOWS
            } else {
                1
            };
            if began.elapsed() >= window * windows {
                return median(seconds).context("a row runs at least once");
            }
        }
    }

    /// Has all callers of the input repeat `call` at the same time. Returns the mean time of a call.
    pub(super) fn time_callers(
        &mut self,
        call: impl Fn(&mut Caller) -> Result<Duration> + Sync,
    ) -> Result<Duration> {
        let repeat = &|caller: &mut Caller| {
            (0..CALLS_PER_CALLER)
                .map(|_| call(caller))
                .sum::<Result<Duration>>()
        };
        let total: Result<Duration> = std::thread::scope(|scope| {
            let spawn = |caller| scope.spawn(move || repeat(caller));
            let threads: Vec<_> = self.callers.iter_mut().map(spawn).collect();
            let totals = threads
                .into_iter()
                .map(|it| it.join().expect("a caller does not panic"));
            totals.sum()
        });
        Ok(total? / (CALLS_PER_CALLER * self.callers.len() as u32))
    }
}

/// Returns a new prefix below that of the benchmark keys. All have the same length.
pub(super) fn unused_prefix() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("{PREFIX}w{:07}/", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Polls for something that follows the timed part with a delay, such as a metric.
pub(super) fn wait_until(what: &str, is_done: impl Fn() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_done()? {
        ensure!(
            began.elapsed() < WAIT_MAX,
            "waited {WAIT_MAX:?} in vain for {what}"
        );
        // The servers do not announce these states, so they are polled.
        std::thread::sleep(POLL);
    }
    Ok(())
}

/// Times a task whose result is verified afterwards.
pub(super) fn time<T: Debug>(task: impl FnOnce() -> Result<T>) -> Result<Timed<T>> {
    let began = Instant::now();
    let value = task()?;
    let took = began.elapsed();
    Ok(Timed { value, took })
}
