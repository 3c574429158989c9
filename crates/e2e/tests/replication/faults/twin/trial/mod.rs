//! A Kvorum learner is harmless to etcd's voters: its faults cost them no call, and it proposes only its own attributes.
//!
//! Each release has one cluster, with TLS, users and corruption checks, whose learner suffers the faults one after another.

mod load;
mod proposals;

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;
use std::{env, fs};

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::EndpointStatus;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::warnings;
use load::KubernetesLoad;

use super::cell::{self, Cell, How, Victims, What, When};
use super::run::TICK;
use super::site::{FOUNDERS, HOSTS, LEADER, LEARNER, Lineup, Site};

/// The timeout of the twin test's clients.
const CALL_LIMIT: Duration = Duration::from_secs(5);
const CATCH_UP_LIMIT: Duration = Duration::from_secs(90);
/// The voters live much longer than those of a cell.
const VOTER_MEMORY_BYTES: u64 = 1 << 30;
/// Commands for which a voter proposes an entry, and those that an operator gives to the learner.
const COMMANDS: [&str; 12] = [
    "put key value",
    "del key",
    "lease grant 60",
    "compaction 2",
    "alarm list",
    "auth status",
    "user list",
    "--user=root:secret get key",
    "endpoint health",
    "endpoint hashkv",
    "du",
    "doctor",
];

mod full_tier {
    use super::{ServerUnderTest, assert_learner_is_harmless};

    #[test]
    fn faulty_learner_is_harmless_to_etcd_3_5() {
        assert_learner_is_harmless(ServerUnderTest::Official3536);
    }

    #[test]
    fn faulty_learner_is_harmless_to_etcd_3_6() {
        assert_learner_is_harmless(ServerUnderTest::Official3614);
    }

    #[test]
    fn faulty_learner_is_harmless_to_etcd_3_7() {
        assert_learner_is_harmless(ServerUnderTest::Official371);
    }
}

fn gone_while_serving(what: What) -> Cell {
    Cell {
        what,
        how: How::Gone,
        victims: Victims::Learner,
        when: When::Serving,
        second: None,
    }
}

/// Each fault at its worst, and the twin test's own cells for a learner.
fn cells() -> Vec<Cell> {
    let mut cells = Vec::from_iter(What::ALL.iter().copied().map(gone_while_serving));
    let generated = cell::select("learner");
    cells.retain(|cell| !generated.contains(cell));
    cells.extend(generated);
    // These hosts have no IPv6, so that fault would repeat `outbound`.
    cells.retain(|cell| cell.what != What::Ipv4);
    if let Ok(patterns) = env::var("KVORUM_E2E_TWIN") {
        cells.retain(|cell| patterns.split(',').any(|it| cell.matches(it)));
    }
    assert!(!cells.is_empty(), "KVORUM_E2E_TWIN matches no cell");
    cells
}

fn assert_learner_is_harmless(release: ServerUnderTest) {
    warnings::allow(&["*"]);
    let Some(program) = third_party_file("client-go", "load") else {
        return;
    };
    let Some(mut site) = start_voters(release) else {
        return;
    };
    let before = FOUNDERS.map(|host| status(&site, host));
    let endpoints = FOUNDERS.map(|host| site.cluster.endpoint(host)).join(",");
    let load = KubernetesLoad::start(program, site.cluster.folder().to_owned(), endpoints);
    site.add_learner();
    for command in COMMANDS {
        // The learner may answer or refuse. Only the voters' logs are judged.
        site.cluster
            .kvorum_etcdctl_on(LEARNER, &Vec::from_iter(command.split(' ')));
    }
    for cell in cells() {
        let catch_up = run_cell(&mut site, cell);
        site.write_logs(
            &[],
            &Path::new(env!("CARGO_TARGET_TMPDIR")).join("twin/trial"),
        );
        assert!(!load.has_failed(), "{cell}: a call failed; see above");
        assert!(
            site.dead.iter().all(|&it| it == LEARNER),
            "{cell}: a voter died"
        );
        assert_eq!(
            status(&site, LEADER).term,
            before[LEADER].term,
            "{cell}: there was an election"
        );
        let catch_up = catch_up.unwrap_or_else(|| panic!("{cell}: the learner stays behind"));
        eprintln!("{cell}: the learner caught up in {catch_up:.1?}");
    }
    let latencies = load.finish();
    let slowest = latencies.iter().max().expect("the load has run");
    eprintln!("{} updates, the slowest in {slowest:.1?}", latencies.len());
    assert!(*slowest < CALL_LIMIT);
    site.cluster.wait_for_equal_hashes();
    assert!(status(&site, LEARNER).is_learner);
    site.cluster.poll_until("a match", || {
        let report = site.cluster.kvorum_etcdctl_on(LEADER, &["status"]);
        assert!(!report.stdout.contains("differs"), "{report:?}");
        report.stdout.contains("has matched").then_some(())
    });
    assert_eq!(site.cluster.etcdctl_ok_on(LEADER, &["alarm", "list"]), "");

    for host in FOUNDERS.into_iter().rev() {
        site.cluster.terminate(host);
        let wal = site.disks[host].data_directory().join("member/wal");
        let (entries, own) = proposals::check_wal(&wal, &before.each_ref().map(|it| it.member));
        eprintln!("n{host}: {entries} entries, of which {own} are the learner's attributes");
        assert!(own > 0, "the learner's entries are not recognized");
    }
}

