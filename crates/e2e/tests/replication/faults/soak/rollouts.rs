//! The manual's procedures that restart one member after another: new settings, upgrades, and the switch from etcd.

use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::warnings::{self, causes};

use super::checks::check_members_serve;
use super::clients;
use super::site::{QUOTA_BYTES, Site, help_of, shuffled};
use super::truth::{Host, Trouble};

const COMPACTION_FLAGS: [&str; 2] = ["auto-compaction-retention", "kvorum-compact-when-full"];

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
    if server.install_dir_name().is_some() {
        warnings::allow(causes::SWITCH);
    }
    site.cluster.replace_binary(host, server);
    let is_other = server != ServerUnderTest::Kvorum;
    site.services[host].other_help = help_of(server).filter(|_| is_other);
    // etcd has no memory limit, and the previous release can exceed this one.
    site.memory.set_exempt(host, is_other);
}

/// Once the faults have ended, all `hosts` get the current release.
fn upgrade_later(site: &mut Site, hosts: Vec<usize>, rng: &mut TestRng) {
    let mut rng = TestRng::new(rng.next_u64());
    site.errands.push(Box::new(move |site| {
        give_up_replicas(site);
        roll(site, hosts, &mut rng, |site, host| {
            install(site, host, ServerUnderTest::Kvorum);
        });
        site.end_faults();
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
    // Its chains name no history, so an export asks if a gap follows them.
    site.bucket.has_rival_chains = true;
    roll(site, hosts.clone(), rng, |site, host| {
        install(site, host, ServerUnderTest::PreviousRelease);
    });
    upgrade_later(site, hosts, rng);
}

/// One voter, or all members, go back to etcd, and are switched to Kvorum again.
pub(super) fn migrate(site: &mut Site, rng: &mut TestRng) {
    let hosts = match rng.once_in(3) {
        true => site.truth.select(Host::is_healthy),
        false => Vec::from_iter(site.truth.pick(rng, |it| it.is_healthy() && it.is_voter())),
    };
    give_up_replicas(site);
    roll(site, hosts.clone(), rng, |site, host| {
        convert(site, host, "3.7");
        install(site, host, ServerUnderTest::Official371);
    });
    upgrade_later(site, hosts, rng);
}

/// Some members, or all, go back to etcd 3.6. Then the operator thinks better of it.
pub(super) fn downgrade(site: &mut Site, rng: &mut TestRng) {
    warnings::allow(&["cannot downgrade"]);
    let members = site.truth.select(Host::is_member);
    let all_have = |site: &Site, hosts: &[usize], version: &str| {
        let has = |&host: &usize| {
            site.status(host)
                .is_some_and(|it| it.storage_version == version)
        };
        hosts.iter().all(has)
    };
    let is_enabled = site.etcdctl("downgrade enable 3.6").code == Some(0);
    // The version changes only while all members answer.
    if is_enabled && site.truth.select(Host::is_healthy) == members {
        site.wait_for("no downgrade: the storage version stays", |site| {
            all_have(site, &members, "3.6.0")
        });
        let mut hosts = shuffled(members.clone(), rng);
        hosts.truncate(rng.pick(&[1, usize::MAX]));
        give_up_replicas(site);
        roll(site, hosts.clone(), rng, |site, host| {
            let last_line = site.cluster.log_lines(host).pop().unwrap_or_default();
            if !last_line.contains("converted the data directory") {
                convert(site, host, "3.6");
            }
            install(site, host, ServerUnderTest::Official3614);
        });
        upgrade_later(site, hosts, rng);
    }
    site.errands.push(Box::new(move |site| {
        site.wait_for("no upgrade: after a downgrade", |site| {
            // As in etcd, this succeeds even if it has had no effect.
            site.etcdctl("downgrade cancel");
            all_have(site, &members, "3.7.0")
        });
    }));
}

fn convert(site: &Site, host: usize, version: &str) {
    let output = site.etcdutl(&format!("migrate --data-dir n{host} --to-etcd {version}"));
    assert_eq!(output.code, Some(0), "no migration: {output:?}");
}

/// A replica stops serving if etcd leads.
fn give_up_replicas(site: &mut Site) {
    for replica in site.truth.select(|it| it.is_member() && !it.is_voter()) {
        site.truth.trouble(replica, Trouble::Shaky);
    }
}

/// Members compact by themselves until the faults have ended: by age, or when the store is nearly full.
pub(super) fn compact_automatically(site: &mut Site, rng: &mut TestRng) {
    let flag = rng.pick(&COMPACTION_FLAGS);
    if !site.has_flag(flag) {
        return;
    }
    eprintln!("    {flag}");
    let hosts = site.truth.select(Host::is_healthy);
    roll(site, hosts.clone(), rng, |site, host| {
        site.services[host].settings.insert(flag, "1s".to_owned());
    });
    let mut rng = TestRng::new(rng.next_u64());
    site.errands.push(Box::new(move |site| {
        site.settle();
        let keeps_flag = |host: usize| site.services[host].settings.contains_key(flag);
        let members = site.truth.select(Host::is_member);
        if members.iter().copied().all(keeps_flag) {
            let address = site.cluster.client_address(members[0]);
            // The bound is for each write, because a slow machine takes longer for all of them.
            for _ in (0..2 * QUOTA_BYTES).step_by(2 << 20) {
                site.wait_for("no compaction: the history fills the store", |site| {
                    block_on(clients::fill_history(&site.root, address, 2)).is_ok()
                });
                // This lets the history grow old enough to go.
                site.pass_time(200);
            }
        }
        for host in hosts {
            site.services[host].settings.remove(flag);
        }
        roll(site, members, &mut rng, |_, _| ());
    }));
}

impl Site {
    pub(super) fn compacts_by_itself(&self) -> bool {
        let mut names = self.services.iter().flat_map(|it| it.settings.keys());
        names.any(|name| COMPACTION_FLAGS.contains(name))
    }
}
