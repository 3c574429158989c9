//! Faults of processes, network, name servers, disks, clocks and the bucket.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::warnings::{self, causes};

use super::clients;
use super::site::Site;
use super::truth::{Disk, HOSTS, Host, Trouble};

/// Picks the leader half of the time.
fn pick_victim(site: &mut Site, rng: &mut TestRng, is_fatal: bool) -> Option<usize> {
    site.supervise();
    let mut hosts = site
        .truth
        .select(|it| it.is_member() && !(it.is_spared && is_fatal));
    hosts.retain(|&host| site.cluster.is_running(host));
    let any = (!hosts.is_empty()).then(|| rng.pick(&hosts))?;
    let wants_leader = rng.once_in(2);
    let leader = hosts
        .into_iter()
        .find(|&host| wants_leader && site.truth.hosts[host].is_healthy() && site.leads(host));
    leader
        .or(Some(any))
        .inspect(|host| eprintln!("    on n{host}"))
}

pub(super) fn kill(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = pick_victim(site, rng, true) {
        site.crash(host);
        site.services[host].is_enabled = false;
        site.truth.trouble(host, Trouble::Down);
    }
}

/// A member that is only frozen, or whose disk hangs, gets better this way.
fn crash_host(site: &mut Site, host: usize) {
    site.crash(host);
    if site.services[host].is_enabled && site.truth.hosts[host].trouble == Trouble::Down {
        site.truth.hosts[host].trouble = Trouble::Shaky;
    }
}

pub(super) fn crash(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = pick_victim(site, rng, true) {
        crash_host(site, host);
    }
}

pub(super) fn power_failure(site: &mut Site, _: &mut TestRng) {
    (0..HOSTS).for_each(|host| crash_host(site, host));
}

pub(super) fn pause(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = pick_victim(site, rng, false) {
        site.set_frozen(host, true);
        site.truth.trouble(host, Trouble::Down);
    }
}

/// Clients and the bucket stay within reach.
pub(super) fn isolate(site: &Site, host: usize) {
    for other in (0..HOSTS).filter(|&other| other != host) {
        site.network.drop_packets(host, other);
        site.network.drop_packets(other, host);
    }
}

pub(super) fn cut_off(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = pick_victim(site, rng, false) {
        isolate(site, host);
        site.truth.trouble(host, Trouble::Down);
    }
}

pub(super) fn one_way_loss(site: &mut Site, rng: &mut TestRng) {
    let (from, to) = (
        pick_victim(site, rng, false),
        site.truth.pick(rng, Host::is_member),
    );
    if let Some((from, to)) = from.zip(to).filter(|(from, to)| from != to) {
        eprintln!("    to n{to}");
        site.network.drop_packets(from, to);
        site.truth.trouble(from, Trouble::PartlyCut);
        site.truth.trouble(to, Trouble::Shaky);
    }
}

pub(super) fn dead_ipv6(site: &mut Site, _: &mut TestRng) {
    if site.layout.has_ipv4 {
        for (from, to) in (0..HOSTS).flat_map(|from| (0..HOSTS).map(move |to| (from, to))) {
            site.network.drop_ipv6_packets(from, to);
        }
    }
}

pub(super) fn silent_name_server(site: &mut Site, _: &mut TestRng) {
    site.name_servers[0].set_silent(true);
}

pub(super) fn no_name_server(site: &mut Site, _: &mut TestRng) {
    site.name_servers.iter().for_each(|it| it.set_silent(true));
    site.truth.lacks_names = true;
}

/// strace can attach only once, and not to a member that is about to exit.
fn break_disk(site: &mut Site, host: Option<usize>, fault: impl FnOnce(u32) -> Option<HungDisk>) {
    if let Some(host) =
        host.filter(|&host| site.truth.hosts[host].is_healthy() && site.serves(host))
    {
        site.disk_faults
            .extend(fault(site.cluster.pid(host)).map(|it| (host, it)));
        site.truth.trouble(host, Trouble::Shaky);
    }
}

pub(super) fn hung_disk(site: &mut Site, rng: &mut TestRng) {
    let host = pick_victim(site, rng, false);
    break_disk(site, host, HungDisk::of_process);
}

pub(super) fn failing_disk(site: &mut Site, rng: &mut TestRng) {
    let (host, error) = (pick_victim(site, rng, true), rng.pick(&["ENOSPC", "EIO"]));
    break_disk(site, host, |pid| HungDisk::failing_with(pid, error));
    if let Some(host) = host {
        site.services[host].may_exit = true;
    }
}

pub(super) fn clock(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = pick_victim(site, rng, false) {
        site.set_clock(host, rng.pick(&["+10", "-10", "+30d", "-30d"]));
        site.truth.has_had_wrong_clock = true;
    }
}

pub(super) fn bucket(site: &mut Site, _: &mut TestRng) {
    site.bucket.set_broken(true);
}

/// Cuts the power of a member that the cluster can do without, and lets `harm` change its disk.
pub(super) fn harm_disk(
    site: &mut Site,
    rng: &mut TestRng,
    disk: Disk,
    harm: impl FnOnce(&mut Site, usize),
) {
    if let Some(host) = site.truth.pick_expendable(rng) {
        eprintln!("    on n{host}");
        site.power_off(host);
        site.services[host].is_bare = false;
        site.truth.hosts[host].disk = disk;
        harm(site, host);
        site.start_service(host);
        if rng.once_in(2) {
            site.try_to_mend();
        }
    }
}

pub(super) fn wipe(site: &mut Site, rng: &mut TestRng) {
    harm_disk(site, rng, Disk::Lost, Site::empty_disk);
}

/// Overwrites a byte in a file of the state, deletes one, or cuts the WAL down to a part of its first record.
pub(super) fn damage(site: &mut Site, rng: &mut TestRng) {
    warnings::allow(causes::DAMAGE);
    let (kind, choice) = (rng.random_below(3), rng.next_u64());
    harm_disk(site, rng, Disk::Lost, |site, host| {
        let folder = site.cluster.data_directory(host).join(if kind == 0 {
            "member/wal"
        } else {
            "member/state"
        });
        let is_target = |path: &PathBuf| {
            path.ends_with("manifest")
                || path
                    .extension()
                    .is_some_and(|it| it == "wal" || it == "seg")
        };
        let files = fs::read_dir(folder)
            .expect("the member has data")
            .flatten()
            .map(|it| it.path());
        let mut files = Vec::from_iter(files.filter(is_target));
        files.sort();
        let Some(path) = files.get(choice as usize % files.len().max(1)) else {
            return;
        };
        eprintln!("    damage {kind} to {}", path.display());
        let file = OpenOptions::new()
            .write(true)
            .open(path)
            .expect("the file is writable");
        let length = file.metadata().expect("the file exists").len().max(1);
        let damaged = match kind {
            0 => file.set_len(10),
            1 => file.write_all_at(b"\xa5", choice % length),
            _ => fs::remove_file(path),
        };
        damaged.expect("the file is writable");
    });
}

pub(super) fn burst(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = site
        .truth
        .pick(rng, Host::is_healthy)
        .filter(|_| site.truth.must_serve())
    {
        let size = rng.pick(&[(200, 100_000), (30_000, 10)]);
        // A member may refuse it, but must not be killed.
        let outcome = block_on(clients::write_and_delete_burst(
            &site.root,
            site.cluster.client_address(host),
            size,
        ));
        eprintln!("    {size:?} on n{host}: {outcome:?}");
    }
}
