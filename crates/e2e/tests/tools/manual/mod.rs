//! Runs the `console` blocks of the manual and the README, and checks the links in all Markdown files.
//!
//! [`transcript`] describes the syntax of a block.

mod links;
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
    failures_page_works: "failures.md", shell_with_lab;
    first_cluster_page_works: "first-cluster.md", Shell::new;
    inspect_page_works: "inspect.md", shell_with_lab;
    members_page_works: "members.md", shell_with_lab;
    migrate_page_works: "migrate.md", shell_with_official_etcd;
    monitor_page_works: "monitor.md", shell_with_promtool;
    tls_page_works: "tls.md", shell_with_lab;
    troubleshoot_page_works: "troubleshoot.md", shell_with_lab;
    tune_page_works: "tune.md", shell_with_lab;
    undo_page_works: "undo.md", shell_with_lab;
    users_page_works: "users.md", shell_with_lab;
}

#[test]
fn every_page_with_commands_has_a_test() {
    let mut pages: BTreeSet<_> = markdown_files(&repository_root().join("docs/manual"))
        .into_iter()
        .collect();
    // The package tests run install.md.
    for tested in PAGES.iter().chain(&["install.md"]) {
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
    let section = readme
        .split("\n## ")
        .find(|text| text.starts_with("A first session"));
    let session = transcript::parse(section.expect("the README has this section"));
    assert!(!session.is_empty(), "the section has no commands");
    let mut steps = transcript::parse(START_SERVER);
    steps.extend(session);
    if let Some(shell) = Shell::new() {
        shell.run_steps_and_check_output(&steps);
    }
}

#[test]
fn relative_links_resolve() {
    let files = markdown_files(repository_root());
    assert!(files.contains(&repository_root().join("docs/manual/tls.md")));
    let broken: Vec<_> = files
        .iter()
        .flat_map(|file| links::find_broken(file))
        .collect();
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

fn shell_with_lab() -> Option<Shell> {
    Some(Shell::new()?.with_file(repository_root().join("docs/manual/lab.sh")))
}

fn shell_with_official_etcd() -> Option<Shell> {
    Some(shell_with_lab()?.with_variable("OFFICIAL", ServerUnderTest::Official3614.etcd_binary()?))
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
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)
        .expect("the directory is readable")
        .flatten()
    {
        let (path, name) = (entry.path(), entry.file_name());
        if name == "target" || name == "node_modules" || name.as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            files.extend(markdown_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files
}
