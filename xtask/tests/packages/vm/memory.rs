//! The packaged service under the memory limits of cgroup v2, which also counts socket buffers and can swap.
//!
//! Under each limit, the member must not be killed, and what the kernel cannot drop must stay within the limit. The
//! second condition matters because nothing is killed under `MemoryHigh=`, or while there is free swap.

use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse,
};

use super::guest::Guest;
use super::inputs::Inputs;
use super::ledger::{self, Ledger};
use super::stalled_watchers;
use super::wait::wait_until;

const MIB: u64 = 1 << 20;
/// The lowest limit that a member supports, so that little data is needed to exceed it.
const LIMIT_MIB: u64 = 64;
const CGROUP: &str = "/sys/fs/cgroup/system.slice/kvorum.service";

/// The unit's setting for the limit, and whether the host has swap.
const SETTINGS: [(&str, bool); 3] = [
    ("MemoryMax", true),
    ("MemoryHigh", false),
    ("MemoryMax", false),
];
const WATCHERS: usize = 400;
const CLIENTS: usize = 6;
/// Together, the clients write and then read more than the limit.
const VALUES_PER_CLIENT: usize = 23;
const VALUE_BYTES: usize = 512 << 10;
/// The index has the keys, so long ones fill the memory quickly.
const LONG_KEY_BYTES: usize = 256 << 10;

type Step<T> = fn(&T) -> Result<()>;

struct Service<'a> {
    guest: &'a Guest,
    port: u16,
    has_swap: bool,
    ledger: Ledger,
}

