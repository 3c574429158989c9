//! `check perf` and `check datascale`: write performance and memory use.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/check.go`, `util.go`; `pkg/report/report.go`.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_cli::failure::{ERROR, INVALID_INPUT};
use kvorum_cli::progress::ProgressBar;
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_text};
use kvorum_client::{Client, FluentClient, fetch_page};
use kvorum_proto::etcdserverpb::PutRequest;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::load_settings;
use crate::failure::from_client_error;
use crate::settings::GlobalSettings;
use crate::signals::ShutdownSignal;

const PERF_DURATION: Duration = Duration::from_secs(60);
/// Timeout of each cleanup step after `check perf` or `check datascale`.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Key size (excluding the prefix) and value size for `check perf`.
const PERFORMANCE_BYTES: (usize, usize) = (256, 1024);
/// Key and value size for `check datascale`.
const DATASCALE_BYTES: (usize, usize) = (512, 512);
/// The size per key-value pair that `check datascale` reports.
const PAIR_BYTES: usize = 1024;
/// Fraction of the target throughput required to pass `check perf`.
const THROUGHPUT_SHARE_MIN: f64 = 0.9;
const SLOWEST_SECONDS_MAX: f64 = 0.5;
/// Maximum standard deviation of the put latency that passes `check perf`.
const DEVIATION_SECONDS_MAX: f64 = 0.1;
const MEMORY_METRIC: &str = "process_resident_memory_bytes";

struct LoadPreset {
    names: [&'static str; 2],
    /// Target write rate of `check perf`.
    per_second: u32,
    /// Number of key-value pairs that `check datascale` writes.
    pairs: u64,
    clients: usize,
}

const LOADS: [LoadPreset; 4] = [
    LoadPreset {
        names: ["s", "small"],
        per_second: 150,
        pairs: 10_000,
        clients: 50,
    },
    LoadPreset {
        names: ["m", "medium"],
        per_second: 1_000,
        pairs: 100_000,
        clients: 200,
    },
    LoadPreset {
        names: ["l", "large"],
        per_second: 8_000,
        pairs: 1_000_000,
        clients: 500,
    },
    LoadPreset {
        names: ["xl", "xLarge"],
        per_second: 15_000,
        pairs: 3_000_000,
        clients: 1_000,
    },
];

/// State shared by `check perf` and `check datascale`.
struct LoadTestContext {
    load: &'static LoadPreset,
    prefix: Vec<u8>,
    settings: GlobalSettings,
    clients: Vec<Client>,
    auto_compact: bool,
    auto_defrag: bool,
}

impl LoadTestContext {
    async fn new(line: &mut ParsedArgs) -> Result<Self, CommandError> {
        let name = line.string_flag("load");
        let load = LOADS
            .iter()
            .find(|load| load.names.contains(&name.as_str()));
        let unknown = || CommandError::bad_feature(format!("unknown load option {name}"));
        let load = load.ok_or_else(unknown)?;
        let settings = load_settings(line).await?;
        let mut clients = Vec::with_capacity(load.clients);
        for _ in 0..load.clients {
            clients.push(settings.connect_with_response_timeout().await?);
        }
        Ok(Self {
            load,
            prefix: line.bytes_flag("prefix"),
            settings,
            clients,
            auto_compact: line.bool_flag("auto-compact"),
            auto_defrag: line.bool_flag("auto-defrag"),
        })
    }

    async fn fail_if_prefix_has_keys(&self, quote: &str) -> Result<(), CommandError> {
        let client = FluentClient::from(self.clients[0].clone());
        let found = client.get(&self.prefix).prefix().limit(1).await;
        let found = found.map_err(from_client_error)?;
        if found.kvs.is_empty() {
            return Ok(());
        }
        let shown = go::quote(&self.prefix);
        let prefix = input::display_bytes(&self.prefix);
        let text = format!(
            "prefix {shown} has keys. Delete with {quote}etcdctl del --prefix {prefix}{quote} first"
        );
        Err(CommandError::new(INVALID_INPUT, text))
    }

