//! The benchmark's command-line arguments.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};
use kvorum_client::{Tls, TlsOptions};
use kvorum_proto::list;

use crate::api;
use crate::compare::ComparisonPlan;
use crate::endpoint::ServerEndpoint;
use crate::floor::Floor;
use crate::keys::{KEY_BYTES_MIN, KeySpace};
use crate::load::{LoadConfig, LoadKind};
use crate::measure::RunDurations;
use crate::servers;
use crate::suite::{OverloadSettings, Suite, SuiteSize};
use crate::target::TargetServers;
use crate::value_name::value_name;

/// Where `cargo xtask peers --newest-etcd` puts the newest patch release of etcd 3.7.
const NEWEST_ETCD: &str = "target/peers/etcd-newest/etcd";

/// Load generator and benchmark suite for etcd servers.
#[derive(Parser)]
#[command(version)]
pub(crate) struct BenchArguments {
    #[command(subcommand)]
    pub(crate) command: BenchCommand,
}

#[derive(Subcommand)]
pub(crate) enum BenchCommand {
    /// Put random keys
    Put(LoadArguments),
    /// Put keys: 90% overwrites, 10% new keys
    Churn(LoadArguments),
    /// Read single random keys
    Range(LoadArguments),
    /// Run transactions that put a key if it exists
    Txn(LoadArguments),
    /// Mix puts and single-key reads on the same connections
    Mixed(LoadArguments),
    /// Read many keys per request
    List(LoadArguments),
    /// Read all keys with pagination
    Page(LoadArguments),
    /// Deliver one put at a time to many watchers; --connections sets the number of watch streams
    Watch(LoadArguments),
    /// Put keys while watchers receive the events
    PutWatched(LoadArguments),
    /// Grant leases
    LeaseGrant(LoadArguments),
    /// Renew leases, with one stream per connection
    KeepAlive(LoadArguments),
    /// Run read-modify-write transactions, retrying on conflict
    Stm(LoadArguments),
    /// Measure put latency before and while many leases expire at once
    Expire(ExpireArguments),
    /// Run benchmark suites on two servers and write raw results, reports and charts
    Suite(SuiteArguments),
    /// Run selected scenarios, alternating between two servers
    Compare(CompareArguments),
    /// Measure a bare server that makes only the unavoidable system calls
    Floor(FloorArguments),
    /// The child process of `floor`
    #[command(hide = true)]
    FloorServer {
        floor: Floor,
        log: PathBuf,
        followers: Vec<SocketAddr>,
    },
    /// A child process of the scenario `clientv3-put-floor`
    #[command(hide = true)]
    FloorGrpcServer {
        log: PathBuf,
        leader: Option<SocketAddr>,
    },
    /// List all scenarios
    Scenarios,
    /// Merge raw results for the same two servers into one report
    Join(JoinArguments),
    /// Regenerate the report and charts next to a raw results file
    Table {
        /// Raw results file from `suite` or `compare`
        results: PathBuf,
        /// Instead of a full report, write a summary into the "Results" section of this Markdown page
        #[arg(long)]
        into: Option<PathBuf>,
    },
}

impl BenchCommand {
    /// Returns the load kind and its arguments, or `None` if the subcommand does not run a single load.
    pub(crate) fn as_load(&self) -> Option<(LoadKind, &LoadArguments)> {
        Some(match self {
            Self::Put(load) => (LoadKind::Put, load),
            Self::Churn(load) => (LoadKind::Churn, load),
            Self::Range(load) => (LoadKind::Range, load),
            Self::Txn(load) => (LoadKind::Txn, load),
            Self::Mixed(load) => (LoadKind::Mixed, load),
            Self::List(load) => (LoadKind::List, load),
            Self::Page(load) => (LoadKind::Page, load),
            Self::Watch(load) => (LoadKind::Watch, load),
            Self::PutWatched(load) => (LoadKind::PutWatched, load),
            Self::LeaseGrant(load) => (LoadKind::LeaseGrant, load),
            Self::KeepAlive(load) => (LoadKind::KeepAlive, load),
            Self::Stm(load) => (LoadKind::Stm, load),
            Self::Expire(_)
            | Self::Suite(_)
            | Self::Compare(_)
            | Self::Floor(_)
            | Self::FloorServer { .. }
            | Self::FloorGrpcServer { .. }
            | Self::Join(_)
            | Self::Scenarios
            | Self::Table { .. } => return None,
        })
    }
}

