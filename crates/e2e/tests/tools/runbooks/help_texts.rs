//! Our tools accept every command and flag in the help of the official releases.

use std::collections::BTreeSet;
use std::path::Path;

use kvorum_e2e::peers::{
    ServerUnderTest, kvorum_etcdctl_binary, kvorum_etcdutl_binary, third_party_file,
};
use kvorum_e2e::process::ProcessOutput;

use crate::runbooks::tools::{command, run, succeed};

/// Asks for the help of `words`. `api` is the value of `ETCDCTL_API`.
fn run_help(tool: &Path, words: &str, api: &str) -> ProcessOutput {
    run(command(tool, &format!("{words} --help")).env("ETCDCTL_API", api))
}

/// Returns the indented lines below each heading that ends with one of `suffixes`.
fn section_lines<'a>(help: &'a str, suffixes: &[&str]) -> Vec<&'a str> {
    let mut is_wanted = false;
    let mut lines = Vec::new();
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        if !line.starts_with([' ', '\t']) {
            let heading = line.trim_end_matches(':').to_lowercase();
            is_wanted = suffixes.iter().any(|suffix| heading.ends_with(suffix));
        } else if is_wanted {
            lines.push(line.trim());
        }
    }
    lines
}

/// Returns the help of the commands `roots`, or of the tool itself, and of all commands below them.
fn walk_help(tool: &Path, roots: &[&str], api: &str) -> Vec<(String, String, bool)> {
    let roots = if roots.is_empty() { &[""] } else { roots };
    let mut pending: Vec<String> = roots.iter().map(|&root| root.to_owned()).collect();
    let mut found = Vec::new();
    while let Some(words) = pending.pop() {
        let help = run_help(tool, &words, api).stdout;
        // Up to 3.6, the first page also lists the grandchildren, as `lease grant`. The first word is enough.
        let lines = section_lines(&help, &["commands"]);
        let children: BTreeSet<_> = lines
            .iter()
            .filter_map(|line| line.split([' ', '\t', ',']).next())
            .filter(|child| *child != "help" || words.is_empty() && api == "3")
            .map(|child| format!("{words} {child}").trim().to_owned())
            .collect();
        let is_leaf = children.is_empty();
        pending.extend(children);
        found.push((words, help, is_leaf));
    }
    found
}

pub(crate) fn leaf_commands(tool: &Path, roots: &[&str], api: &str) -> Vec<String> {
    let pages = walk_help(tool, roots, api).into_iter();
    pages.filter(|page| page.2).map(|page| page.0).collect()
}

/// Turns a help line such as `-w, --write-out="simple"` or `--rev int` into uses of each spelling.
fn flag_uses(line: &str) -> Vec<String> {
    let definition = line.split('\t').next().unwrap_or_default();
    let definition = definition.split("  ").next().unwrap_or_default();
    let words: Vec<_> = definition.split([' ', ',', '=', '[']).collect();
    let is_name = |word: &&str| word.starts_with('-') && word.contains(char::is_alphabetic);
    let names = words.iter().copied().filter(is_name);
    // Zero is valid for every type: a boolean, a number, a duration or a string.
    names
        .filter(|name| !["-h", "--help", "-v", "--version"].contains(name))
        .map(|name| format!("{name}=0"))
        .collect()
}

/// Returns how many commands and flags were checked. With `--help`, our tools parse all flags but run nothing.
fn check_help(official: &Path, ours: &Path, roots: &[&str], api: &str) -> (usize, usize) {
    let pages = walk_help(official, roots, api);
    let mut flag_count = 0;
    for (words, help, _) in &pages {
        let lines = section_lines(help, &["options", "flags"]).into_iter();
        let flags: Vec<_> = lines
            .filter(|line| line.starts_with('-'))
            .flat_map(flag_uses)
            .collect();
        flag_count += flags.len();
        let output = run_help(ours, &format!("{words} {}", flags.join(" ")), api);
        assert_eq!(output.code, Some(0), "{official:?} {words}: {output:?}");
        // For an unknown subcommand, the tools print the help of its parent.
        let usage = section_lines(&output.stdout, &["usage"]).join(" ");
        assert!(
            words.split(' ').all(|word| usage.contains(word)),
            "{official:?} {words}: {output:?}"
        );
    }
    (pages.len(), flag_count)
}

fn check_etcdctl(release: &str) {
    if let Some(official) = third_party_file(release, "etcdctl") {
        let v3 = check_help(&official, &kvorum_etcdctl_binary(), &[], "3");
        assert!(v3.0 > 50 && v3.1 > 800, "{v3:?}");
        let v2 = check_help(&official, &kvorum_etcdctl_binary(), &[], "2");
        assert!(v2.0 > 30 && v2.1 > 50, "{v2:?}");
    }
}

#[test]
fn etcdctl_accepts_every_command_and_flag_of_3_4() {
    check_etcdctl("etcd-3.4.23");
}

#[test]
fn etcdctl_accepts_every_command_and_flag_of_3_5() {
    check_etcdctl("etcd-3.5.1");
}

#[test]
fn etcdutl_accepts_every_command_and_flag_of_3_5_and_3_6() {
    for release in ["etcd-3.5.1", "etcd-3.5.36", "etcd-3.6.14"] {
        if let Some(official) = third_party_file(release, "etcdutl") {
            let checked = check_help(&official, &kvorum_etcdutl_binary(), &[], "3");
            assert!(checked.0 > 6 && checked.1 > 15, "{checked:?}");
        }
    }
}

#[test]
fn proxies_accept_every_flag_of_3_4_to_3_6() {
    let ours = ServerUnderTest::Kvorum
        .etcd_binary()
        .expect("Kvorum is built");
    for release in ["etcd-3.4.23", "etcd-3.5.1", "etcd-3.5.36", "etcd-3.6.14"] {
        if let Some(official) = third_party_file(release, "etcd") {
            let checked = check_help(&official, &ours, &["gateway", "grpc-proxy"], "3");
            assert!(checked.0 == 4 && checked.1 > 30, "{checked:?}");
        }
    }
}

#[test]
fn completion_scripts_can_omit_descriptions() {
    for shell in ["bash", "zsh", "fish", "powershell"] {
        let words = format!("completion {shell} --no-descriptions");
        let script = succeed(&mut command(&kvorum_etcdctl_binary(), &words));
        assert!(script.contains(" __completeNoDesc "), "{script}");
    }
}
