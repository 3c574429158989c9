//! Runs the `console` blocks of the manual and the READMEs.
//!
//! [`transcript`] describes the syntax of a block, and [`route`] how a test puts blocks together. To add a route,
//! write its file and give it a line in `routes!`.

mod commands;
mod route;
mod shell;
mod transcript;

use std::fs;
use std::path::Path;

use kvorum_e2e::peers::{ServerUnderTest, third_party_file};

use shell::Shell;

/// Defines one test per route, and `ROUTES`. Each names the function that prepares its shell, and the
/// causes of warnings that its commands and settings do not show.
macro_rules! routes {
    ($(fn $test:ident(): $route:literal, $prepare:path $(, $cause:ident)*;)*) => {
        pub(super) const ROUTES: &[&str] = &[$($route),*];

        $(#[test]
        fn $test() {
            $(kvorum_e2e::warnings::allow(kvorum_e2e::warnings::causes::$cause);)*
            if let Some(shell) = $prepare() {
                route::run($route, shell);
            }
        })*
    };
}

routes! {
    fn chinese_quick_start_works(): "readme-chinese", Shell::new;
    fn first_session_in_the_readme_works(): "readme", Shell::new;
    fn inspect_page_works(): "inspect", Shell::new;
    fn monitor_page_works(): "monitor", shell_with_promtool;
    fn pages_about_keys_work(): "keys", Shell::new;
    fn runbook_repairs_a_cluster_with_tls_and_users(): "emergencies", Shell::new;
    fn tutorial_works(): "tutorial", Shell::new;
    // Its name puts it into the full tier's stage that has the previous release.
    fn upgrade_page_works_with_the_previous_release(): "upgrade", shell_with_previous_release;
}

mod full_tier {
    use super::{Shell, route, shell_with_age, shell_with_official_etcd};

    routes! {
        fn backup_page_works(): "backup", Shell::new;
        fn continuous_backup_page_works(): "continuous-backup", shell_with_age;
        fn deploy_brings_hosts_to_their_wanted_state(): "deploy", Shell::new, EXIT;
        fn deploy_acts_only_on_proof_and_on_what_was_shown(): "deploy-guards", Shell::new, EXIT;
        fn doctor_page_works(): "doctor", Shell::new;
        fn enable_tls_page_works(): "enable-tls", Shell::new, PLAINTEXT_URL, BAD_HANDSHAKE, OTHER_SETTINGS;
        fn follower_cannot_forward_a_promotion_so_the_tool_asks_the_leader(): "promote", Shell::new;
        fn members_page_works(): "members", Shell::new, EXIT, PLAINTEXT_URL, TLS, EXPIRING_CERTIFICATE;
        fn migrate_page_works(): "migrate", shell_with_official_etcd, ETCD_PEER, SWITCH;
        fn rehearsal_page_works(): "rehearsal", Shell::new;
        fn reinstalling_leaves_the_service_as_it_was(): "reinstall", Shell::new;
        fn runbook_changes_a_cluster_with_tls_and_users(): "routine", Shell::new, BAD_HANDSHAKE;
        fn sites_page_works(): "sites", Shell::new;
        fn tls_page_works(): "tls", Shell::new, BAD_HANDSHAKE;
        fn trial_page_works(): "trial", shell_with_official_etcd, ETCD_PEER;
        fn tune_page_works(): "tune", Shell::new;
        fn unit_waits_retries_and_fails_as_operators_expect(): "unit", Shell::new, EXIT;
    }
}

#[test]
fn every_command_of_the_manual_is_on_a_route() {
    let routes = [ROUTES, full_tier::ROUTES].concat();
    let files = fs::read_dir(repository_root().join(route::DIRECTORY));
    assert_eq!(files.expect("routes exist").count(), routes.len());
    let tested = String::from_iter(routes.iter().map(|name| route::expand(name)));
    let manual = fs::read_dir(repository_root().join("docs/manual"));
    let manual = manual.expect("the manual exists").flatten();
    let readmes = ["README.md", "README.zh-CN.md"].map(Into::into);
    // The package tests run these.
    let is_elsewhere = |page: &Path| {
        let others = [
            "bitnami.md",
            "install.md",
            "objects.md",
            "undo-namespace.md",
        ];
        others.iter().any(|name| page.ends_with(name))
    };
    let pages = manual.map(|entry| entry.path()).chain(readmes);
    let pages = pages.filter(|it| !is_elsewhere(it));
    for page in pages {
        for (heading, block) in transcript::console_blocks(&read_repository_file(&page)) {
            let page = page.display();
            assert!(tested.contains(&block), "untested: {page}: {heading}");
        }
    }
}

fn shell_with_official_etcd() -> Option<Shell> {
    let official = ServerUnderTest::Official3614.etcd_binary()?;
    Some(Shell::new()?.with_program("etcd/etcd", &official))
}

fn shell_with_previous_release() -> Option<Shell> {
    let previous = ServerUnderTest::PreviousRelease.etcd_binary()?;
    Some(Shell::new()?.with_program("previous/etcd", &previous))
}

fn shell_with_age() -> Option<Shell> {
    let keygen = third_party_file("age", "unpacked/usr/bin/age-keygen")?;
    Some(Shell::new()?.with_program("test/age-keygen", &keygen))
}

fn shell_with_promtool() -> Option<Shell> {
    let promtool = third_party_file("promtool", "promtool")?;
    Some(Shell::new()?.with_program("test/promtool", &promtool))
}

fn repository_root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package
        .ancestors()
        .nth(2)
        .expect("the package is in crates/")
}

fn read_repository_file(file: impl AsRef<Path>) -> String {
    fs::read_to_string(repository_root().join(file)).expect("the page is readable")
}