/// Options for connecting to running servers.
#[derive(Args)]
struct TargetArguments {
    /// Comma-separated host:port, http://host:port or https://host:port; used round-robin, but `expire`
    /// grants leases on the first
    #[arg(long, alias = "endpoint", default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Comma-separated server process IDs, for reporting CPU and memory usage
    #[arg(long, alias = "server-pid", value_delimiter = ',')]
    server_pids: Vec<u32>,
    /// Trusted CA certificates in PEM format [default: system roots]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate in PEM format; requires --key
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Client private key in PEM format; requires --cert
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Skip verification of server certificates
    #[arg(long)]
    insecure_skip_tls_verify: bool,
    /// Credentials for authentication
    #[arg(long, value_name = "NAME:PASSWORD")]
    user: Option<String>,
}

impl TargetArguments {
    fn resolve_target(&self) -> Result<TargetServers> {
        let tls = self.tls_config()?;
        let endpoints = self.endpoints.join(",");
        let endpoints = list::items(&endpoints);
        let endpoints = endpoints
            .into_iter()
            .map(|endpoint| ServerEndpoint::parse(endpoint, tls.as_ref()));
        let mut target = TargetServers {
            endpoints: endpoints.collect::<Result<_>>()?,
            pids: self.server_pids.clone(),
        };
        if let Some(user) = &self.user {
            let (name, password) = user
                .split_once(':')
                .context("--user must have the form name:password")?;
            // The token is valid on every member.
            let token = api::log_in(target.first_endpoint()?, name, password)?;
            for endpoint in &mut target.endpoints {
                endpoint.token = Some(token.clone());
            }
        }
        Ok(target)
    }

    /// Builds the TLS settings. Returns `None` if no TLS flag was given.
    fn tls_config(&self) -> Result<Option<Tls>> {
        let options = TlsOptions {
            ca_file: self.cacert.clone(),
            cert_file: self.cert.clone(),
            key_file: self.key.clone(),
            skip_verify: self.insecure_skip_tls_verify,
            ..TlsOptions::default()
        };
        let files = [&options.ca_file, &options.cert_file, &options.key_file];
        let given = options.skip_verify || files.iter().any(|file| file.is_some());
        Ok(given.then(|| Tls::new(&options)).transpose()?)
    }
}

