//! Compares the cluster, `doctor`, `status`, `/health` and the backup with the truth.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use kvorum_e2e::http;
use kvorum_e2e::process::ProcessOutput;
use kvorum_e2e::recorder::RecordingWorkload;
use kvorum_e2e::rng::TestRng;
use kvorum_proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RangeResponse,
};
use prost::Message as _;

use super::clients::prefix_end;
use super::ledger;
use super::resources::ResourceUsage;
use super::site::{MEMORY_LIMIT_BYTES, METRICS_PORT, Site};
use super::supervisor::BOUND;
use super::truth::{Disk, Host, Trouble, Vote};

/// While a majority of the voters runs with its data, each healthy member serves.
pub(super) fn check_members_serve(site: &mut Site) {
    if !site.truth.must_serve() {
        return;
    }
    // A replica has only its leader.
    let is_partly_cut = !site
        .truth
        .select(|it| it.trouble == Trouble::PartlyCut)
        .is_empty();
    for host in site
        .truth
        .select(|it| it.is_healthy() && (it.is_voter() || !is_partly_cut))
    {
        site.wait_for(
            &format!("no service: n{host} is healthy, and so is a majority"),
            |site| site.serves(host),
        );
    }
}

/// Under the same condition, writes succeed too.
pub(super) fn check_service(site: &mut Site, recording: Option<&RecordingWorkload>) {
    if !site.truth.must_serve() {
        return;
    }
    check_members_serve(site);
    let (now, goal) = (
        Instant::now(),
        recording.map(|it| it.acknowledged_writes() + 50),
    );
    site.wait_for("no service: no write succeeds", |site| match recording {
        Some(recording) => Some(recording.acknowledged_writes()) >= goal,
        None => site.ledger.has_write_since(now),
    });
}

pub(super) fn check_proxy_serves(site: &mut Site) {
    let now = Instant::now();
    site.wait_for("no proxy: all members serve", |site| {
        site.ledger.has_proxied_write_since(now)
    });
}

pub(super) fn has_lease(site: &Site, host: usize) -> Option<bool> {
    let request = LeaseTimeToLiveRequest {
        id: ledger::LEASE,
        keys: false,
    };
    Some(
        site.call::<LeaseTimeToLiveResponse>(host, "Lease/LeaseTimeToLive", &request)?
            .ttl
            >= 0,
    )
}

/// Asks until the member answers, which an election may delay.
pub(super) fn ask<T>(site: &mut Site, host: usize, question: impl Fn(&Site) -> Option<T>) -> T {
    let mut answer = None;
    site.wait_for(&format!("no service: n{host} does not answer"), |site| {
        answer = question(site);
        answer.is_some()
    });
    answer.expect("the wait has ended")
}

pub(super) fn check_lease(site: &mut Site) {
    let host = site.truth.select(Host::is_voter)[0];
    assert!(
        ask(site, host, |site| has_lease(site, host)),
        "lost lease: it was renewed through every member"
    );
}

/// Each member has every acknowledged write that the operator was not warned about, and the same history.
pub(super) fn check_ledger(site: &mut Site) {
    let all = RangeRequest {
        key: ledger::PREFIX.into(),
        range_end: prefix_end(ledger::PREFIX).into(),
        ..RangeRequest::default()
    };
    let members = site.truth.select(Host::is_member);
    for &host in &members {
        let keys: RangeResponse = ask(site, host, |site| site.call(host, "KV/Range", &all));
        let found = ledger::numbers_in(&keys.encode_to_vec());
        let (lost, kept) = (
            site.ledger.missing(&found, Instant::now()),
            site.ledger.not_undone(&found),
        );
        assert!(lost.is_empty(), "lost write: n{host} lacks {lost:?}");
        assert!(kept.is_empty(), "no restore: n{host} still has {kept:?}");
    }
    site.wait_for("different hashes: the members never agree", |site| {
        let hash = |&host: &usize| {
            Some(
                site.call::<HashKvResponse>(host, "Maintenance/HashKV", &HashKvRequest::default())?
                    .hash,
            )
        };
        members
            .iter()
            .map(hash)
            .collect::<Option<BTreeSet<_>>>()
            .is_some_and(|it| it.len() == 1)
    });
}

