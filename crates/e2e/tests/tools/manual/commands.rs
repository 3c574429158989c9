//! Generates the manual's reference of the commands that etcd's tools lack, from their `--help`.

use std::process::Command;
use std::{env, fs};

use kvorum_e2e::peers::{kvorum_etcdctl_binary, kvorum_etcdutl_binary};

use super::repository_root;

const UPDATE_COMMAND: &str = "KVORUM_UPDATE_DOCS=1 ./run e2e command_reference";

const COMMANDS: [&str; 16] = [
    "etcdctl status",
    "etcdctl doctor",
    "etcdctl dashboard",
    "etcdctl du",
    "etcdctl top",
    "etcdctl history",
    "etcdctl diff",
    "etcdctl undo",
    "etcdctl export",
    "etcdctl import",
    "etcdutl init",
    "etcdutl deploy",
    "etcdutl snapshot save",
    "etcdutl backup list",
    "etcdutl backup verify",
    "etcdutl backup export",
];

#[test]
fn command_reference_is_up_to_date() {
    let mut page = format!(
        "# Commands\n\n<!-- Generated from `--help` by `{UPDATE_COMMAND}`. Do not edit. -->\n\n\
         These are the commands that etcd's tools lack. [The tools](../tools.md) has what all commands share.\n"
    );
    for command in COMMANDS {
        page += &format!("\n## `{command}`\n\n```text\n{}\n```\n", own_help(command));
    }
    let path = repository_root().join("docs/manual/commands.md");
    if env::var_os("KVORUM_UPDATE_DOCS").is_some() {
        fs::write(&path, &page).expect("the page is writable");
    }
    assert!(
        fs::read_to_string(path).is_ok_and(|committed| committed == page),
        "docs/manual/commands.md is out of date; run `{UPDATE_COMMAND}`"
    );
}

/// Returns the help of a command, without what all commands share.
fn own_help(command: &str) -> String {
    let (program, words) = match command.split_once(' ') {
        Some(("etcdctl", words)) => (kvorum_etcdctl_binary(), words),
        Some((_, words)) => (kvorum_etcdutl_binary(), words),
        None => panic!("{command} names no command"),
    };
    let mut help = Command::new(program);
    let output = help.args(words.split(' ')).arg("--help").output();
    let text = String::from_utf8(output.expect("the tool starts").stdout).expect("help is text");
    assert!(text.contains(command), "{text}");
    let is_shared = |line: &str| line.starts_with("Global Flags:") || line.starts_with("Use \"");
    let lines = text.lines().take_while(|line| !is_shared(line));
    let lines = Vec::from_iter(lines.filter(|line| !line.contains("-h, --help")));
    lines.join("\n").trim_end().to_owned()
}