#[derive(Args)]
pub(crate) struct LoadArguments {
    #[command(flatten)]
    servers: TargetArguments,
    /// Connections [default: 100; list, page and watch: 1]
    #[arg(long)]
    connections: Option<usize>,
    /// Requests in flight per connection [default: 10; list and page: 1]
    #[arg(long)]
    in_flight: Option<usize>,
    /// Fixed request rate per second, independent of responses (open loop)
    #[arg(long)]
    rate: Option<f64>,
    /// Load generator threads; 0 means one per core
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Number of keys to write to, or to preload for reads
    #[arg(long, default_value_t = 10_000)]
    keys: u64,
    /// Bytes per key
    #[arg(long, default_value_t = KEY_BYTES_MIN)]
    key_bytes: usize,
    /// Bytes per value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Keys per list or page [default: page: 500; list: all]
    #[arg(long)]
    limit: Option<u64>,
    /// Percentage of reads in a mixed load
    #[arg(long, default_value_t = 50)]
    read_percent: u64,
    /// Use serializable instead of linearizable reads
    #[arg(long)]
    serializable: bool,
    /// Total number of watchers
    #[arg(long, default_value_t = 1000)]
    watchers: usize,
    /// Number of watch streams for put-watched
    #[arg(long, default_value_t = 10)]
    watch_streams: usize,
    /// Leases per connection
    #[arg(long, default_value_t = 10)]
    leases: u64,
    /// Skip preloading the keys
    #[arg(long)]
    pub(crate) no_fill: bool,
    /// Warm-up time in seconds
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Measurement time in seconds
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// With --json, also report each interval of this many seconds
    #[arg(long)]
    slice_seconds: Option<f64>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl LoadArguments {
    pub(crate) fn to_load_config(&self, kind: LoadKind) -> Result<LoadConfig> {
        ensure!(
            self.key_bytes >= KEY_BYTES_MIN,
            "--key-bytes must be at least {KEY_BYTES_MIN}"
        );
        ensure!(
            self.read_percent <= 100,
            "--read-percent must be at most 100, got {}",
            self.read_percent
        );
        let defaults = LoadConfig::new(kind);
        let cores = || std::thread::available_parallelism().map_or(1, Into::into);
        Ok(LoadConfig {
            kind,
            connections: self.connections.unwrap_or(defaults.connections),
            in_flight: self.in_flight.unwrap_or(defaults.in_flight),
            threads: if self.threads == 0 {
                cores()
            } else {
                self.threads
            },
            keys: KeySpace {
                count: self.keys,
                key_bytes: self.key_bytes,
                value_bytes: self.value_bytes,
            },
            limit: self.limit.unwrap_or(defaults.limit),
            read_percent: self.read_percent,
            serializable: self.serializable,
            watchers: self.watchers,
            watch_streams: self.watch_streams,
            leases: self.leases,
            rate: self.rate,
            slice_seconds: self.slice_seconds,
            is_json: false,
            has_distinct_values: false,
        })
    }

    pub(crate) fn resolve_target(&self) -> Result<TargetServers> {
        self.servers.resolve_target()
    }

    pub(crate) fn durations(&self) -> Result<RunDurations> {
        Ok(RunDurations {
            warm_up: parse_seconds("--warm-up", self.warm_up)?,
            window: parse_seconds("--seconds", self.seconds)?,
        })
    }
}

#[derive(Args)]
pub(crate) struct ExpireArguments {
    #[command(flatten)]
    servers: TargetArguments,
    /// Number of leases that expire at once
    #[arg(long, default_value_t = 100_000)]
    pub(crate) leases: u64,
    /// Seconds from the first grant until expiry; all grants must finish in this time
    #[arg(long, default_value_t = 45.0)]
    lead: f64,
    /// Rate of concurrent puts per second
    #[arg(long, default_value_t = 500.0)]
    pub(crate) rate: f64,
    /// Measurement time in seconds, both before and during the expiry
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl ExpireArguments {
    pub(crate) fn resolve_target(&self) -> Result<TargetServers> {
        self.servers.resolve_target()
    }

    /// Time from the first lease grant until the leases expire.
    pub(crate) fn time_until_expiry(&self) -> Result<Duration> {
        parse_seconds("--lead", self.lead)
    }

    /// The warm-up and measurement time, both before and during the lease expiry.
    pub(crate) fn durations(&self) -> Result<RunDurations> {
        Ok(RunDurations {
            warm_up: Duration::from_secs(1),
            window: parse_seconds("--seconds", self.seconds)?,
        })
    }
}

#[derive(Args)]
pub(crate) struct FloorArguments {
    /// Floors to measure [default: all]
    #[arg(value_enum)]
    pub(crate) floors: Vec<Floor>,
    /// Rounds per floor
    #[arg(long, default_value_t = 5)]
    pub(crate) rounds: usize,
    /// Warm-up time in seconds
    #[arg(long, default_value_t = 0.5)]
    warm_up: f64,
    /// Measurement time in seconds
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Directory for the durable writes [default: the system's temporary directory]
    #[arg(long)]
    pub(crate) directory: Option<PathBuf>,
}

impl FloorArguments {
    pub(crate) fn durations(&self) -> Result<RunDurations> {
        Ok(RunDurations {
            warm_up: parse_seconds("--warm-up", self.warm_up)?,
            window: parse_seconds("--seconds", self.seconds)?,
        })
    }
}

#[derive(Args)]
pub(crate) struct JoinArguments {
    /// Raw results files, in report order; repeated scenarios add rounds
    #[arg(required = true)]
    pub(crate) results: Vec<PathBuf>,
    /// Base name of the output files
    #[arg(long)]
    pub(crate) name: String,
    /// Report title [default: title of the first file]
    #[arg(long)]
    pub(crate) title: Option<String>,
    /// Output directory
    #[arg(long, default_value = ".")]
    pub(crate) out: PathBuf,
}

#[derive(Args)]
pub(crate) struct SuiteArguments {
    /// Suites to run, in order
    #[arg(value_enum, required = true)]
    pub(crate) suites: Vec<Suite>,
    #[command(flatten)]
    pub(crate) sides: ComparisonOptions,
}

#[derive(Args)]
pub(crate) struct CompareArguments {
    /// Comma-separated scenario names; one `*` in a name matches any text
    #[arg(long, value_delimiter = ',', required = true)]
    pub(crate) scenarios: Vec<String>,
    /// Base name of the output files [default: the date and `compare`]
    #[arg(long)]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) sides: ComparisonOptions,
}

#[derive(Args)]
pub(crate) struct ComparisonOptions {
    /// Path to server binary A
    #[arg(long, default_value = "target/release/etcd")]
    a: PathBuf,
    /// Path to server binary B, or `none` to run only A
    #[arg(long, default_value = NEWEST_ETCD)]
    b: PathBuf,
    /// Label for A in reports [default: from its --version]
    #[arg(long)]
    a_name: Option<String>,
    /// Label for B in reports [default: from its --version]
    #[arg(long)]
    b_name: Option<String>,
    /// Use shorter runs and less data, and skip the largest scenarios
    #[arg(long)]
    quick: bool,
    /// Run for a few seconds to test this tool; the results are meaningless
    #[arg(long, conflicts_with = "quick")]
    smoke: bool,
    /// Run both servers at once instead of alternating; steadier for CPU per operation
    #[arg(long)]
    together: bool,
    /// Fail if A needs more than this multiple of B's CPU for any operation, such as 1.05
    #[arg(long, requires = "together")]
    pub(crate) cpu_ratio_max: Option<f64>,
    /// Rounds per server and scenario [default: 5; quick: 2; features: 1]
    #[arg(long)]
    rounds: Option<usize>,
    /// Warm-up time in seconds [default: 2; quick: 0.5]
    #[arg(long)]
    warm_up: Option<f64>,
    /// Measurement time in seconds [default: 10; quick: 2; overload: 30, or 6 if quick]
    #[arg(long)]
    seconds: Option<f64>,
    /// Overload, kubernetes and waits suites: factor for the number of keys and for rates or clients [default: 1]
    #[arg(long)]
    scale: Option<f64>,
    /// Overload suite: anonymous memory above which a member is killed
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..))]
    memory_limit_mib: u32,
    /// Overload and features suites: the release that stands in for official etcd in the v2 loads
    #[arg(long, default_value = "target/peers/etcd-3.4.23/etcd")]
    v2_etcd: PathBuf,
    /// Kubernetes suite: passes through the faults, of 15 minutes each (quick: 3); with 3 or more, fail if memory or disk use keeps growing
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    passes: u32,
    /// Waits and features suites: the official etcd to switch from and back to, with its etcdctl next to it
    #[arg(long, default_value = NEWEST_ETCD)]
    etcd: PathBuf,
    /// Clientv3, features and objects suites: directory of the Go programs that `cargo xtask peers` builds
    #[arg(long, default_value = "target/peers/client-go")]
    go_programs: PathBuf,
    /// Extra flag for all servers; can be repeated
    #[arg(long = "server-flag", allow_hyphen_values = true)]
    flags: Vec<String>,
    /// Parent of the data directories [default: the system's temporary directory]
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Report title
    #[arg(long)]
    title: Option<String>,
    /// Note to include in the report; can be repeated
    #[arg(long = "note")]
    notes: Vec<String>,
    /// Output directory for raw results, report and charts, such as docs/benchmarks
    #[arg(long)]
    pub(crate) out: Option<PathBuf>,
}

