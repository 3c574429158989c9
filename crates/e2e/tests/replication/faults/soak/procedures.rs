//! The manual's routine procedures. A fault in the same round interrupts them, and [mending](super::mending) repeats them.

use std::fs;
use std::time::{Duration, Instant};

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::rng::TestRng;

use super::checks::expect_from_doctor;
use super::site::{QUOTA_BYTES, Site};
use super::truth::{Host, Role, Trouble, Vote};
use super::{clients, ledger};

const VOTERS_MAX: usize = 5;

fn member_id(site: &Site, host: usize) -> Option<u64> {
    Some(site.status(host)?.header?.member_id)
}

/// Prefers a newcomer, which members that are away may not have heard of.
pub(super) fn move_leader(site: &mut Site, rng: &mut TestRng) {
    let mut hosts = site.truth.select(|it| it.is_healthy() && it.is_voter());
    hosts.extend(
        hosts
            .clone()
            .into_iter()
            .filter(|&host| site.services[host].is_newcomer)
            .flat_map(|host| [host; 4]),
    );
    if let Some(id) = (!hosts.is_empty())
        .then(|| member_id(site, rng.pick(&hosts)))
        .flatten()
    {
        site.etcdctl(&format!("move-leader {id:x}"));
    }
}

pub(super) fn add(site: &mut Site, rng: &mut TestRng) {
    let has_replica = !site
        .truth
        .select(|it| it.role == Some(Role::Replica))
        .is_empty();
    let has_room = site.truth.select(Host::is_voter).len() < VOTERS_MAX;
    let Some(host) = site
        .truth
        .pick(rng, Host::is_spare)
        .filter(|_| has_room || !has_replica)
    else {
        return;
    };
    eprintln!("    n{host}");
    site.enroll(
        host,
        if has_replica {
            Role::Voter
        } else {
            Role::Replica
        },
    );
    // Out of order: it starts before it has been added.
    if rng.once_in(3) {
        site.start_service(host);
    }
    if !rng.once_in(3) {
        site.try_to_mend();
    }
}

pub(super) fn remove(site: &mut Site, rng: &mut TestRng) {
    let has_enough = site
        .truth
        .select(|it| it.is_voter() && it.is_dependable())
        .len()
        > 3;
    let Some(host) = site
        .truth
        .pick_expendable(rng)
        .filter(|&host| has_enough || !site.truth.hosts[host].is_voter())
    else {
        return;
    };
    eprintln!("    n{host}");
    let truth = &mut site.truth.hosts[host];
    truth.role = None;
    if truth.vote == Vote::Yes {
        truth.vote = Vote::Maybe;
    }
    if rng.once_in(2) {
        site.stop_service(host);
    }
    site.try_to_mend();
}

pub(super) fn new_address(site: &mut Site, rng: &mut TestRng) {
    change_peer_url(site, rng, TestCluster::change_peer_port);
}

/// Turns TLS off or on for one member's peer port, so later rounds meet a cluster that is halfway.
pub(super) fn switch_tls(site: &mut Site, rng: &mut TestRng) {
    change_peer_url(site, rng, TestCluster::toggle_peer_tls);
}

/// The member restarts with its new URL before or after `member update`.
fn change_peer_url(
    site: &mut Site,
    rng: &mut TestRng,
    change: fn(&mut TestCluster, usize) -> String,
) {
    if let Some(host) = site.truth.pick_expendable(rng) {
        let (id, url) = (member_id(site, host), change(&mut site.cluster, host));
        eprintln!("    to {url}");
        site.truth.hosts[host].is_busy = true;
        if let Some(id) = id.filter(|_| rng.once_in(2)) {
            site.etcdctl(&format!("member update {id:x} --peer-urls {url}"));
        }
        site.restart_service(host);
    }
}

/// Stops a member if `status` allows it, after which the others must serve.
pub(super) fn maintain(site: &mut Site, rng: &mut TestRng) {
    let Some(host) = site.truth.pick(rng, Host::is_healthy) else {
        return;
    };
    // No tool can know of a fault that has not shown yet.
    site.pass_time(7000);
    let members = site.truth.select(Host::is_member);
    let ask = |site: &mut Site| site.etcdctl_at(&members, &format!("status --can-stop n{host}"));
    if !site.has_flag("--kvorum-restore") {
        return site.restart_service(host);
    }
    if site.truth.must_serve() && site.truth.select(Host::is_healthy) == members {
        site.wait_for("wrong status: all members are healthy", |site| {
            ask(site).code == Some(0)
        });
    } else if ask(site).code != Some(0) || site.truth.lacks_names {
        return;
    }
    site.stop_service(host);
    site.services[host].is_held = false;
    site.truth.trouble(host, Trouble::Down);
    let what = format!("wrong status: it was not safe to stop n{host}");
    site.wait_for(&what, |site| members.iter().any(|&host| site.serves(host)));
}

/// Members need no restart. Each pair of files is mismatched for a moment.
pub(super) fn renew_certificates(site: &mut Site, _: &mut TestRng) {
    site.truth
        .select(Host::is_member)
        .into_iter()
        .for_each(|host| site.issue_certificate(host));
}