/// Waits until `doctor`, or another tool, says what `is_right` wants.
pub(super) fn expect_from_doctor(
    site: &mut Site,
    what: &str,
    doctor: impl Fn(&Site) -> ProcessOutput,
    is_right: impl Fn(&ProcessOutput) -> bool,
) {
    let mut output = None;
    let has_said_it = site.wait_up_to(BOUND, |site| is_right(output.insert(doctor(site))));
    assert!(has_said_it, "{what}, but it says {output:?}");
}

pub(super) fn check_doctor_sees_trouble(site: &mut Site) {
    let members = site.truth.select(Host::is_member);
    let doctor = |site: &Site| site.etcdctl_at(&members, "doctor");
    let down = site
        .truth
        .select(|it| it.is_dependable() && it.vote == Vote::Yes && it.trouble == Trouble::Down);
    if site.truth.cannot_serve() {
        expect_from_doctor(site, "blind doctor: there is no quorum", doctor, |it| {
            it.code == Some(2)
        });
    } else if let Some(host) = down.first() {
        let names_it = |it: &ProcessOutput| {
            it.code == Some(2) || it.code == Some(1) && it.stdout.contains(&format!("n{host} "))
        };
        expect_from_doctor(
            site,
            &format!("blind doctor: n{host} is down"),
            doctor,
            names_it,
        );
    } else if site.bucket.is_broken && site.truth.must_serve() {
        expect_from_doctor(site, "blind doctor: the bucket is gone", doctor, |it| {
            it.stdout.contains("-backup]") && it.code > Some(0)
        });
    }
}

/// Asks as root, or as another user through the proxy.
pub(super) fn check_doctor_is_content(site: &mut Site, rng: &mut TestRng) {
    let (members, proxy) = (site.truth.select(Host::is_member), site.proxy_address());
    let uses_proxy = rng.once_in(2);
    let doctor = |site: &Site| match uses_proxy {
        true => site.anonymous_etcdctl(&format!(
            "doctor --endpoints=http://{proxy} --user=reader:secret"
        )),
        false => site.etcdctl_at(&members, "doctor"),
    };
    expect_from_doctor(site, "false alarm: all members serve", doctor, |it| {
        matches!(it.code, Some(0 | 1))
    });
}

/// `status` fails without a quorum or with a voter down, and `/health` tells whether there is a quorum.
pub(super) fn check_status_and_health_see_trouble(site: &mut Site) {
    let members = site.truth.select(Host::is_member);
    let down = site
        .truth
        .select(|it| it.is_dependable() && it.vote == Vote::Yes && it.trouble == Trouble::Down);
    if !down.is_empty() {
        expect_from_doctor(
            site,
            &format!("blind status: the voters {down:?} are down"),
            |site| site.etcdctl_at(&members, "status"),
            |it| it.code > Some(0),
        );
    }
    if site.truth.cannot_serve() {
        expect_health(site, false);
    } else if site.truth.must_serve() {
        expect_health(site, true);
    }
}

pub(super) fn check_status_and_health_are_content(site: &mut Site) {
    let members = site.truth.select(Host::is_member);
    expect_from_doctor(
        site,
        "false status: all members serve",
        |site| site.etcdctl_at(&members, "status"),
        |it| it.code == Some(0),
    );
    expect_health(site, true);
}

/// Asks each voter that has no fault of its own.
fn expect_health(site: &mut Site, is_healthy: bool) {
    for host in site.truth.select(|it| it.is_healthy() && it.is_voter()) {
        let address = SocketAddr::new(site.cluster.client_address(host).ip(), METRICS_PORT);
        site.wait_for(
            &format!("wrong health: n{host} should say {is_healthy}"),
            |_| http::get_at(address, "/health").is_ok_and(|it| it.status == 200) == is_healthy,
        );
    }
}

