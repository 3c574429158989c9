//! Shell transcripts: each `$ command` must succeed and print the lines that follow it.
//!
//! A line `...` matches any number of lines. Blank lines and lines that start with `# ` are ignored.

use anyhow::{Context, Result, ensure};

/// A separator that the transcript script prints before and after each exit status.
const SEPARATOR: char = '\x1e';

pub(crate) struct Step<'a> {
    pub(crate) command: &'a str,
    expected: Vec<&'a str>,
}

/// Concatenates the `console` blocks of a Markdown page.
pub(crate) fn console_blocks(page: &str) -> String {
    page.split("```")
        .filter_map(|block| block.strip_prefix("console\n"))
        .collect()
}

pub(crate) fn parse(text: &str) -> Result<Vec<Step<'_>>> {
    let mut steps = Vec::new();
    for line in non_blank_lines(text).filter(|line| !line.starts_with("# ")) {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push(Step {
                command,
                expected: Vec::new(),
            }),
            None => steps
                .last_mut()
                .context("output before the first command")?
                .expected
                .push(line),
        }
    }
    ensure!(!steps.is_empty(), "transcript has no commands");
    Ok(steps)
}

/// Returns a script that runs the steps in one shell, and stops when a command fails.
pub(crate) fn to_script(steps: &[Step]) -> String {
    let report =
        format!("status=$?; printf '{SEPARATOR}%s{SEPARATOR}' $status; [ $status = 0 ] || exit");
    steps
        .iter()
        .map(|step| format!("{}\n{report}\n", step.command))
        .collect()
}

/// Checks the output of the script from [`to_script`].
pub(crate) fn verify(steps: &[Step], output: &str) -> Result<()> {
    verify_lines(steps, output, |expected, actual| expected == actual)
}

/// Like [`verify`], for real output with revisions, sizes and times, and the columns that they move. A word such
/// as `<token>` stands for any word.
pub(crate) fn verify_ignoring_numbers(steps: &[Step], output: &str) -> Result<()> {
    fn words(line: &str) -> impl Iterator<Item = &str> {
        let is_number = |word: &str| {
            word.chars()
                .all(|it| matches!(it, '0'..='9' | ',' | '.' | ':'))
        };
        let words = line.split_whitespace();
        words.map(move |word| if is_number(word) { "0" } else { word })
    }
    verify_lines(steps, output, |expected, actual| {
        let is_same =
            |(expected, actual): (&str, &str)| expected == actual || expected.starts_with('<');
        words(expected).count() == words(actual).count()
            && words(expected).zip(words(actual)).all(is_same)
    })
}

type IsSame = fn(&str, &str) -> bool;

fn verify_lines(steps: &[Step], output: &str, is_same: IsSame) -> Result<()> {
    let mut parts = output.split(SEPARATOR);
    let mut failures = String::new();
    for Step { command, expected } in steps {
        let actual: Vec<&str> = non_blank_lines(parts.next().unwrap_or_default()).collect();
        let status = parts.next().unwrap_or("none");
        if status != "0" || !lines_match(expected, &actual, is_same) {
            let (actual, expected) = (actual.join("\n"), expected.join("\n"));
            failures += &format!(
                "$ {command}\n{actual}\n-- exit status {status}; expected output:\n{expected}\n\n"
            );
        }
        if status != "0" {
            break;
        }
    }
    ensure!(failures.is_empty(), "{failures}");
    Ok(())
}

fn non_blank_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .map(str::trim_end)
        .filter(|line| !line.is_empty())
}

fn lines_match(expected: &[&str], actual: &[&str], is_same: IsSame) -> bool {
    match expected {
        [] => actual.is_empty(),
        ["...", rest @ ..] => {
            (0..=actual.len()).any(|skip| lines_match(rest, &actual[skip..], is_same))
        }
        [line, rest @ ..] => {
            actual.first().is_some_and(|first| is_same(line, first))
                && lines_match(rest, &actual[1..], is_same)
        }
    }
}

#[test]
fn transcript_check_reports_wrong_output_and_failed_commands() -> Result<()> {
    for (text, passes) in [
        ("$ seq 4\n1\n...\n4", true),
        ("$ seq 4\n...\n3", false),
        ("$ echo unexpected", false),
        ("$ false", false),
        ("$ exit 0", false),
    ] {
        let steps = parse(text)?;
        let output = std::process::Command::new("sh")
            .args(["-c", &to_script(&steps)])
            .output()?;
        assert_eq!(
            verify(&steps, str::from_utf8(&output.stdout)?).is_ok(),
            passes,
            "{text}"
        );
    }
    Ok(())
}
