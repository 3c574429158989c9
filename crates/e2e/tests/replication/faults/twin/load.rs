//! The load of Go's clientv3 and of jetcd, and what their users see. Both have default settings and all voters' addresses.
//!
//! The programs are `clients/go/observer` and `clients/java/Observer.java`. Each line begins with the cluster's number:
//!
//! | rest of the line | meaning |
//! |---|---|
//! | `ready` | the load has begun |
//! | `KIND KEY BEGAN TOOK OUTCOME` | a `put`, `get` or `watch` has ended with `ok` or an error; the times are in milliseconds |
//! | `event KEY` | the watcher has seen a put |
//! | `lease-lost` | a lease has expired, or the library has given it up |

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::ops::Range;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use kvorum_e2e::peers::third_party_file;
use kvorum_e2e::process::BackgroundProcess;

use super::judge::{Library, Measure, Measurements};

/// The prefix of all keys that the load writes.
pub(super) const PREFIX: &str = "load/";
/// A call that takes longer is slow. It is less than the shortest election.
pub(super) const SLOW_MILLIS: u64 = 700;
/// The calls of one second.
const CALM_CALLS: usize = 20;
const START_LIMIT: Duration = Duration::from_secs(120);

pub(super) struct Load {
    programs: [(Library, BackgroundProcess); 2],
}

impl Load {
    /// Takes the comma-separated endpoints of each cluster. Records a skip if a program is missing.
    pub(super) fn start(clusters: &[String]) -> Option<Self> {
        let mut go = with_priority(third_party_file("client-go", "observer")?);
        let class = third_party_file("client-java", "Observer.class")?;
        let folder = class.parent()?.display();
        let mut java = with_priority("java");
        // The optimizing compiler and the parallel collector would take more CPU than the load.
        java.args([
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-XX:-UsePerfData",
        ]);
        java.args(["-cp", &format!("{folder}:{folder}/lib/*"), "Observer"]);
        let programs =
            [(Library::Jetcd, &mut java), (Library::Go, &mut go)].map(|(library, command)| {
                let program = BackgroundProcess::spawn(command.args(clusters));
                for cluster in 0..clusters.len() {
                    let ready =
                        program.wait_for_output_line(&format!("{cluster} ready"), 0, START_LIMIT);
                    assert!(
                        ready.is_some(),
                        "{library:?} does not start: {:?}",
                        program.output_lines()
                    );
                }
                (library, program)
            });
        Some(Self { programs })
    }

    /// What each library has printed about a cluster so far.
    pub(super) fn records(&self, cluster: usize) -> [Record; 2] {
        let prefix = format!("{cluster} ");
        self.programs.each_ref().map(|(library, program)| {
            let lines = program.output_lines();
            Record::parse(
                *library,
                lines.iter().filter_map(|line| line.strip_prefix(&prefix)),
            )
        })
    }
}

/// On a busy machine, a client that waits for the CPU would make all clusters look slow, and hide their differences.
fn with_priority(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("nice");
    command.args(["-n", "-10"]).arg(program);
    command
}

/// The time that the programs print.
pub(super) fn unix_millis() -> u64 {
    UNIX_EPOCH.elapsed().expect("the clock is set").as_millis() as u64
}

struct Call {
    /// The key, if this is a put.
    written: Option<String>,
    millis: Range<u64>,
    is_ok: bool,
}

impl Call {
    fn is_bad(&self) -> bool {
        !self.is_ok || self.millis.end - self.millis.start > SLOW_MILLIS
    }
}

/// What one library has seen of one cluster.
pub(super) struct Record {
    library: Library,
    calls: Vec<Call>,
    events: BTreeSet<String>,
    lost_leases: u64,
    /// The lines of failed and slow calls.
    pub(super) complaints: Vec<String>,
}