impl ComparisonOptions {
    pub(crate) fn suite_size(&self) -> SuiteSize {
        match (self.smoke, self.quick) {
            (true, _) => SuiteSize::Smoke,
            (_, true) => SuiteSize::Quick,
            _ => SuiteSize::Full,
        }
    }

    fn overload_settings(&self) -> Result<OverloadSettings> {
        let size = self.suite_size();
        let scale = self.scale.unwrap_or(size.pick(0.005, 1.0, 1.0));
        ensure!(
            scale > 0.0 && scale <= 100.0,
            "--scale must be above 0 and at most 100, got {scale}"
        );
        let seconds = self.seconds.unwrap_or(size.pick(1.0, 6.0, 30.0));
        Ok(OverloadSettings {
            duration: parse_seconds("--seconds", seconds)?,
            scale,
            memory_bytes: u64::from(self.memory_limit_mib) << 20,
            v2_etcd: self.v2_etcd.clone(),
        })
    }

    pub(crate) fn to_plan(&self, name: &str) -> Result<ComparisonPlan> {
        let size = self.suite_size();
        let mut times = size.default_durations();
        if let Some(seconds) = self.warm_up {
            times.warm_up = parse_seconds("--warm-up", seconds)?;
        }
        if let Some(seconds) = self.seconds {
            times.window = parse_seconds("--seconds", seconds)?;
        }
        let mut sides = Vec::new();
        for (binary, label) in [(&self.a, &self.a_name), (&self.b, &self.b_name)] {
            if binary.as_os_str() == "none" {
                continue;
            }
            // The tools beside it run in other directories, and without a `PATH`.
            let binary = std::path::absolute(binary)?;
            let label = match label {
                Some(label) => label.clone(),
                None => label_from_version(&servers::version_output(&binary)?),
            };
            sides.push((binary, label));
        }
        let names: Vec<_> = sides.iter().map(|(_, label)| label.as_str()).collect();
        let title = format!("{}: {}", names.join(" and "), name);
        Ok(ComparisonPlan {
            size,
            rounds: self.rounds,
            times,
            overload: self.overload_settings()?,
            etcd: self.etcd.clone(),
            passes: self.passes,
            is_simultaneous: self.together,
            go_programs: self.go_programs.clone(),
            flags: self.flags.clone(),
            directory: self.directory.clone().unwrap_or_else(std::env::temp_dir),
            name: name.to_owned(),
            title: self.title.clone().unwrap_or(title),
            notes: self.notes.clone(),
            sides,
        })
    }
}