pub(super) fn backup_metric(site: &Site, host: usize, name: &str) -> Option<f64> {
    metric(site, host, &format!("kvorum_backup_{name}"))
}

pub(super) fn metric(site: &Site, host: usize, name: &str) -> Option<f64> {
    let address = SocketAddr::new(site.cluster.client_address(host).ip(), METRICS_PORT);
    let page = http::get_at(address, "/metrics").ok()?;
    http::parse_metric_samples(&page.body).get(name).copied()
}

/// The latest time before which some member says that all writes are in the backup.
pub(super) fn backed_up_until(site: &Site) -> Option<Instant> {
    let hosts = site
        .truth
        .select(|it| it.is_member() && it.disk == Disk::Current && !it.is_busy)
        .into_iter();
    let claims = hosts
        .filter(|&host| !site.services[host].is_frozen)
        .filter_map(|host| {
            let now = Instant::now();
            backup_metric(site, host, "revision").filter(|&it| it > 0.0)?;
            let age = backup_metric(site, host, "age_seconds").filter(|&it| it < 10.0)?;
            // The gauge is set ten times a second, unless the machine is busy.
            now.checked_sub(Duration::from_secs_f64(age + 1.0))
        });
    claims.max()
}

pub(super) fn check_backup_catches_up(site: &mut Site, rng: &mut TestRng) {
    let now = Instant::now();
    site.wait_for("stale backup: all members serve", |site| {
        backed_up_until(site) > Some(now)
    });
    check_backup(site);
    if rng.once_in(3) && !site.bucket.has_rival_chains {
        let folder = site.bucket.contents().display().to_string();
        let output = site.etcdutl(&format!("backup verify {folder} --identity identity.txt"));
        assert_eq!(output.code, Some(0), "unverified backup: {output:?}");
    }
}

/// An export has every write that is older than the backup's age.
pub(super) fn check_backup(site: &mut Site) {
    let Some(time) = backed_up_until(site) else {
        return;
    };
    let folder = site.bucket.contents().display().to_string();
    let export = |flags: &str| {
        let output = site.etcdutl(&format!(
            "backup export {folder} --output export.db --identity identity.txt {flags}"
        ));
        let bytes = fs::read(site.path("export.db"))
            .ok()
            .filter(|_| output.code == Some(0));
        let missing = site.ledger.missing(
            &ledger::numbers_in(&bytes.ok_or_else(|| format!("{output:?}"))?),
            time,
        );
        if missing.is_empty() {
            Ok(())
        } else {
            Err(format!("it lacks {missing:?}: {output:?}"))
        }
    };
    let Err(problem) = export("") else {
        return;
    };
    assert!(
        site.bucket.has_rival_chains && problem.contains("--chain"),
        "incomplete backup: {problem}"
    );
    let spans: Vec<serde_json::Value> = serde_json::from_str(
        &site
            .etcdutl(&format!("backup list {folder} -w json"))
            .stdout,
    )
    .unwrap_or_default();
    let mut problems = Vec::new();
    for chain in spans.iter().rev().filter_map(|span| span["chain"].as_str()) {
        match export(&format!("--chain {chain}")) {
            Ok(()) => return,
            Err(problem) => problems.push(problem),
        }
    }
    panic!("incomplete backup: no chain has all writes\n{problems:#?}");
}

pub(super) fn check_resources(site: &mut Site) {
    let peak = site.memory.take_peak_bytes();
    assert!(
        peak <= MEMORY_LIMIT_BYTES,
        "killed: the peak was {} MiB",
        peak >> 20
    );
    for host in site.truth.select(Host::is_member) {
        let usage = ResourceUsage::of_process(site.cluster.pid(host));
        assert!(usage.is_bounded(), "unbounded: n{host} uses {usage:?}");
    }
}
