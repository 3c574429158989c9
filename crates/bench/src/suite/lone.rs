//! Scenarios for each request type on a single-member cluster.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{Fixture, Group, Size, Spec, Stage, lease};
use crate::api;
use crate::fan_out::Audience;
use crate::keys::KeySpace;
use crate::load::{Kind, Load};
use crate::results::Outcome;
use crate::usage::{Memory, ThreadTimes};

const MEGABYTE: f64 = 1e6;

pub(super) fn groups(size: Size) -> Vec<Group> {
    let mut scenarios = requests(size);
    scenarios.extend(watches(size));
    scenarios.extend(leases(size));
    scenarios.push(put_as_user(size));
    scenarios.push(idle());
    vec![
        Group {
            fixture: Fixture::fresh(1),
            scenarios,
        },
        Group {
            fixture: Fixture {
                has_tls: true,
                ..Fixture::fresh(1)
            },
            scenarios: over_tls(size),
        },
    ]
}

fn over_tls(size: Size) -> Vec<Spec> {
    let spec = |name, description, kind| Spec::load(name, description, small(Load::new(kind), size));
    vec![
        spec("tls-put", "put over TLS, 100 × 10", Kind::Put),
        spec(
            "tls-range",
            "linearizable range of one key over TLS, 100 × 10",
            Kind::Range,
        ),
        spec(
            "tls-handshake",
            "new TLS connection with a client certificate (ECDSA P-256), 8 at a time",
            Kind::Connect,
        ),
    ]
}

/// Same load as the `put` scenario, to isolate the cost of authentication.
fn put_as_user(size: Size) -> Spec {
    let description = "put by a user with a prefix permission, 100 × 10";
    Spec::load_on(
        "put-user",
        description,
        small(Load::new(Kind::Put), size),
        |context| {
            let mut target = context.servers.target();
            let token = api::enable_auth(target.first()?)?;
            target.endpoints[0].token = Some(token);
            Ok(target)
        },
    )
}

fn requests(size: Size) -> Vec<Spec> {
    let many = |kind| small(Load::new(kind), size);
    let one = |kind| small(Load::sequential(kind), size);
    let steady = Load {
        rate: Some(size.pick(200.0, 2000.0, 2000.0)),
        connections: 10,
        in_flight: 1000,
        ..one(Kind::Put)
    };
    let wide = KeySpace::short(size.pick(200, 20_000, 20_000), 256);
    let list = Load {
        keys: wide,
        limit: wide.count / 2,
        ..one(Kind::List)
    };
    let page = Load {
        keys: wide,
        limit: 500,
        ..one(Kind::Page)
    };
    vec![
        Spec::load(
            "put",
            "put, 100 connections × 10 in flight",
            many(Kind::Put),
        ),
        Spec::load("put-sequential", "put, sequential", one(Kind::Put)),
        Spec::load("put-steady", "put, 2,000 per second (open loop)", steady),
        Spec::load(
            "range",
            "linearizable range of one key, 100 × 10",
            many(Kind::Range),
        ),
        Spec::load(
            "range-sequential",
            "linearizable range of one key, sequential",
            one(Kind::Range),
        ),
        Spec::load("txn", "compare-and-put txn, 100 × 10", many(Kind::Txn)),
        Spec::load(
            "mixed",
            "half puts, half ranges, 100 × 10",
            many(Kind::Mixed),
        ),
        Spec::load(
            "stm",
            "read, then write if unchanged, 100 × 10",
            many(Kind::Stm),
        ),
        Spec::load(
            "list",
            "list 10,000 of 20,000 keys, sequential",
            list,
        ),
        Spec::load(
            "page",
            "page of 500 of 20,000 keys with count, sequential",
            page,
        ),
    ]
}

/// Fewer connections for a smoke test.
fn small(load: Load, size: Size) -> Load {
    Load {
        connections: load.connections.min(size.pick(4, usize::MAX, usize::MAX)),
        keys: KeySpace::short(size.pick(100, 10_000, 10_000), 256),
        ..load
    }
}

fn watches(size: Size) -> Vec<Spec> {
    let watch = |streams| Load {
        connections: streams,
        watchers: size.pick(20, 1000, 1000),
        ..Load::new(Kind::Watch)
    };
    let watchers = size.pick(20, 10_000, 10_000);
    let quiet = Load {
        rate: Some(20.0),
        in_flight: 100,
        watchers,
        watch_streams: size.pick(2, 10, 10),
        ..Load::sequential(Kind::Put)
    };
    let watched = Load {
        kind: Kind::PutWatched,
        ..quiet.clone()
    };
    let put_watched = Spec::new(
        "put-watched",
        "put, 20 per second, with 10,000 watchers on 10 streams",
        move |context| {
            let target = context.servers.target();
            let outcome = Outcome::default().phase("quiet", context.run(&quiet, &target)?);
            Ok(outcome.phase("watched", context.run(&watched, &target)?))
        },
    );
    let (streams, many) = size.pick((5, 50), (200, 100_000), (2000, 1_000_000));
    let memory = Spec::new(
        "watchers-memory",
        &format!("{many} watchers on {streams} connections"),
        move |context| watchers_memory(context, streams, many),
    );
    vec![
        Spec::load(
            "watch",
            "event to one of 1,000 watchers on one stream",
            watch(1),
        ),
        Spec::load(
            "watch-streams",
            "event to one of 1,000 watchers, each on its own connection",
            watch(size.pick(20, 1000, 1000)),
        ),
        put_watched,
        memory.figure("resident", "resident memory", "MB").figure(
            "per_watcher",
            "memory per watcher",
            "B",
        ),
    ]
}

fn watchers_memory(context: &mut Stage<'_>, streams: usize, watchers: usize) -> Result<Outcome> {
    let target = context.servers.target();
    let before = Memory::of(&target.pids)?.resident_bytes as f64;
    let open_watchers = Audience::open(&target, streams, watchers)?;
    let after = Memory::of(&target.pids)?.resident_bytes as f64;
    drop(open_watchers);
    Ok(Outcome::default()
        .figure("resident", after / MEGABYTE)
        .figure("per_watcher", (after - before) / watchers as f64))
}

fn leases(size: Size) -> Vec<Spec> {
    let many = |kind| small(Load::new(kind), size);
    vec![
        Spec::load(
            "lease-grant",
            "lease grant, 100 × 10",
            many(Kind::LeaseGrant),
        ),
        Spec::load(
            "keep-alive",
            "lease keep-alive, 100 streams × 10",
            many(Kind::KeepAlive),
        ),
        lease::mass_expiry(size),
    ]
}

fn idle() -> Spec {
    let run_round = |context: &mut Stage<'_>| {
        const SETTLES: Duration = Duration::from_millis(500);
        // Long at every suite size, because an idle process wakes rarely.
        const WINDOW: Duration = Duration::from_secs(10);
        let pids = context.servers.target().pids;
        // Let startup work finish, then sleep through the measurement window.
        std::thread::sleep(SETTLES);
        let (before, since) = (ThreadTimes::of(&pids)?, Instant::now());
        std::thread::sleep(WINDOW);
        let used = ThreadTimes::of(&pids)?.since(&before) as f64 / 1e9;
        let percent = used / since.elapsed().as_secs_f64() * 100.0;
        let resident = Memory::of(&pids)?.resident_bytes as f64 / MEGABYTE;
        Ok(Outcome::default()
            .figure("cpu", percent)
            .figure("resident", resident))
    };
    Spec::new("idle", "idle member", run_round)
        .figure("cpu", "CPU", "% of a core")
        .figure("resident", "resident memory", "MB")
        .written("nothing")
}