fn status(site: &Site, host: usize) -> EndpointStatus {
    site.cluster
        .poll_until("a status", || site.cluster.endpoint_status(host))
}

/// Returns how long the learner took to catch up after the fault, if it did.
fn run_cell(site: &mut Site, cell: Cell) -> Option<Duration> {
    site.cell = cell;
    site.note(&cell.to_string());
    if let Some(id) = site.learner_id.take_if(|_| cell.when == When::Membership) {
        site.cluster
            .change_membership(&["member", "remove", &format!("{id:x}")]);
        site.kill_member(LEARNER);
        let data = site.cluster.data_directory(LEARNER);
        site.disks[LEARNER].change_mounts(&format!("find {} -mindepth 1 -delete", data.display()));
    }
    site.set_the_scene();
    site.suffer(|site, _| site.supervise());
    let (goal, waited) = (
        status(site, LEADER).applied,
        StallTolerantStopwatch::start(),
    );
    while waited.elapsed() < CATCH_UP_LIMIT {
        site.supervise();
        if site
            .cluster
            .endpoint_status(LEARNER)
            .is_some_and(|it| it.applied > goal)
        {
            return Some(waited.elapsed());
        }
        // The supervisor has to poll.
        sleep(2 * TICK);
    }
    None
}

fn start_voters(release: ServerUnderTest) -> Option<Site> {
    // Only this fault needs something from the start: libfaketime.
    let mut site = Site::new_unstarted(gone_while_serving(What::Clock), Lineup::Trial(release))?;
    configure_tls(&mut site);
    let corruption_check = match release {
        ServerUnderTest::Official3536 => "--experimental-corrupt-check-time=10s",
        _ => "--corrupt-check-time=10s",
    };
    for host in FOUNDERS {
        assert!(site.cgroups[host].set_limit(VOTER_MEMORY_BYTES));
        // A learner with a backlog must need a snapshot from 3.5 too, and the whole WAL must remain.
        site.cluster.add_flags(
            host,
            &[corruption_check, "--snapshot-count=500", "--max-wals=0"],
        );
    }
    let backup = site.cluster.folder().join("backup");
    fs::create_dir(&backup).expect("the test's folder is writable");
    let flags = [
        "--kvorum-serve-as-learner",
        &format!("--kvorum-backup-url=file://{}", backup.display()),
        // An operator may have copied this from a voter.
        "--auto-compaction-retention=5s",
    ];
    site.cluster.add_flags(LEARNER, &flags);
    site.found_cluster();
    for command in [
        "role add root",
        "user add root:secret",
        "user grant-role root root",
        "user add apiserver --no-password",
        // Compactions need this role.
        "user grant-role apiserver root",
        "auth enable",
    ] {
        site.cluster
            .etcdctl_ok_on(LEADER, &Vec::from_iter(command.split(' ')));
    }
    Some(site)
}

fn configure_tls(site: &mut Site) {
    let ca = TestCa::new(site.cluster.folder(), "ca");
    let folder = site.cluster.folder().display().to_string();
    for user in ["root", "apiserver"] {
        ca.issue_certificate(user, user, &[]);
    }
    site.cluster.enable_client_tls(vec![
        format!("--cacert={folder}/ca.pem"),
        format!("--cert={folder}/root.pem"),
        format!("--key={folder}/root.key"),
    ]);
    for host in 0..HOSTS {
        let name = format!("n{host}");
        ca.issue_certificate(&name, &name, &[&name, &site.network.address(host)]);
        for prefix in ["--", "--peer-"] {
            let flags = [
                format!("{prefix}trusted-ca-file={folder}/ca.pem"),
                format!("{prefix}cert-file={folder}/{name}.pem"),
                format!("{prefix}key-file={folder}/{name}.key"),
                format!("{prefix}client-cert-auth"),
            ];
            site.cluster
                .add_flags(host, &flags.each_ref().map(String::as_str));
        }
    }
}
