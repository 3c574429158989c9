//! Losses of the quorum, real and imagined, and restores. The operator often leaves their flags set.

use std::time::{Duration, Instant};

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::rng::TestRng;

use super::checks::{backed_up_until, backup_metric, expect_from_doctor};
use super::mistakes::{mount, unmount};
use super::site::{Site, shuffled};
use super::truth::{Disk, Host, Role, Vote};

/// Until the round ends, nothing is expected of any member.
fn occupy_all(site: &mut Site) -> Vec<usize> {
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
    site.pass_time(rng.pick(&[0, 3000]));
    let token = recovery_token(site, survivor).unwrap_or_else(|plan| panic!("no recovery: {plan}"));
    lost.iter().for_each(|&host| site.power_off(host));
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
    site.services[host]
        .settings
        .extend(token.map(|it| ("kvorum-recover", it)));
    site.start_service(host);
    site.wait_for("no return: after a refused recovery", |site| {
        site.serves(host)
    });
}

/// Returns the file, and the times before which it has all writes and after which it has none.
fn save_snapshot(site: &mut Site, rng: &mut TestRng) -> Option<(String, Instant, Instant)> {
    let (host, kept) = (site.truth.pick(rng, Host::is_healthy)?, Instant::now());
    let file = site
        .path(&format!("snapshot-{}.db", site.revision(host)?))
        .display()
        .to_string();
    let is_saved = site
        .etcdctl_at(&[host], &format!("snapshot save {file}"))
        .code
        == Some(0);
    let undone = Instant::now();
    site.pass_time(500);
    is_saved.then_some((file, kept, undone))
}

/// Restores with `--kvorum-restore`, from a snapshot or the backup. Some disks are lost, and one member is killed.
pub(super) fn restore(site: &mut Site, rng: &mut TestRng) {
    if !site.has_flag("--kvorum-restore") {
        return restore_by_hand(site, rng);
    }
    let source = match rng.once_in(2) && !site.bucket.has_rival_chains {
        true => backed_up_until(site).map(|kept| (site.bucket.url(), kept, None)),
        false => save_snapshot(site, rng).map(|(file, kept, undone)| (file, kept, Some(undone))),
    };
    let Some((source, kept, undone)) = source else {
        return;
    };
    // The same settings work only once.
    let newest = site
        .truth
        .select(Host::is_healthy)
        .into_iter()
        .filter_map(|host| backup_metric(site, host, "revision"));
    let revision = newest
        .map(|it| it as i64)
        .max()
        .filter(|_| undone.is_none() && site.backup_restores > 0);
    site.backup_restores += usize::from(undone.is_none());
    eprintln!("    from {source} {revision:?}");
    let hosts = shuffled(occupy_all(site), rng);
    for &host in &hosts {
        site.stop_service(host);
        if host == hosts[hosts.len() - 1] {
            site.ledger.write_off(kept, undone);
        }
        if rng.once_in(3) {
            site.empty_disk(host);
        }
        let settings = &mut site.services[host].settings;
        settings.insert("kvorum-restore", source.clone());
        settings.insert(
            "kvorum-restore-to-revision",
            revision.unwrap_or(0).to_string(),
        );
        if !site.truth.hosts[host].is_voter() {
            site.truth.hosts[host].disk = Disk::Lost;
        }
        site.start_service(host);
    }
    site.pass_time(rng.random_below(2000));
    site.crash(rng.pick(&hosts));
    if rng.once_in(2) {
        site.errands.push(Box::new(|site| {
            site.settle();
            site.services.iter_mut().for_each(|it| {
                it.settings
                    .retain(|name, _| !name.starts_with("kvorum-restore"));
            });
        }));
    }
}

/// Restores with `etcdutl`. The first attempt may leave out the flags that make the members one cluster.
pub(super) fn restore_by_hand(site: &mut Site, rng: &mut TestRng) {
    let Some((file, kept, undone)) = save_snapshot(site, rng) else {
        return;
    };
    let (members, voters) = (occupy_all(site), site.truth.select(Host::is_voter));
    members.iter().for_each(|&host| site.power_off(host));
    site.ledger.write_off(kept, Some(undone));
    site.bucket.has_rival_chains = true;
    let restore_all = |site: &mut Site, flags: &dyn Fn(&Site, usize) -> String| {
        voters.iter().for_each(|&host| site.power_off(host));
        for &host in &voters {
            site.empty_disk(host);
            let output = site.etcdutl(&format!(
                "snapshot restore {file} --data-dir n{host} {}",
                flags(site, host)
            ));
            assert_eq!(output.code, Some(0), "no restore: {output:?}");
            site.start_service(host);
        }
    };
    if rng.once_in(2) {
        site.ledger.stop_counting();
        restore_all(site, &|_, _| String::new());
        let serving = |site: &Site| voters.iter().filter(|&&host| site.serves(host)).count();
        if site.wait_up_to(Duration::from_secs(5), |site| serving(site) > 1) {
            expect_from_doctor(
                site,
                "blind doctor: each member is a cluster",
                |site| site.etcdctl_at(&voters, "doctor"),
                |it| it.code == Some(2),
            );
        }
    }
    site.token += 1;
    restore_all(site, &|site, host| {
        let (list, url, token) = (
            site.initial_cluster(&voters),
            site.cluster.peer_url(host),
            site.token,
        );
        format!(
            "--name n{host} --initial-cluster {list} --initial-advertise-peer-urls {url} \
             --initial-cluster-token token-{token} --bump-revision 1000000000 --mark-compacted"
        )
    });
    site.ledger.count_from_now();
    for host in members.into_iter().filter(|host| !voters.contains(host)) {
        site.truth.hosts[host].disk = Disk::Wrong;
        site.start_service(host);
    }
}
