//! Losses of the quorum, real and imagined. The operator often leaves their flags set.

use std::time::Instant;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::rng::TestRng;

use super::mistakes::{mount, unmount};
use super::site::{Site, shuffled};
use super::truth::{Disk, Host, Role, Vote};

/// Until the round ends, nothing is expected of any member.
pub(super) fn occupy_all(site: &mut Site) -> Vec<usize> {
    let members = site.truth.select(Host::is_member);
    members
        .iter()
        .for_each(|&host| site.truth.hosts[host].is_busy = true);
    members
}

/// A majority of the voters, or all, boot without their volumes. They are mounted one after another.
pub(super) fn unmount_most(site: &mut Site, rng: &mut TestRng) {
    let mut hosts = shuffled(site.truth.select(Host::is_voter), rng);
    let members = occupy_all(site);
    if rng.once_in(2) {
        hosts.truncate(hosts.len() / 2 + 1);
    } else {
        // No product can tell this from a first start.
        site.ledger.stop_counting();
        site.bucket.has_rival_chains = true;
    }
    eprintln!("    on {hosts:?}");
    members.iter().for_each(|&host| site.power_off(host));
    hosts.iter().for_each(|&host| unmount(site, host));
    for host in members.into_iter().rev() {
        site.start_service(host);
    }
    site.pass_time(4000);
    let pause = rng.pick(&[0, 4000]);
    site.errands.push(Box::new(move |site| {
        // Once a majority is back, it may replace a member that still runs without its volume.
        let minority = hosts
            .len()
            .min((site.truth.select(Host::is_voter).len() - 1) / 2);
        hosts
            .iter()
            .rev()
            .take(minority)
            .for_each(|&host| site.truth.hosts[host].disk = Disk::Wrong);
        for host in hosts {
            mount(site, host);
            site.pass_time(pause);
        }
    }));
}

/// Runs the plan on a stopped member.
fn recovery_token(site: &mut Site, host: usize) -> Result<String, String> {
    site.services[host].settings.remove("kvorum-recover");
    let plan = run_to_completion(
        site.server_command(host).arg("--kvorum-recover=plan"),
        "",
        LIMIT,
    );
    let token = plan
        .stdout
        .split("--kvorum-recover=")
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next());
    token
        .filter(|_| plan.code == Some(0))
        .map(str::to_owned)
        .ok_or(format!("{plan:?}"))
}

pub(super) fn recover_from_voter(site: &mut Site, rng: &mut TestRng) {
    recover(site, rng, Role::Voter);
}

pub(super) fn recover_from_replica(site: &mut Site, rng: &mut TestRng) {
    recover(site, rng, Role::Replica);
}

/// All others are lost. They keep restarting with empty disks, or come back with their data after the recovery.
fn recover(site: &mut Site, rng: &mut TestRng, role: Role) {
    let kept = Instant::now();
    let survivor = site
        .truth
        .pick(rng, |it| it.is_healthy() && it.role == Some(role));
    let Some(survivor) = survivor.filter(|&host| site.serves(host)) else {
        return;
    };
    let (are_wiped, lost) = (
        rng.once_in(2),
        Vec::from_iter(
            occupy_all(site)
                .into_iter()
                .filter(|&host| host != survivor),
        ),
    );
    eprintln!("    from n{survivor}; the others are wiped: {are_wiped}");
    for &host in &lost {
        site.power_off(host);
        (site.truth.hosts[host].disk, site.truth.hosts[host].vote) = (Disk::Wrong, Vote::No);
    }
    for &host in lost.iter().filter(|_| are_wiped) {
        site.empty_disk(host);
        site.start_service(host);
    }
    site.stop_service(survivor);
    site.ledger.write_off(kept, None);
    // All founders are empty, which no product can tell from a first start.
    let is_founded_anew = are_wiped && role == Role::Replica;
    if is_founded_anew {
        site.ledger.stop_counting();
    }
    site.pass_time(rng.pick(&[0, 3000]));
    let token = recovery_token(site, survivor);
    lost.iter().for_each(|&host| site.power_off(host));
    let token = match token {
        // The plan asks the operator to stop the empty cluster first.
        Err(plan) if is_founded_anew && plan.contains("another history runs") => {
            recovery_token(site, survivor)
        }
        token => token,
    };
    let token = token.unwrap_or_else(|plan| panic!("no recovery: {plan}"));
    site.services[survivor]
        .settings
        .insert("kvorum-recover", token);
    (
        site.truth.hosts[survivor].role,
        site.truth.hosts[survivor].vote,
    ) = (Some(Role::Voter), Vote::Yes);
    site.bucket.has_rival_chains = true;
    site.start_service(survivor);
    site.wait_for("no recovery: the survivor does not serve", |site| {
        site.serves(survivor)
    });
    if role == Role::Replica {
        site.truth.hosts[lost[0]].role = None;
    }
    if rng.once_in(2) {
        site.services[survivor].settings.remove("kvorum-recover");
    }
    // The manual warns that lost members that reach only each other go on as a second cluster.
    site.errands.push(Box::new(move |site| {
        site.wait_for("no recovery: the survivor does not serve", |site| {
            site.serves(survivor)
        });
        lost.into_iter().for_each(|host| site.start_service(host));
    }));
}

/// The others only seem lost, and are back by the time that the member starts with its token.
pub(super) fn false_alarm(site: &mut Site, rng: &mut TestRng) {
    let Some(host) = site.truth.pick(rng, |it| it.is_healthy() && it.is_voter()) else {
        return;
    };
    let others = Vec::from_iter(
        site.truth
            .select(Host::is_member)
            .into_iter()
            .filter(|&other| other != host),
    );
    others
        .iter()
        .for_each(|&other| site.set_frozen(other, true));
    site.stop_service(host);
    let token = recovery_token(site, host);
    site.end_faults();
    site.wait_for("no service: after a false alarm", |site| {
        others.iter().all(|&other| site.serves(other))
    });
    // The refusal ends its first start.
    site.services[host].may_exit = true;
    site.services[host]
        .settings
        .extend(token.map(|it| ("kvorum-recover", it)));
    site.start_service(host);
    site.wait_for("no return: after a refused recovery", |site| {
        site.serves(host)
    });
}