impl Record {
    fn parse<'a>(library: Library, lines: impl Iterator<Item = &'a str>) -> Self {
        let mut record = Self {
            library,
            calls: Vec::new(),
            events: BTreeSet::new(),
            lost_leases: 0,
            complaints: Vec::new(),
        };
        for line in lines {
            match Vec::from_iter(line.splitn(5, ' '))[..] {
                ["ready"] => {}
                ["lease-lost"] => record.lost_leases += 1,
                ["event", key] => drop(record.events.insert(key.to_owned())),
                [kind, key, began, took, outcome] => {
                    let [began, took] =
                        [began, took].map(|it| it.parse::<u64>().expect("a time is a number"));
                    let call = Call {
                        written: (kind == "put").then(|| key.to_owned()),
                        millis: began..began + took,
                        is_ok: outcome == "ok",
                    };
                    record
                        .complaints
                        .extend(call.is_bad().then(|| line.to_owned()));
                    record.calls.push(call);
                }
                _ => panic!("{library:?} printed an unknown line: {line}"),
            }
        }
        record
    }

    /// The keys of the acknowledged puts that began before `end`.
    pub(super) fn acknowledged(&self, end: u64) -> impl Iterator<Item = &String> {
        let calls = self
            .calls
            .iter()
            .filter(move |it| it.is_ok && it.millis.start < end);
        calls.filter_map(|it| it.written.as_ref())
    }

    fn missing_events(&self, end: u64) -> usize {
        self.acknowledged(end)
            .filter(|key| !self.events.contains(*key))
            .count()
    }

    /// Whether the latest calls were all quick.
    pub(super) fn is_calm(&self) -> bool {
        let latest = self.calls.last_chunk::<CALM_CALLS>();
        latest.is_some_and(|calls| !calls.iter().any(Call::is_bad))
    }

    /// Whether the puts that began before `end` have all ended, and the watcher has seen them.
    pub(super) fn is_complete(&self, end: u64) -> bool {
        // Keys are numbered from 0 in the order of their puts.
        let puts = || self.calls.iter().filter(|it| it.written.is_some());
        let number = |call: &Call| {
            call.written
                .as_ref()?
                .rsplit('/')
                .next()?
                .parse::<usize>()
                .ok()
        };
        let first_later = puts()
            .filter(|it| it.millis.start >= end)
            .filter_map(number)
            .min();
        let earlier = puts().filter(|it| it.millis.start < end).count();
        first_later == Some(earlier) && self.missing_events(end) == 0
    }

    /// Adds the measures of the calls that began in `window`.
    pub(super) fn measure(&self, window: &Range<u64>, into: &mut Measurements) {
        let calls = || {
            self.calls
                .iter()
                .filter(|it| window.contains(&it.millis.start))
        };
        let failed = calls().filter(|it| !it.is_ok).count();
        let bad = calls().filter(|it| it.is_bad()).count();
        let writes = self
            .calls
            .iter()
            .filter(|it| it.is_ok && it.written.is_some());
        let mut times = Vec::from_iter(
            writes
                .map(|it| it.millis.end)
                .filter(|it| window.contains(it)),
        );
        times.extend([window.start, window.end]);
        times.sort_unstable();
        let pause = times.windows(2).map(|pair| pair[1] - pair[0]).max();
        into.insert(Measure::FailedCalls(self.library), failed as u64);
        into.insert(Measure::BadCalls(self.library), bad as u64);
        into.insert(Measure::PauseMillis(self.library), pause.unwrap_or(0));
        *into.entry(Measure::LostLeases).or_default() += self.lost_leases;
        *into.entry(Measure::LostEvents).or_default() += self.missing_events(window.end) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: [&str; 9] = [
        "ready",
        "put k/0 500 1 too early to count",
        "put k/1 1000 10 ok",
        "event k/1",
        "get k/1 1000 701 ok",
        "put k/3 3000 10 ok",
        "put k/4 4000 10 ok",
        "put k/2 2000 5000 context deadline exceeded",
        "lease-lost",
    ];

    #[test]
    fn calls_in_the_window_are_measured() {
        let mut found = Measurements::new();
        Record::parse(Library::Go, LINES.into_iter()).measure(&(1000..4000), &mut found);
        let expected = [
            (Measure::FailedCalls(Library::Go), 1),
            (Measure::BadCalls(Library::Go), 2),
            (Measure::PauseMillis(Library::Go), 2000),
            (Measure::LostLeases, 1),
            (Measure::LostEvents, 1),
        ];
        assert_eq!(found, expected.into());
    }

    #[test]
    fn record_is_incomplete_while_a_put_or_an_event_is_due() {
        let is_complete = |lines: &[&str], last| {
            Record::parse(Library::Go, lines.iter().copied().chain([last])).is_complete(4000)
        };
        assert!(is_complete(&LINES, "event k/3"));
        assert!(!is_complete(&LINES, "event k/4"));
        assert!(!is_complete(&LINES[..7], "event k/3"));
    }
}
