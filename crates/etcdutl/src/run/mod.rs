//! Command implementations, one per file.

mod completion;
mod defrag;
mod hash;
mod migrate;
mod restore;
mod status;
mod to_etcd;

use kvorum_cli::line::{self, Found};
use kvorum_cli::{Failure, Line, complain, failure, go, input, print_text, usage};
use kvorum_member::cluster::SERVER_VERSION;

use crate::commands::{Action, TOOL};

pub(crate) fn run(action: Action, line: &Line, resolved: &Found<Action>) -> Result<(), Failure> {
    match action {
        Action::Completion => completion::run(exactly_one(line, resolved)?, resolved),
        Action::Defrag => {
            required(line, resolved, &["data-dir"])?;
            defrag::run(line)
        }
        Action::Hashkv => hash::run(input::path(exactly_one(line, resolved)?), line),
        Action::Help => help(line),
        Action::Migrate if line.is_given("to-etcd") => {
            required(line, resolved, &["data-dir"])?;
            to_etcd::run(line)
        }
        Action::Migrate => {
            required(line, resolved, &["data-dir", "target-version"])?;
            migrate::run(line)
        }
        Action::SnapshotRestore => restore::run(line),
        Action::SnapshotStatus => status::run(line),
        Action::Version => {
            let short = SERVER_VERSION.short();
            print_text(&format!(
                "etcdutl version: {SERVER_VERSION}\nAPI version: {short}\n"
            ));
            Ok(())
        }
    }
}

fn help(line: &Line) -> Result<(), Failure> {
    let Some(path) = line::follow(&TOOL, &line.arguments) else {
        let words: Vec<String> = line
            .arguments
            .iter()
            .map(|word| go::backquote(word))
            .collect();
        complain(&format!("Unknown help topic [{}]", words.join(" ")));
        // In this one case etcd omits `--help` from the flag list.
        let usage = usage::usage(&TOOL, &[&TOOL.root]);
        for line in usage.lines().filter(|line| !line.contains("-h, --help")) {
            complain(line);
        }
        return Ok(());
    };
    print_text(&usage::help(&TOOL, &path));
    Ok(())
}

fn exactly_one<'a>(line: &'a Line, resolved: &Found<Action>) -> Result<&'a [u8], Failure> {
    match line.arguments.as_slice() {
        [only] => Ok(only),
        other => {
            let text = format!("accepts 1 arg(s), received {}", other.len());
            Err(refused(resolved, &text))
        }
    }
}

fn required(line: &Line, resolved: &Found<Action>, names: &[&str]) -> Result<(), Failure> {
    let missing: Vec<String> = names
        .iter()
        .filter(|name| !line.is_given(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!("required flag(s) {} not set", missing.join(", "));
    Err(refused(resolved, &text))
}

/// Like etcd, prints the error both before and after the usage text.
fn refused(resolved: &Found<Action>, error: &str) -> Failure {
    let usage = usage::usage(&TOOL, &resolved.path);
    let text = format!("Error: {error}\n{usage}\nError: {error}");
    Failure::verbatim(failure::ERROR, text)
}