/// The last of the manual's three steps may have to wait until the faults have ended.
pub(super) fn change_authority(site: &mut Site, rng: &mut TestRng) {
    let read = |site: &Site, name| fs::read_to_string(site.path(name)).expect("the file exists");
    site.authority = TestCa::new(site.cluster.folder(), "new-ca");
    site.replace_file(
        "ca.pem",
        &(read(site, "ca.pem") + &read(site, "new-ca.pem")),
    );
    site.pass_time(rng.pick(&[0, 1000]));
    site.issue_all_certificates();
    let finish = move |site: &mut Site| site.replace_file("ca.pem", &read(site, "new-ca.pem"));
    match rng.once_in(2) {
        true => finish(site),
        false => site.errands.push(Box::new(finish)),
    }
}

/// A client fills the store with history, and the operator follows the runbook.
pub(super) fn full_store(site: &mut Site, rng: &mut TestRng) {
    let Some(host) = site
        .truth
        .pick(rng, |it| it.is_healthy() && it.is_voter())
        .filter(|_| site.truth.must_serve() && !site.compacts_by_itself())
    else {
        return;
    };
    let address = site.cluster.client_address(host);
    site.wait_for("no quota: the store does not fill", |site| {
        let filled = block_on(clients::fill_history(
            &site.root,
            address,
            QUOTA_BYTES >> 22,
        ));
        filled.is_err_and(|it| it.to_string().contains("database space exceeded"))
    });
    expect_from_doctor(
        site,
        "blind doctor: the store is full",
        |site| site.etcdctl_at(&[host], "doctor"),
        |it| it.code == Some(2),
    );
    // Members clear their alarms by themselves, but only those that run.
    let members = site.truth.select(Host::is_member);
    let disarms = rng.once_in(2) || site.truth.select(Host::is_healthy) != members;
    let now = Instant::now();
    site.wait_for("no way out: of a full store", |site| {
        let usage = site.etcdctl_at(&[host], "du").stdout;
        if let Some((_, revision)) = usage.split_once("etcdctl compaction ") {
            site.etcdctl(&format!("compaction {}", revision.trim()));
        }
        if disarms {
            site.etcdctl("alarm disarm");
        }
        site.wait_up_to(Duration::from_secs(5), |site| {
            site.ledger.has_write_since(now)
        })
    });
}

/// Gives one voter the highest priority, or makes it an arbiter.
pub(super) fn prefer(site: &mut Site, rng: &mut TestRng) {
    const FLAG: &str = "kvorum-leader-priority";
    let Some(host) = site
        .truth
        .pick(rng, |it| it.is_healthy() && it.is_voter())
        .filter(|_| site.has_flag(FLAG))
    else {
        return;
    };
    let (is_arbiter, highest) = (
        rng.once_in(3),
        site.services
            .iter()
            .filter_map(|it| it.settings.get(FLAG)?.parse::<u64>().ok())
            .max(),
    );
    let priority = if is_arbiter {
        0
    } else {
        highest.unwrap_or(1) + 2
    };
    eprintln!("    n{host} gets {priority}");
    site.set_and_restart(host, FLAG, &priority.to_string());
    site.errands.push(Box::new(move |site| {
        site.settle();
        let priority_of = |site: &Site, host: usize| {
            site.services[host]
                .settings
                .get(FLAG)
                .and_then(|it| it.parse().ok())
                .unwrap_or(1u64)
        };
        let voters = site.truth.select(Host::is_voter);
        let best = voters.iter().map(|&host| priority_of(site, host)).max();
        // Each short tenure in earlier rounds has made the wait longer, up to five minutes.
        let has_moved = site.wait_up_to(Duration::from_secs(400), |site| {
            voters
                .iter()
                .any(|&host| Some(priority_of(site, host)) == best && site.leads(host))
        });
        assert!(has_moved, "wrong leader: none with priority {best:?} leads");
    }));
}

pub(super) fn compact(site: &mut Site, rng: &mut TestRng) {
    if let Some(revision) = site
        .truth
        .pick(rng, Host::is_healthy)
        .and_then(|host| site.revision(host))
    {
        site.etcdctl(&format!("compact {revision} --physical"));
        site.etcdctl("defrag");
    }
}

/// Deletes some old keys of the ledger and brings them back, which the ledger's check verifies.
pub(super) fn undo(site: &mut Site, rng: &mut TestRng) {
    let (Some(host), Some(oldest)) = (site.truth.pick(rng, Host::is_healthy), site.ledger.oldest())
    else {
        return;
    };
    let now = Instant::now();
    if !site.truth.must_serve()
        || site.compacts_by_itself()
        || !site.wait_up_to(Duration::from_secs(10), |site| {
            site.ledger.has_write_since(now)
        })
    {
        return;
    }
    let (Some(revision), key) = (site.revision(host), ledger::key(oldest)) else {
        return;
    };
    if site.etcdctl(&format!("del {key}")).code != Some(0) {
        // It may be deleted at any time from now on.
        return site.ledger.forget(oldest);
    }
    let undo = format!("undo --only {key} --to {revision}");
    site.wait_for("no undo: of a delete", |site| {
        let plan = site.etcdctl(&undo).stdout;
        let token = plan
            .split("--confirm ")
            .nth(1)
            .and_then(|rest| rest.split_whitespace().next());
        let confirm = |token: &str| {
            site.etcdctl(&format!("{undo} --confirm {}", token.trim_end_matches('.')))
                .code
                == Some(0)
        };
        plan.contains("Nothing to undo") || token.is_some_and(confirm)
    });
    // The backup may have the delete for a moment.
    site.ledger.rewrite(oldest);
}