    /// Deletes the keys that the load test wrote and returns the resulting revision.
    async fn delete_test_keys(&self) -> Result<i64, kvorum_client::Error> {
        let client = FluentClient::from(self.clients[0].with_timeout(CLEANUP_TIMEOUT));
        let response = client.delete(&self.prefix).prefix().await?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    async fn compact_if_requested(&self, revision: i64) -> Result<(), CommandError> {
        if !self.auto_compact {
            return Ok(());
        }
        print_text(&format!("Compacting with revision {revision}\n"));
        let client = self.clients[0].with_timeout(CLEANUP_TIMEOUT);
        client
            .compact(revision, true)
            .await
            .map_err(from_client_error)?;
        print_text(&format!("Compacted with revision {revision}\n"));
        Ok(())
    }

    async fn defragment_if_requested(&self) -> Result<(), CommandError> {
        if !self.auto_defrag {
            return Ok(());
        }
        for endpoint in self.settings.endpoints() {
            let shown = go::quote(endpoint.as_bytes());
            print_text(&format!("Defragmenting {shown}\n"));
            let client = self
                .settings
                .for_endpoint(endpoint)
                .connect_without_timeout()
                .await?;
            let client = client.with_timeout(CLEANUP_TIMEOUT);
            client.defragment().await.map_err(from_client_error)?;
            print_text(&format!("Defragmented {shown}\n"));
        }
        Ok(())
    }

    /// Spawns one task per client. The tasks execute puts from the returned channel.
    fn spawn_put_workers(
        &self,
    ) -> (
        mpsc::Sender<PutRequest>,
        mpsc::UnboundedReceiver<PutLatencyOrError>,
    ) {
        let (requests, queue) = mpsc::channel(self.load.clients);
        let (report, results) = mpsc::unbounded_channel();
        let queue = Arc::new(Mutex::new(queue));
        for client in self.clients.clone() {
            let (queue, report) = (Arc::clone(&queue), report.clone());
            tokio::spawn(async move { run_put_worker(&client, &queue, &report).await });
        }
        (requests, results)
    }
}

/// A put's latency in seconds, or an error message.
type PutLatencyOrError = Result<f64, String>;

async fn run_put_worker(
    client: &Client,
    queue: &Mutex<mpsc::Receiver<PutRequest>>,
    report: &mpsc::UnboundedSender<PutLatencyOrError>,
) {
    loop {
        let request = queue.lock().await.recv().await;
        let Some(request) = request else { return };
        let started = Instant::now();
        let result = client.put(&request).await;
        let took = started.elapsed().as_secs_f64();
        // The receiver is dropped when the load test ends.
        let _ = report.send(result.map(|_| took).map_err(|error| error.to_string()));
    }
}

/// Returns an endless series of puts with random keys below `prefix`.
fn random_puts(
    prefix: Vec<u8>,
    (key_bytes, value_bytes): (usize, usize),
) -> impl Iterator<Item = PutRequest> {
    let (value, seed) = (Bytes::from(vec![0; value_bytes]), RandomState::new());
    (1_u64..).map(move |number| {
        let mut key = prefix.clone();
        key.extend(seed.hash_one(number).to_be_bytes());
        key.resize(prefix.len() + key_bytes, 0);
        PutRequest::for_key(key.into(), value.clone())
    })
}

#[derive(Default)]
struct PutStats {
    /// Put latencies in seconds.
    latencies: Vec<f64>,
    errors: BTreeMap<String, u64>,
}

impl PutStats {
    fn record_result(&mut self, result: PutLatencyOrError) {
        match result {
            Ok(latency) => self.latencies.push(latency),
            Err(error) => *self.errors.entry(error).or_default() += 1,
        }
    }

    fn request_count(&self) -> u64 {
        self.latencies.len() as u64 + self.errors.values().sum::<u64>()
    }

    /// Prints the put errors and returns whether there were any.
    fn print_errors(&self) -> bool {
        if self.errors.is_empty() {
            return false;
        }
        print_text("FAIL: too many errors\n");
        for (error, count) in &self.errors {
            print_text(&format!("FAIL: ERROR({error}) -> {count}\n"));
        }
        true
    }

