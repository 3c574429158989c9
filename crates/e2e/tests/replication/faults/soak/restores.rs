//! Restores from a snapshot or the backup, and the way back. The operator often leaves their flags set.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::time::{Duration, Instant, UNIX_EPOCH};

use kvorum_e2e::rng::TestRng;

use super::checks::{backed_up_until, backup_metric, expect_from_doctor};
use super::disasters::occupy_all;
use super::site::{Site, shuffled};
use super::truth::{Disk, HOSTS, Host};

/// What to restore.
struct Source {
    settings: Vec<(&'static str, String)>,
    /// It has all writes from before this time.
    kept: Instant,
    /// It has none from after this time.
    undone: Option<Instant>,
}

fn save_snapshot(site: &mut Site, rng: &mut TestRng) -> Option<(String, Source)> {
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
    let source = Source {
        settings: vec![("kvorum-restore", file.clone())],
        kept,
        undone: Some(undone),
    };
    is_saved.then_some((file, source))
}

fn backup_settings(site: &Site) -> Vec<(&'static str, String)> {
    let mut settings = vec![("kvorum-restore", site.bucket.url())];
    if site.layout.encrypts_backup {
        settings.push(("kvorum-restore-identity", "identity.txt".to_owned()));
    }
    settings
}

fn newest_backup(site: &mut Site) -> Option<Source> {
    let (kept, mut settings) = (backed_up_until(site)?, backup_settings(site));
    // The same settings work only once.
    if site.backup_restores > 0 {
        let hosts = site.truth.select(Host::is_healthy).into_iter();
        let revisions = hosts.filter_map(|host| backup_metric(site, host, "revision"));
        let newest = revisions.map(|it| it as i64).max()?;
        settings.push(("kvorum-restore-to-revision", newest.to_string()));
    }
    site.backup_restores += 1;
    Some(Source {
        settings,
        kept,
        undone: None,
    })
}

/// A write's time is when the uploader applied it, so all members must keep up and have right clocks.
fn backup_of_this_second(site: &mut Site) -> Option<Source> {
    let (kept, members) = (Instant::now(), site.truth.select(Host::is_member));
    let is_calm = site.truth.select(Host::is_healthy) == members
        && !site.truth.has_had_wrong_clock
        // Otherwise this second may expire before the restore reads it.
        && site.layout.backup_keep == "168h"
        && members.iter().all(|&host| site.serves(host));
    let second = UNIX_EPOCH.elapsed().expect("the clock is set").as_secs() + 1;
    let undone = Instant::now() + Duration::from_secs(1);
    let is_backed_up = |site: &mut Site| backed_up_until(site) > Some(undone);
    if !is_calm || !site.wait_up_to(Duration::from_secs(10), is_backed_up) {
        return None;
    }
    let mut settings = backup_settings(site);
    settings.push(("kvorum-restore-to-time", format!("@{second}")));
    Some(Source {
        settings,
        kept,
        undone: Some(undone),
    })
}

fn set_restore_flags(site: &mut Site, host: usize, flags: &[(&'static str, String)]) {
    let settings = &mut site.services[host].settings;
    settings.retain(|name, _| !name.starts_with("kvorum-restore"));
    settings.extend(flags.iter().cloned());
}

/// Restores with `--kvorum-restore`, from a snapshot or the backup. Some disks are lost, and one member is killed.
pub(super) fn restore(site: &mut Site, rng: &mut TestRng) {
    if !site.has_flag("--kvorum-restore") {
        return restore_by_hand(site, rng);
    }
    let source = match rng.random_below(4) {
        0 if !site.bucket.has_rival_chains => newest_backup(site),
        1 if !site.bucket.has_rival_chains => backup_of_this_second(site),
        _ => None,
    };
    let is_file = source.is_none();
    let Some(source) = source.or_else(|| Some(save_snapshot(site, rng)?.1)) else {
        return;
    };
    eprintln!("    {:?}", source.settings);
    // A frozen server may store the last uploads of the old members after the record, which voids it.
    site.bucket.has_rival_chains |= site.bucket.is_broken;
    let hosts = shuffled(occupy_all(site), rng);
    for &host in &hosts {
        site.stop_service(host);
        if host == hosts[hosts.len() - 1] {
            site.ledger.write_off(source.kept, source.undone);
        }
        if rng.once_in(3) {
            site.empty_disk(host);
            // This founder cannot know which history it follows, and may upload before one that does.
            site.bucket.has_rival_chains |= is_file && site.truth.hosts[host].is_voter();
        }
        set_restore_flags(site, host, &source.settings);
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
            (0..HOSTS).for_each(|host| set_restore_flags(site, host, &[]));
        }));
    }
}

/// Restores the voters by mistake, and goes back to the data that they have set aside.
pub(super) fn restore_and_undo(site: &mut Site, rng: &mut TestRng) {
    let Some((_, source)) = save_snapshot(site, rng).filter(|_| site.has_flag("--kvorum-restore"))
    else {
        return;
    };
    let (members, voters) = (occupy_all(site), site.truth.select(Host::is_voter));
    members.iter().for_each(|&host| site.stop_service(host));
    site.ledger.stop_counting();
    site.bucket.has_rival_chains = true;
    let older = Vec::from_iter(voters.iter().map(|&host| replaced_folders(site, host)));
    for &host in &voters {
        set_restore_flags(site, host, &source.settings);
        site.start_service(host);
    }
    site.errands.push(Box::new(move |site| {
        site.wait_for("no restore: the founders do not serve", |site| {
            voters.iter().all(|&host| site.serves(host))
        });
        members.iter().for_each(|&host| site.stop_service(host));
        for (&host, older) in voters.iter().zip(older) {
            let folders = replaced_folders(site, host);
            let name = folders.difference(&older).next();
            let name = name.unwrap_or_else(|| panic!("no undo: n{host} has not kept its data"));
            let path = |name: &str| site.cluster.data_directory(host).join(name);
            fs::rename(path("member"), path("restored"))
                .and_then(|()| fs::rename(path("restored").join(name), path("member")))
                .and_then(|()| fs::remove_dir_all(path("restored")))
                .expect("the data directory is writable");
        }
        for host in members {
            set_restore_flags(site, host, &[]);
            site.start_service(host);
        }
    }));
}

fn replaced_folders(site: &Site, host: usize) -> BTreeSet<OsString> {
    let entries = fs::read_dir(site.cluster.data_directory(host).join("member"));
    let names = entries.expect("the member has data").flatten();
    names
        .map(|it| it.file_name())
        .filter(|it| it.to_string_lossy().starts_with("replaced-by-restore-"))
        .collect()
}

/// Restores with `etcdutl`. The first attempt may leave out the flags that make the members one cluster.
pub(super) fn restore_by_hand(site: &mut Site, rng: &mut TestRng) {
    let Some((file, source)) = save_snapshot(site, rng) else {
        return;
    };
    let (members, voters) = (occupy_all(site), site.truth.select(Host::is_voter));
    members.iter().for_each(|&host| site.power_off(host));
    site.ledger.write_off(source.kept, source.undone);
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
