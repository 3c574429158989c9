//! Parses `console` blocks into commands and their expected output.
//!
//! A command follows `$ `. It continues after a trailing `\`, from `do` to `done`, from `{` to `}`, and from `<<'END'` to `END`.
//! All other lines are its standard output and standard error:
//!
//! - A line `...` matches any number of lines, and `<name>` any text within a line.
//! - Blank lines and the amount of whitespace are ignored.
//! - The command must fail if the last line starts with `Error:`, and succeed otherwise.
//! - A last line `^C` stops the command once it has printed the lines before.

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TextMergeStream};

/// Line endings that open a multi-line command, and the lines that close it.
const DELIMITERS: [(&str, &str); 3] = [("; do", "done"), ("{", "}"), ("<<'END'", "END")];

/// A command and the output that the page shows for it.
#[derive(Default)]
pub(crate) struct CommandWithExpectedOutput {
    pub(crate) command: String,
    pub(crate) expected: Vec<String>,
    pub(crate) is_interrupted: bool,
}

impl CommandWithExpectedOutput {
    /// Whether the command behaved as the page says.
    pub(crate) fn matches_output_and_status(&self, output: &[String], succeeded: bool) -> bool {
        let must_fail = self
            .expected
            .last()
            .is_some_and(|line| line.starts_with("Error:"));
        succeeded != must_fail
            && lines_match(
                &collapse_whitespace_and_drop_blank_lines(&self.expected),
                &collapse_whitespace_and_drop_blank_lines(output),
            )
    }
}

/// Returns the steps of all `console` blocks, in order.
pub(crate) fn parse(markdown: &str) -> Vec<CommandWithExpectedOutput> {
    let mut steps = Vec::new();
    let mut events = TextMergeStream::new(Parser::new(markdown));
    while let Some(event) = events.next() {
        if let Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language))) = event
            && &*language == "console"
            && let Some(Event::Text(block)) = events.next()
        {
            steps.extend(parse_block(&block));
        }
    }
    steps
}

/// Returns the steps between a heading below the title and the next one. Panics if there are none.
pub(crate) fn parse_section(markdown: &str, heading: &str) -> Vec<CommandWithExpectedOutput> {
    let section = markdown
        .split("\n##")
        .find(|text| text.trim_start_matches(['#', ' ']).lines().next() == Some(heading));
    let steps = parse(section.unwrap_or_default());
    assert!(
        !steps.is_empty(),
        "no commands under the heading {heading:?}"
    );
    steps
}

pub(crate) fn parse_block(block: &str) -> Vec<CommandWithExpectedOutput> {
    let mut steps = Vec::new();
    let mut lines = block.lines();
    while let Some(line) = lines.next() {
        if let Some(first) = line.strip_prefix("$ ") {
            steps.push(CommandWithExpectedOutput {
                command: read_multiline_command(first, &mut lines),
                ..CommandWithExpectedOutput::default()
            });
            continue;
        }
        let step = steps.last_mut().expect("a block starts with a command");
        match line {
            "^C" => step.is_interrupted = true,
            _ => step.expected.push(line.to_owned()),
        }
    }
    steps
}

fn read_multiline_command<'a>(first: &'a str, rest: &mut impl Iterator<Item = &'a str>) -> String {
    let delimiters = DELIMITERS.iter().find(|(open, _)| first.ends_with(open));
    let (mut lines, mut last) = (vec![first], first);
    while last.ends_with('\\') || delimiters.is_some_and(|(_, close)| last != *close) {
        last = rest
            .next()
            .unwrap_or_else(|| panic!("unfinished command: {first}"));
        lines.push(last);
    }
    lines.join("\n")
}

fn collapse_whitespace_and_drop_blank_lines(lines: &[String]) -> Vec<String> {
    lines
        .iter()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|line| !line.is_empty())
        .collect()
}

fn lines_match(patterns: &[String], lines: &[String]) -> bool {
    match patterns {
        [] => lines.is_empty(),
        [first, rest @ ..] if first == "..." => {
            (0..=lines.len()).any(|skipped| lines_match(rest, &lines[skipped..]))
        }
        [first, rest @ ..] => {
            lines.first().is_some_and(|line| line_matches(first, line))
                && lines_match(rest, &lines[1..])
        }
    }
}

fn line_matches(pattern: &str, line: &str) -> bool {
    if let Some((prefix, wildcard)) = pattern.split_once('<')
        && let Some((_, suffix)) = wildcard.split_once('>')
        && let Some(rest) = line.strip_prefix(prefix)
    {
        return (0..=rest.len())
            .filter_map(|skipped| rest.get(skipped..))
            .any(|tail| line_matches(suffix, tail));
    }
    pattern == line
}

#[test]
fn manual_transcript_rejects_wrong_output_or_exit_status() {
    // Expected output, actual output, whether the command succeeded, whether that is accepted.
    let cases = [
        ("a  b", " a b\n\n", true, true),
        ("a", "a", false, false),
        ("a", "ab", true, false),
        ("a", "a\nb", true, false),
        ("a\nb", "a", true, false),
        ("", "a", true, false),
        ("...\nb\n...", "a\na\nb", true, true),
        ("...\nb\n...", "a\nc", true, false),
        ("a <id>, b", "a │1, 2, b", true, true),
        ("a <id>, b", "a 1, c", true, false),
        ("a <id>", "a 1\n2", true, false),
        ("Error: a", "Error: a", false, true),
        ("Error: a", "Error: a", true, false),
    ];
    for (expected, actual, succeeded, accepted) in cases {
        let steps = parse(&format!("```console\n$ command\n{expected}\n```"));
        let output: Vec<_> = actual.lines().map(str::to_owned).collect();
        assert_eq!(
            steps[0].matches_output_and_status(&output, succeeded),
            accepted,
            "{expected:?}, {actual:?}"
        );
    }
}