impl Suite {
    /// The suite's name on the command line.
    pub(crate) fn name(self) -> String {
        value_name(self)
    }
}

impl SuiteSize {
    /// The suite size's name on the command line.
    pub(crate) fn name(self) -> String {
        value_name(self)
    }
}

fn parse_seconds(flag: &str, seconds: f64) -> Result<Duration> {
    Duration::try_from_secs_f64(seconds)
        .with_context(|| format!("{flag}={seconds} is not a valid duration"))
}

/// Derives a server's label from its `--version` output.
fn label_from_version(version: &[String]) -> String {
    let after_prefix = |start: &str| version.iter().find_map(|line| line.strip_prefix(start));
    match (
        after_prefix("Kvorum Version: "),
        after_prefix("etcd Version: "),
    ) {
        (Some(kvorum), _) => format!("Kvorum {kvorum}"),
        (None, Some(etcd)) => format!("etcd {etcd}"),
        _ => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{BenchArguments, label_from_version};

    #[test]
    fn clap_definition_is_valid() {
        use clap::CommandFactory;
        BenchArguments::command().debug_assert();
    }

    #[test]
    fn server_label_comes_from_version_output() {
        let lines = |lines: &[&str]| {
            lines
                .iter()
                .map(|line| (*line).to_owned())
                .collect::<Vec<_>>()
        };
        let ours = lines(&["etcd Version: 3.7.1", "Kvorum Version: 0.1.0"]);
        assert_eq!(label_from_version(&ours), "Kvorum 0.1.0");
        assert_eq!(
            label_from_version(&lines(&["etcd Version: 3.5.1"])),
            "etcd 3.5.1"
        );
    }
}