    /// Returns the lines to print and whether all `check perf` thresholds were met.
    fn evaluate_thresholds(&self, per_second: u32, seconds: f64) -> (Vec<String>, bool) {
        let throughput = self.latencies.len() as f64 / seconds;
        // Avoid dividing by zero. Without samples the throughput check fails anyway.
        let count = self.latencies.len().max(1) as f64;
        let slowest = self.latencies.iter().copied().fold(0.0, f64::max);
        let mean = self.latencies.iter().sum::<f64>() / count;
        let squares = self
            .latencies
            .iter()
            .map(|latency| (latency - mean).powi(2));
        let deviation = (squares.sum::<f64>() / count).sqrt();
        let writes = throughput as u64 + 1;
        let checks = [
            (
                throughput / f64::from(per_second) > THROUGHPUT_SHARE_MIN,
                format!("PASS: Throughput is {writes} writes/s"),
                format!("FAIL: Throughput too low: {writes} writes/s"),
            ),
            (
                slowest <= SLOWEST_SECONDS_MAX,
                format!("PASS: Slowest request took {slowest:.6}s"),
                format!("Slowest request took too long: {slowest:.6}s"),
            ),
            (
                deviation <= DEVIATION_SECONDS_MAX,
                format!("PASS: Stddev is {deviation:.6}s"),
                format!("Stddev too high: {deviation:.6}s"),
            ),
        ];
        let good = checks.iter().all(|(good, ..)| *good);
        let line = |(good, pass, fail)| if good { pass } else { fail };
        (checks.into_iter().map(line).collect(), good)
    }
}

pub(crate) async fn check_perf(mut line: ParsedArgs) -> Result<(), CommandError> {
    let check = LoadTestContext::new(&mut line).await?;
    check.fail_if_prefix_has_keys("'").await?;
    let started = Instant::now();
    let report = run_perf_load(&check).await?;
    let seconds = started.elapsed().as_secs_f64();
    match check.delete_test_keys().await {
        Ok(revision) => check.compact_if_requested(revision).await?,
        Err(error) => {
            let text = format!("FAIL: Cleanup failed during key deletion: ERROR({error})\n");
            print_text(&text);
        }
    }
    check.defragment_if_requested().await?;
    let has_errors = report.print_errors();
    let (lines, is_good) = report.evaluate_thresholds(check.load.per_second, seconds);
    for line in lines {
        print_text(&format!("{line}\n"));
    }
    if has_errors || !is_good {
        print_text("FAIL\n");
        return Err(CommandError::silent(ERROR));
    }
    print_text("PASS\n");
    Ok(())
}

/// Runs the `check perf` write load for a minute or until interrupted.
async fn run_perf_load(check: &LoadTestContext) -> Result<PutStats, CommandError> {
    let mut stop = ShutdownSignal::new()?;
    let (requests, mut results) = check.spawn_put_workers();
    let source = random_puts(check.prefix.clone(), PERFORMANCE_BYTES);
    let offer = queue_puts_at_rate(source, requests, check.load.per_second);
    let mut offering = Box::pin(async {
        tokio::select! {
            () = offer => {}
            () = stop.wait_for_signal() => {}
        }
    });
    let started = Instant::now();
    let mut report = PutStats::default();
    let bar = ProgressBar::new("Writing", "seconds", PERF_DURATION.as_secs());
    let mut is_offering = true;
    loop {
        tokio::select! {
            () = &mut offering, if is_offering => is_offering = false,
            result = results.recv() => match result {
                Some(result) => report.record_result(result),
                None => return Ok(report),
            }
        }
        bar.set_position(started.elapsed().as_secs());
    }
}

/// Queues puts at the target rate. Returning drops the sender, which stops the writers.
async fn queue_puts_at_rate(
    source: impl Iterator<Item = PutRequest>,
    requests: mpsc::Sender<PutRequest>,
    per_second: u32,
) {
    let mut pace = interval(Duration::from_secs(1) / per_second);
    pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let offering = async {
        for put in source {
            pace.tick().await;
            if requests.send(put).await.is_err() {
                break;
            }
        }
    };
    // The load test normally ends by reaching this timeout.
    let _ = timeout(PERF_DURATION, offering).await;
}

pub(crate) async fn check_datascale(mut line: ParsedArgs) -> Result<(), CommandError> {
    let check = LoadTestContext::new(&mut line).await?;
    check.fail_if_prefix_has_keys("").await?;
    let before = fetch_resident_memory(&check.settings, "before").await?;
    let LoadPreset { pairs, clients, .. } = *check.load;
    print_text(&format!(
        "Start data scale check for work load [{pairs} key-value pairs, {PAIR_BYTES} bytes per key-value, {clients} concurrent clients].\n"
    ));
    let (requests, mut results) = check.spawn_put_workers();
    let source = random_puts(check.prefix.clone(), DATASCALE_BYTES);
    tokio::spawn(async move {
        for put in source.take(pairs as usize) {
            if requests.send(put).await.is_err() {
                break;
            }
        }
    });
    let mut report = PutStats::default();
    let bar = ProgressBar::new("Writing", "pairs", pairs);
    while let Some(result) = results.recv().await {
        report.record_result(result);
        bar.set_position(report.request_count());
    }
    drop(bar);
    let after = fetch_resident_memory(&check.settings, "after").await?;
    let revision = check.delete_test_keys().await.map_err(from_client_error)?;
    check.compact_if_requested(revision).await?;
    check.defragment_if_requested().await?;
    if report.print_errors() {
        return Err(CommandError::silent(ERROR));
    }
    let used = (after - before) / f64::from(1 << 20);
    print_text(&format!(
        "PASS: Approximate system memory used : {used:.2} MB.\n"
    ));
    Ok(())
}

/// Resident memory of the first endpoint, in bytes.
async fn fetch_resident_memory(settings: &GlobalSettings, when: &str) -> Result<f64, CommandError> {
    let page = fetch_page(settings.config(), "/metrics").await;
    let page = page.inspect_err(|error| print_text(&format!("fetch error: {error}\n")));
    parse_resident_memory(&page.unwrap_or_default()).ok_or_else(|| {
        print_text(&format!(
            "FAIL: Could not read {MEMORY_METRIC} {when} the put operations.\n"
        ));
        CommandError::silent(ERROR)
    })
}

fn parse_resident_memory(page: &str) -> Option<f64> {
    let line = page
        .lines()
        .find_map(|line| line.strip_prefix(MEMORY_METRIC))?;
    line.trim().parse().ok().filter(|&bytes| bytes > 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_verdict(latencies: Vec<f64>, seconds: f64, good: bool, lines: [&str; 3]) {
        let report = PutStats {
            latencies,
            ..PutStats::default()
        };
        let expected = (lines.map(str::to_owned).to_vec(), good);
        assert_eq!(report.evaluate_thresholds(150, seconds), expected);
    }

    #[test]
    fn check_perf_reports_each_missed_threshold() {
        assert_verdict(
            vec![0.01; 150],
            1.0,
            true,
            [
                "PASS: Throughput is 151 writes/s",
                "PASS: Slowest request took 0.010000s",
                "PASS: Stddev is 0.000000s",
            ],
        );
        assert_verdict(
            vec![0.1, 0.7],
            1.0,
            false,
            [
                "FAIL: Throughput too low: 3 writes/s",
                "Slowest request took too long: 0.700000s",
                "Stddev too high: 0.300000s",
            ],
        );
    }

    #[test]
    fn resident_memory_is_parsed_from_metrics_text() {
        let page =
            "# TYPE process_resident_memory_bytes gauge\nprocess_resident_memory_bytes 2.5e+07\n";
        assert_eq!(parse_resident_memory(page), Some(25_000_000.0));
        assert_eq!(parse_resident_memory("other 1\n"), None);
    }

    #[test]
    fn load_test_keys_are_distinct_and_correctly_sized() {
        let mut source = random_puts(b"/p/".to_vec(), PERFORMANCE_BYTES);
        let (one, two) = (source.next().unwrap(), source.next().unwrap());
        assert_eq!((one.key.len(), one.value.len()), (259, 1024));
        assert!(one.key != two.key && one.key.starts_with(b"/p/"));
    }
}
