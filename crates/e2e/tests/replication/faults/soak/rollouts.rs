//! The manual's procedures that restart one member after another: new settings, upgrades, and the switch from etcd.

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::rng::TestRng;

use super::checks::check_members_serve;
use super::site::{Site, help_of, shuffled};
use super::truth::{Host, Trouble};

/// Restarts these hosts in a random order, and runs `change` while each is stopped.
fn roll(site: &mut Site, hosts: Vec<usize>, rng: &mut TestRng, change: impl Fn(&mut Site, usize)) {
    for host in shuffled(hosts, rng) {
        eprintln!("    on n{host}");
        site.stop_service(host);
        change(site, host);
        site.start_service(host);
        // The operator does not always wait.
        if !rng.once_in(4) {
            check_members_serve(site);
        }
    }
}

fn install(site: &mut Site, host: usize, server: ServerUnderTest) {
    site.cluster.replace_binary(host, server);
    site.services[host].other_help = help_of(server).filter(|_| server != ServerUnderTest::Kvorum);
}

/// Once the faults have ended, all `hosts` get the current release.
fn upgrade_later(site: &mut Site, hosts: Vec<usize>, rng: &mut TestRng) {
    let mut rng = TestRng::new(rng.next_u64());
    site.errands.push(Box::new(move |site| {
        roll(site, hosts, &mut rng, |site, host| {
            install(site, host, ServerUnderTest::Kvorum);
        });
    }));
}

/// Members that are away keep the old value.
pub(super) fn change_setting(site: &mut Site, rng: &mut TestRng) {
    let (name, value) = rng.pick(&[
        ("snapshot-count", "10"),
        ("heartbeat-interval", "50"),
        ("election-timeout", "1500"),
        ("pre-vote", "true"),
        ("corrupt-check-time", "5s"),
        (
            "feature-gates",
            "InitialCorruptCheck=true,CompactHashCheck=true",
        ),
    ]);
    eprintln!("    {name}={value}");
    let hosts = site.truth.select(Host::is_healthy);
    roll(site, hosts, rng, |site, host| {
        site.services[host].settings.insert(name, value.to_owned());
    });
}

/// Some members, or all, go back to the previous release and are upgraded again.
pub(super) fn upgrade(site: &mut Site, rng: &mut TestRng) {
    let mut hosts = shuffled(site.truth.select(Host::is_healthy), rng);
    hosts.truncate(rng.pick(&[1, 2, usize::MAX]));
    roll(site, hosts.clone(), rng, |site, host| {
        install(site, host, ServerUnderTest::PreviousRelease);
    });
    upgrade_later(site, hosts, rng);
}

/// A voter goes back to etcd, and is switched to Kvorum again.
pub(super) fn migrate(site: &mut Site, rng: &mut TestRng) {
    let Some(host) = site.truth.pick(rng, |it| it.is_healthy() && it.is_voter()) else {
        return;
    };
    // A replica stops serving if etcd leads.
    for replica in site.truth.select(|it| it.is_member() && !it.is_voter()) {
        site.truth.trouble(replica, Trouble::Shaky);
    }
    roll(site, vec![host], rng, |site, host| {
        let output = site.etcdutl(&format!("migrate --data-dir n{host} --to-etcd 3.7"));
        assert_eq!(output.code, Some(0), "no migration: {output:?}");
        install(site, host, ServerUnderTest::Official371);
    });
    upgrade_later(site, vec![host], rng);
}
