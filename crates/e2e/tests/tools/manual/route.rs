//! A route is the script of one test, in `routes`. It takes the commands of the pages as they are written, and adds what
//! happens around them: faults, waits and checks.
//!
//! - `@ PAGE` stands for all `console` blocks of a page of the manual, `@ PAGE: HEADING` for those of one section, and
//!   `@ PAGE: HEADING: 2` for its second one.
//! - `? PATTERN` allows members to log a warning, anywhere on the route; see [`warnings`].
//! - `~ PATTERN` is for pages that show the output of one real run. Each expected line that matches the pattern is replaced by it, so
//!   the text in the place of its `<name>`s may vary.
//! - `# ` starts a comment.
//! - Other lines are like those of a `console` block, and can use the testbed's `hosts` and the functions of `functions.sh`.
//!
//! Routes and pages are read when the test runs. `KVORUM_E2E_ROUTE=/PATH/NAME` makes a test run `NAME.txt` instead of its own.

use std::env;
use std::path::Path;

use kvorum_e2e::warnings;

use super::read_repository_file;
use super::shell::Shell;
use super::transcript::{console_blocks, let_lines_vary, parse_block};

pub(super) const DIRECTORY: &str = "crates/e2e/tests/tools/manual/routes";

pub(super) fn run(name: &str, shell: Shell) {
    let name = env::var("KVORUM_E2E_ROUTE").unwrap_or_else(|_| name.to_owned());
    let route: &'static str = read_route(&name).leak();
    let patterns = route.lines().filter_map(|line| line.strip_prefix("? "));
    warnings::allow(&Vec::from_iter(patterns));
    let mut steps = parse_block(&expand(&name));
    for pattern in route.lines().filter_map(|line| line.strip_prefix("~ ")) {
        let is_used = let_lines_vary(&mut steps, pattern);
        assert!(is_used, "no expected line matches {pattern}");
    }
    shell.run(&steps);
}

/// Returns the route with the pages' blocks in place of the references to them.
pub(super) fn expand(name: &str) -> String {
    let route = read_route(name);
    let lines = route.lines();
    let lines =
        lines.filter(|line| !line.is_empty() && !matches!(line.get(..2), Some("# " | "? " | "~ ")));
    let expanded = lines.map(|line| match line.strip_prefix("@ ") {
        Some(reference) => referenced_blocks(reference),
        None => format!("{line}\n"),
    });
    expanded.collect()
}

fn read_route(name: &str) -> String {
    read_repository_file(Path::new(DIRECTORY).join(format!("{name}.txt")))
}

fn referenced_blocks(reference: &str) -> String {
    let mut parts = reference.split(": ");
    let page = read_repository_file(format!("docs/manual/{}", parts.next().unwrap_or_default()));
    let mut blocks = console_blocks(&page);
    if let Some(section) = parts.next() {
        blocks.retain(|(heading, _)| heading == section);
    }
    if let Some(number) = parts.next() {
        let number: usize = number.parse().expect("the third part is a number");
        blocks = Vec::from_iter(blocks.into_iter().nth(number - 1));
    }
    assert!(!blocks.is_empty(), "no commands at {reference}");
    blocks.into_iter().map(|(_, block)| block).collect()
}