impl Service<'_> {
    fn run_all_steps(&self, setting: &str) -> Result<()> {
        self.start(setting)?;
        let first_run = self.invocation()?;
        let steps: [(&str, Step<Self>); 5] = [
            ("watchers that stop reading", Self::stall_watchers),
            ("heavy writes", Self::write_values),
            ("large reads", Self::read_values),
            ("keys until the memory is full", Self::fill_memory),
            ("deleting these keys", Self::free_memory),
        ];
        for (name, step) in steps {
            let outcome = step(self);
            ensure!(
                self.invocation()? == first_run,
                "{name}: the member has died"
            );
            outcome.and(self.verify_peak(name)).context(name)?;
        }
        Ok(())
    }

    fn start(&self, setting: &str) -> Result<()> {
        self.guest
            .run("systemctl stop kvorum; rm -rf /var/lib/kvorum/default /run/samples")?;
        self.guest.run(match self.has_swap {
            true => "fallocate -l 1G /swap; chmod 600 /swap; mkswap /swap; swapon /swap",
            false => "swapoff --all",
        })?;
        self.guest.run(&format!(
            "printf 'ETCD_%s_CLIENT_URLS=http://0.0.0.0:2379\\n' LISTEN ADVERTISE >/etc/default/kvorum
             printf '[Service]\\n{setting}={LIMIT_MIB}M\\n' | systemctl edit --stdin kvorum
             systemctl start kvorum
             sample-memory </dev/null >>/run/samples 2>/dev/null &"
        ))?;
        let limit = self.metric("kvorum_memory_limit_bytes")? as u64;
        ensure!(
            limit == LIMIT_MIB * MIB,
            "the member sees a limit of {limit}"
        );
        Ok(())
    }

    /// Returns a text that changes when the member exits or starts.
    fn invocation(&self) -> Result<String> {
        self.guest
            .run("systemctl show --property=InvocationID,MainPID kvorum")
    }

    fn stall_watchers(&self) -> Result<()> {
        let script = stalled_watchers::script(WATCHERS, "watched");
        let process = self.guest.run(&script)?;
        wait_until("all watchers are open", || {
            let open = self.metric("etcd_debugging_mvcc_watcher_total")? as usize;
            ensure!(open == WATCHERS, "{open} are open");
            Ok(())
        })?;
        // The events are six times the limit.
        for _ in 0..10 {
            wait_until("a put succeeds", || self.put("watched".into(), 100_000))?;
        }
        // The member sends the events behind the replies, for as long as the sockets take them.
        let mut last = None;
        wait_until("the sockets have stopped growing", || {
            let queued = self
                .guest
                .run("ss -Htn sport = 2379 | awk '{ n += $3 } END { print n }'")?;
            let queued = Some(queued.trim().parse::<f64>()?);
            ensure!(
                std::mem::replace(&mut last, queued) >= queued,
                "{queued:?} bytes"
            );
            Ok(())
        })?;
        self.wait_for_sample()?;
        self.guest.run(&format!("kill {process}")).map(drop)
    }

    fn write_values(&self) -> Result<()> {
        for_each_client(|prefix| {
            for number in 0..VALUES_PER_CLIENT {
                let put = || async {
                    let member = RawGrpcConnection::open(self.port).await?;
                    let key = format!("{prefix}{number}");
                    self.ledger.put(&member, key, (b'v', VALUE_BYTES)).await
                };
                // The member may refuse a write while it has too many in progress.
                wait_until("a put succeeds", || block_on(put()))?;
            }
            Ok(())
        })
    }

    fn read_values(&self) -> Result<()> {
        for_each_client(|prefix| self.ledger.verify(self.port, prefix))
    }

    fn fill_memory(&self) -> Result<()> {
        for number in 0..2 * LIMIT_MIB * MIB / LONG_KEY_BYTES as u64 {
            if self.has_swap && number % 8 == 0 {
                // As on a host that is short of memory. The write fails if the kernel finds less than this to move.
                let reclaim =
                    format!("echo {LIMIT_MIB}M swappiness=200 >{CGROUP}/memory.reclaim || true");
                self.guest.run(&reclaim)?;
            }
            let key = format!("long/{number}/{}", "k".repeat(LONG_KEY_BYTES));
            let Err(error) = self.put(key, 0) else {
                continue;
            };
            ensure!(error.to_string().contains("too many requests"), error);
            self.guest.note(&format!("key {number} is refused"));
            let swapped = self.guest.run(&format!("cat {CGROUP}/memory.swap.peak"))?;
            let swapped = swapped.trim().parse::<u64>()? / MIB;
            ensure!(self.has_swap == (swapped > 8), "{swapped} MiB were swapped");
            return Ok(());
        }
        bail!("the member has taken keys of twice its limit")
    }

    fn free_memory(&self) -> Result<()> {
        let delete = DeleteRangeRequest {
            key: "long/".into(),
            range_end: "long0".into(),
            ..DeleteRangeRequest::default()
        };
        let deleted: DeleteRangeResponse = ledger::call(self.port, "DeleteRange", &delete)?;
        let compaction = CompactionRequest {
            revision: deleted.header.unwrap_or_default().revision,
            physical: false,
        };
        let _: CompactionResponse = ledger::call(self.port, "Compact", &compaction)?;
        wait_until("a put succeeds", || self.put("after".into(), VALUE_BYTES))
    }

    /// Checks the samples since the last call.
    fn verify_peak(&self, step: &str) -> Result<()> {
        self.wait_for_sample()?;
        let samples = self.guest.run("cat /run/samples; : >/run/samples")?;
        let parse = |line: &str| line.split(' ').map(str::parse::<u64>).collect();
        let samples: Result<Vec<Vec<u64>>, _> = samples.lines().map(parse).collect();
        let peak = samples?.into_iter().max_by_key(|it| it.iter().sum::<u64>());
        let peak = peak.context("there are no samples")?;
        let [anonymous, sockets, swap] = [0, 1, 2].map(|it| peak[it] / MIB);
        let parts = format!("{anonymous} MiB anonymous, {sockets} in sockets, {swap} swapped");
        self.guest.note(&format!("{step}: at most {parts}"));
        ensure!(
            peak.iter().sum::<u64>() <= LIMIT_MIB * MIB,
            "over the limit: {parts}"
        );
        Ok(())
    }

    /// Fails if the sampler has exited.
    fn wait_for_sample(&self) -> Result<()> {
        let script = "n=$(wc -l </run/samples)
            while [ $(wc -l </run/samples) = $n ]; do pgrep sample-memory; sleep 0.2; done";
        self.guest.run(script).map(drop)
    }

    fn put(&self, key: String, bytes: usize) -> Result<()> {
        let put = PutRequest {
            key: key.into(),
            value: vec![b'v'; bytes].into(),
            ..PutRequest::default()
        };
        ledger::call::<PutResponse>(self.port, "Put", &put).map(drop)
    }

    fn metric(&self, name: &str) -> Result<f64> {
        let page = http::get(self.port, "/metrics")?.body;
        let value = http::parse_metric_samples(&page).remove(name);
        value.with_context(|| format!("there is no metric {name}"))
    }
}

/// Runs the clients at the same time, each with a prefix of its own.
fn for_each_client(client: impl Fn(&str) -> Result<()> + Sync) -> Result<()> {
    let client = &client;
    thread::scope(|scope| {
        let start = |number| scope.spawn(move || client(&format!("/{number}/")));
        let mut clients = Vec::from_iter((0..CLIENTS).map(start)).into_iter();
        clients.try_for_each(|it| it.join().expect("a client has panicked"))
    })
}

#[test]
fn member_stays_within_memory_max_and_memory_high_also_with_swap() -> Result<()> {
    let Some(inputs) = Inputs::new_or_skip()? else {
        return Ok(());
    };
    let mut guest = Guest::start_with_deb(&inputs)?;
    let stay_within = |(setting, has_swap)| {
        let name = format!("{setting}={LIMIT_MIB}M, swap: {has_swap}");
        guest.note(&name);
        let service = Service {
            guest: &guest,
            port: guest.ports[0],
            has_swap,
            ledger: Ledger::default(),
        };
        service.run_all_steps(setting).context(name)
    };
    let outcome = SETTINGS.into_iter().try_for_each(stay_within);
    guest.explain(outcome)
}
