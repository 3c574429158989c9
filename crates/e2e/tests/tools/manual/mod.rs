//! Runs the `console` blocks of the manual and the READMEs.
//!
//! [`transcript`] describes the syntax of a block.

mod one_cluster;
mod shell;
mod transcript;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use kvorum_e2e::peers::{ServerUnderTest, third_party_file};

use shell::Shell;

/// Defines one test per page, and `PAGES`. Each page names the function that prepares its shell.
macro_rules! pages {
    ($($test:ident: $file:literal, $prepare:path;)*) => {
        const PAGES: &[&str] = &[$($file),*];

        $(#[test]
        fn $test() {
            if let Some(shell) = $prepare() {
                shell.run_steps_and_check_output(&transcript::parse(&read_repository_file(concat!("docs/manual/", $file))));
            }
        })*
    };
}

pages! {
    backup_page_works: "backup.md", shell_with_lab;
    concepts_page_works: "concepts.md", shell_with_lab;
    continuous_backup_page_works: "continuous-backup.md", shell_with_age_and_official_etcd;
    enable_tls_page_works: "enable-tls.md", shell_with_lab;
    doctor_page_works: "doctor.md", shell_with_lab;
    failures_page_works: "failures.md", shell_with_lab;
    first_cluster_page_works: "first-cluster.md", Shell::new;
    inspect_page_works: "inspect.md", shell_with_lab;
    members_page_works: "members.md", shell_with_lab;
    migrate_page_works: "migrate.md", shell_with_official_etcd;
    monitor_page_works: "monitor.md", shell_with_promtool;
    quotas_page_works: "quotas.md", shell_with_lab;
    replicas_page_works: "replicas.md", shell_with_lab;
    sites_page_works: "sites.md", shell_with_lab;
    tls_page_works: "tls.md", shell_with_lab;
    troubleshoot_page_works: "troubleshoot.md", shell_with_lab;
    tune_page_works: "tune.md", shell_with_lab;
    undo_page_works: "undo.md", shell_with_lab;
    upgrade_page_works_with_the_previous_release: "upgrade.md", shell_with_previous_release;
    users_page_works: "users.md", shell_with_lab;
}

#[test]
fn every_page_with_commands_has_a_test() {
    let mut pages: BTreeSet<_> = markdown_files(&repository_root().join("docs/manual"))
        .into_iter()
        .collect();
    // The package tests run these two.
    for tested in PAGES.iter().chain(&["bitnami.md", "install.md"]) {
        pages.remove(&repository_root().join("docs/manual").join(tested));
    }
    pages.retain(|page| !transcript::parse(&read_repository_file(page)).is_empty());
    assert!(pages.is_empty(), "add to `pages!`: {pages:?}");
}

#[test]
fn first_session_in_the_readme_works() {
    const START_SERVER: &str = "```console
$ etcd 2> etcd.log &
$ until etcdctl endpoint health &> /dev/null; do sleep 0.2; done
```";
    let readme = read_repository_file("README.md");
    let mut steps = transcript::parse(START_SERVER);
    steps.extend(transcript::parse_section(&readme, "A first session"));
    if let Some(shell) = Shell::new() {
        shell.run_steps_and_check_output(&steps);
    }
}

#[test]
fn chinese_quick_start_works() {
    let steps = transcript::parse(&read_repository_file("README.zh-CN.md"));
    if let Some(shell) = Shell::new() {
        shell.run_steps_and_check_output(&steps);
    }
}

fn shell_with_lab() -> Option<Shell> {
    Some(Shell::new()?.with_file(repository_root().join("docs/manual/lab.sh")))
}

fn shell_with_official_etcd() -> Option<Shell> {
    Some(shell_with_lab()?.with_variable("OFFICIAL", ServerUnderTest::Official3614.etcd_binary()?))
}

fn shell_with_previous_release() -> Option<Shell> {
    let previous = ServerUnderTest::PreviousRelease.etcd_binary()?;
    Some(shell_with_lab()?.with_variable("PREVIOUS", previous))
}

fn shell_with_age_and_official_etcd() -> Option<Shell> {
    let keygen = third_party_file("age", "unpacked/usr/bin/age-keygen")?;
    Some(shell_with_official_etcd()?.with_program("age-keygen", &keygen))
}

fn shell_with_promtool() -> Option<Shell> {
    let shell =
        shell_with_lab()?.with_program("promtool", &third_party_file("promtool", "promtool")?);
    Some(shell.with_file(repository_root().join("monitoring/alerts.yml")))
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

fn markdown_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory is readable");
    let paths = entries.flatten().map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect()
}
