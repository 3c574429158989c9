//! An operator's mistakes with single hosts.

use std::fs;
use std::time::Duration;

use kvorum_e2e::rng::TestRng;
use kvorum_proto::etcdserverpb::{MemberListRequest, MemberListResponse, PutRequest};

use super::checks::{ask, expect_from_doctor};
use super::faults::{harm_disk, isolate};
use super::site::Site;
use super::supervisor::Service;
use super::truth::{Disk, Host, Trouble};

/// The member must be stopped. It then finds an empty mount point.
pub(super) fn unmount(site: &mut Site, host: usize) {
    fs::rename(
        site.cluster.data_directory(host),
        site.path(&format!("volume{host}")),
    )
    .expect("the member has data");
    site.truth.hosts[host].is_busy = true;
}

pub(super) fn mount(site: &mut Site, host: usize) {
    site.stop_service(host);
    site.empty_disk(host);
    fs::rename(
        site.path(&format!("volume{host}")),
        site.cluster.data_directory(host),
    )
    .expect("the volume exists");
    site.start_service(host);
}

pub(super) fn unmount_one(site: &mut Site, rng: &mut TestRng) {
    harm_disk(site, rng, Disk::Wrong, |site, host| {
        unmount(site, host);
        site.errands.push(Box::new(move |site| mount(site, host)));
    });
}

/// The manual warns that this can go unnoticed, so the others must have all that the member forgets.
pub(super) fn old_disk(site: &mut Site, rng: &mut TestRng) {
    let members = site.truth.select(Host::is_member);
    let copies = Vec::from_iter(
        members
            .iter()
            .copied()
            .filter(|host| site.path(&format!("old{host}")).exists()),
    );
    if copies.is_empty()
        || site.truth.select(Host::is_healthy) != members
        || !site.truth.must_serve()
    {
        return;
    }
    let host = rng.pick(&copies);
    eprintln!("    on n{host}");
    site.power_off(host);
    for &other in members.iter().filter(|&&other| other != host) {
        site.wait_for("no service: after one member has stopped", |site| {
            site.serves(other)
        });
    }
    site.empty_disk(host);
    fs::rename(
        site.path(&format!("old{host}")),
        site.cluster.data_directory(host),
    )
    .expect("the copy exists");
    site.truth.hosts[host].disk = Disk::Wrong;
    site.start_service(host);
}

/// Takes a spare host until the faults have ended.
fn borrow_host(site: &mut Site, rng: &mut TestRng) -> Option<usize> {
    let host = site
        .truth
        .pick(rng, |it| it.is_spare() && it.trouble == Trouble::None)?;
    eprintln!("    on n{host}");
    site.power_off(host);
    site.empty_disk(host);
    site.services[host] = Service::default();
    site.truth.hosts[host].is_busy = true;
    site.errands
        .push(Box::new(move |site| site.power_off(host)));
    Some(host)
}

fn clone_member(site: &mut Site, rng: &mut TestRng) -> Option<usize> {
    let (original, host) = (
        site.truth
            .pick(rng, |it| it.is_healthy() && it.is_voter())?,
        borrow_host(site, rng)?,
    );
    site.copy_disk(original, &site.cluster.data_directory(host));
    site.bucket.has_rival_chains = true;
    Some(host)
}

/// A copy of a member's machine gets the settings of a newcomer.
pub(super) fn clone(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = clone_member(site, rng) {
        site.services[host].is_newcomer = true;
        site.start_service(host);
        site.wait_up_to(Duration::from_secs(5), |site| {
            !site.services[host].exits.is_empty()
        });
        assert!(
            !site.services[host].exits.contains(&0),
            "false removal: the clone n{host} has ended as if all were well"
        );
    }
}

/// A copy runs alone behind a firewall and gets writes. It still has the backup's URL.
pub(super) fn drill_on_clone(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = clone_member(site, rng) {
        isolate(site, host);
        site.services[host]
            .settings
            .insert("force-new-cluster", "true".to_owned());
        site.start_service(host);
        let put = PutRequest {
            key: "drill".into(),
            ..PutRequest::default()
        };
        site.wait_up_to(Duration::from_secs(10), |site| {
            site.call::<()>(host, "KV/Put", &put).is_some()
        });
        site.pass_time(1500);
        site.power_off(host);
        site.truth.trouble(host, Trouble::Shaky);
    }
}

/// An address in `--kvorum-join` now belongs to another cluster, with the same CA and token.
pub(super) fn stale_address(site: &mut Site, rng: &mut TestRng) {
    let Some(host) = borrow_host(site, rng) else {
        return;
    };
    let settings = [
        ("initial-cluster", site.initial_cluster(&[host])),
        ("kvorum-backup-url", String::new()),
        ("kvorum-backup-recipients", String::new()),
    ];
    site.services[host].settings.extend(settings);
    site.start_service(host);
    if site.truth.lacks_names {
        return;
    }
    site.wait_for("no service: in a new cluster", |site| site.serves(host));
    let endpoints = [site.truth.select(Host::is_member), vec![host]].concat();
    expect_from_doctor(
        site,
        "blind doctor: there are two clusters",
        |site| site.etcdctl_at(&endpoints, "doctor"),
        |it| it.code == Some(2),
    );
    let check = move |site: &mut Site| {
        let list: MemberListResponse = ask(site, host, |site| {
            site.call(host, "Cluster/MemberList", &MemberListRequest::default())
        });
        assert!(
            list.members.len() == 1,
            "wrong cluster: a member has joined {list:?}"
        );
    };
    site.errands.insert(0, Box::new(check));
}

/// A member with data needs no list of members, token or other flag.
pub(super) fn flags_left_out(site: &mut Site, rng: &mut TestRng) {
    if let Some(host) = site.truth.pick(rng, |it| it.is_healthy() && it.is_voter()) {
        eprintln!("    on n{host}");
        site.services[host].is_bare = true;
        site.restart_service(host);
        site.errands.push(Box::new(move |site| {
            if std::mem::take(&mut site.services[host].is_bare)
                && site.truth.hosts[host].is_member()
            {
                site.restart_service(host);
            }
        }));
    }
}
