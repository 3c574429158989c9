//! Fails a test in which Kvorum logs a warning or an error that nothing in the test explains.
//!
//! [`process`](crate::process) passes every line of every program through a [`LogCheck`]. A line of Kvorum at the level
//! `warn` or above must match a pattern that the test has allowed by then. The harness allows the [`causes`] that it
//! can see: its own faults, and the settings and commands on a command line. A test declares the others before it
//! provokes them:
//!
//! ```
//! use kvorum_e2e::warnings::{self, causes};
//!
//! warnings::allow(causes::DAMAGE);
//! warnings::allow(&["rejected connection on * endpoint*bad certificate"]);
//! ```
//!
//! A pattern matches from the start of the message, which is followed by the fields. `*` stands for any text.

pub mod causes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

/// How many unexplained lines a failure shows.
const SHOWN_LINES_MAX: usize = 10;

/// The test that a thread belongs to. `cargo test` runs several tests in one process, each on a thread that is named
/// after its path. Any other thread has `None`, and counts as part of every test in the process.
type Test = Option<String>;

static ALLOWED: Mutex<BTreeSet<(Test, &'static str)>> = Mutex::new(BTreeSet::new());

/// Lets all programs of this test log these warnings from now on.
pub fn allow(patterns: &[&'static str]) {
    let test = current_test();
    lock_allowed().extend(patterns.iter().map(|&pattern| (test.clone(), pattern)));
}

/// Forgets what this test has allowed, before it starts over with new members.
pub fn reset() {
    let test = current_test();
    lock_allowed().retain(|(owner, _)| *owner != test);
}

/// Allows the warnings that the settings and commands in a command line or script explain.
pub fn allow_for_command(text: &str) {
    // This gives variables the spelling of flags.
    let text = text.to_lowercase().replace('_', "-");
    for (words, causes) in causes::BY_COMMAND {
        if text.contains(words) {
            allow(&causes.concat());
        }
    }
}

/// Collects the unexplained warnings in one log.
pub struct LogCheck {
    test: Test,
    source: String,
    unexplained: Vec<String>,
}

impl LogCheck {
    /// A failure calls the log `source`.
    pub fn new(source: &str) -> Self {
        Self {
            test: current_test(),
            source: source.to_owned(),
            unexplained: Vec::new(),
        }
    }

    /// Checks the output of a command that is about to start, and allows what its arguments and variables explain.
    pub(crate) fn for_command(command: &Command) -> Self {
        let variables = command.get_envs().map(|(name, _)| name);
        let words = [command.get_program()]
            .into_iter()
            .chain(command.get_args());
        let words = Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ");
        let variables = Vec::from_iter(variables.map(|name| name.to_string_lossy())).join(" ");
        allow_for_command(&format!("{variables} {words}"));
        Self::new(&words)
    }

    /// Takes the next line of the log.
    pub fn add_line(&mut self, line: &str) {
        let Some(warning) = warning_text(line) else {
            return;
        };
        let is_ours = |owner: &Test| owner.is_none() || self.test.is_none() || *owner == self.test;
        let is_explained = matches_any(causes::ALWAYS, warning)
            || (lock_allowed().iter()).any(|(owner, it)| is_ours(owner) && matches(it, warning));
        if !is_explained {
            self.unexplained.push(line.to_owned());
        }
    }

    /// Accepts the lines so far that `patterns` explain, in this log only.
    pub(crate) fn excuse(&mut self, patterns: &[&str]) {
        self.unexplained
            .retain(|line| !warning_text(line).is_some_and(|it| matches_any(patterns, it)));
    }

    /// Ends the check.
    ///
    /// # Panics
    /// If a warning is unexplained, unless the test is failing already.
    pub fn finish(self) {
        let lines = self.unexplained;
        assert!(
            lines.is_empty() || thread::panicking(),
            "unexplained warning: {}\n{} such lines are in the log of: {}\n\
             If the member is wrong to log this, fix it. If the test provokes it on purpose, call \
             `warnings::allow` first. If a busy machine can cause it, add it to crates/e2e/src/warnings/causes.rs.",
            lines[..lines.len().min(SHOWN_LINES_MAX)].join("\n"),
            lines.len(),
            self.source,
        );
    }
}

/// Returns the message and the fields of a line that Kvorum has logged at the level `warn` or above, in JSON or in the
/// console format. Its caller is a Rust file, unlike etcd's.
fn warning_text(line: &str) -> Option<&str> {
    let (level, caller, text) = match line.split_once(r#"{"level":""#) {
        Some((_, json)) => {
            let (head, text) = json.split_once(r#"","msg":""#)?;
            (head.split('"').next()?, head.rsplit('"').next()?, text)
        }
        None => {
            let mut columns = line.splitn(4, '\t').skip(1);
            (columns.next()?, columns.next()?, columns.next()?)
        }
    };
    let is_warning = ["warn", "error", "panic", "fatal"].contains(&level);
    (is_warning && caller.contains(".rs:")).then_some(text)
}

fn matches_any(patterns: &[&str], text: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, text))
}

fn matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let rest = parts.next().and_then(|start| text.strip_prefix(start));
    rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

fn current_test() -> Test {
    let thread = thread::current();
    let name = thread.name().filter(|name| name.contains("::"));
    name.map(str::to_owned)
}

fn lock_allowed() -> MutexGuard<'static, BTreeSet<(Test, &'static str)>> {
    ALLOWED.lock().unwrap_or_else(PoisonError::into_inner)
}
