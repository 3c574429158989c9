//! Checks that a test proves each row of docs/compatibility.md.
//!
//! A row is `| subject | note |`. [`TESTS_FILE`] lists the test functions for each subject, also for those that are no
//! difference. `tidy` checks that they exist, and a full test run checks that they ran.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};

use crate::root;
use crate::source::Source;

const TESTS_FILE: &str = "xtask/compat-tests.txt";

/// Reports docs/compatibility.md rows without a test, tests without a row, and tests that do not exist.
pub(crate) fn find_row_and_test_mismatches(sources: &[Source]) -> Result<Vec<String>> {
    let functions = sources
        .iter()
        .flat_map(|source| function_names(&source.text))
        .collect();
    let list = read_file(TESTS_FILE)?;
    let mut findings = match_rows_with_tests(&read_file("docs/compatibility.md")?, &list);
    findings.extend(absent_tests(&list, &functions, "does not exist"));
    Ok(findings)
}

/// Reports listed tests that are not in `ran`, which holds the program and path of each test.
pub(crate) fn find_listed_tests_not_run(ran: &[String]) -> Result<Vec<String>> {
    let functions = ran.iter().map(|path| test_function_name(path)).collect();
    let list = read_file(TESTS_FILE)?;
    Ok(absent_tests(&list, &functions, "did not run"))
}

fn read_file(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).with_context(|| format!("cannot read {path}"))
}

fn match_rows_with_tests(page: &str, list: &str) -> Vec<String> {
    let mut tests = tests_by_subject(list);
    let mut findings = Vec::new();
    for row in page.lines().filter_map(|line| line.strip_prefix("| ")) {
        let mut cells = row.split(" |").map(str::trim);
        let subject = cells.next().unwrap_or_default();
        let needs_test = subject != "subject" && !cells.any(|it| it.starts_with("Missing."));
        if tests.remove(subject).is_none() && needs_test {
            findings.push(format!(
                "docs/compatibility.md: {subject}: this row has no test listed in {TESTS_FILE}"
            ));
        }
    }
    tests.retain(|subject, _| !subject.starts_with(['=', '+']));
    for subject in tests.keys() {
        findings.push(format!(
            "{TESTS_FILE}: {subject}: this entry has no row in docs/compatibility.md"
        ));
    }
    findings
}

fn absent_tests(list: &str, present: &BTreeSet<&str>, problem: &str) -> Vec<String> {
    let tests: BTreeSet<&str> = tests_by_subject(list).into_values().flatten().collect();
    tests
        .difference(present)
        .map(|test| format!("{TESTS_FILE}: {test} {problem}"))
        .collect()
}

fn tests_by_subject(list: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut tests: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut subject = "";
    for line in list.lines() {
        match line.strip_prefix(' ') {
            Some(test) => tests.entry(subject).or_default().push(test.trim()),
            None => subject = line,
        }
    }
    tests
}

/// `on_each_server!` turns a function into a module with one test per server. Only the run on Kvorum counts.
fn test_function_name(path: &str) -> &str {
    let mut variants = ["::kvorum", "::seaweedfs"].into_iter();
    let path = variants
        .find_map(|it| path.strip_suffix(it))
        .unwrap_or(path);
    path.rsplit([':', ' ']).next().unwrap_or(path)
}

fn function_names(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| {
        let line = line.trim_start();
        let line = line.strip_prefix("async ").unwrap_or(line);
        line.strip_prefix("fn ")?.split(['(', '<']).next()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compat_md_check_credits_only_the_kvorum_variant_of_a_test() {
        assert_eq!(test_function_name("config::tests::flag"), "flag");
        assert_eq!(test_function_name("e2e::api page::kvorum"), "page");
        assert_eq!(test_function_name("page::official"), "official");
    }

    #[test]
    fn compat_check_reports_unmatched_rows_and_tests() {
        let page = "| subject | note |\n| a | x |\n| b | x |\n| c | Missing. x |";
        let list = "# Heading\na\n    one\nb\ne\n    two\n= f\n    one\n";
        assert_eq!(
            match_rows_with_tests(page, list),
            [
                "docs/compatibility.md: b: this row has no test listed in xtask/compat-tests.txt",
                "xtask/compat-tests.txt: e: this entry has no row in docs/compatibility.md",
            ]
        );
        assert_eq!(
            absent_tests(list, &["one"].into(), "did not run"),
            ["xtask/compat-tests.txt: two did not run"]
        );
    }
}
