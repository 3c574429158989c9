//! Parses `console` blocks into commands and their expected output.
//!
//! A command follows a prompt: `$ ` for the operator's machine, `m1$ ` or `m2,m3$ ` for hosts, and `all$ ` for m1 to m3.
//! It continues after a trailing `\`, from `do` to `done`, through the body of a function, and from `<<END` or `<<'END'` to `END`.
//! All other lines are its standard output and standard error:
//!
//! - A line `...` matches any number of lines, and `<name>` any text within a line. Later commands can use that `<name>`.
//! - Blank lines and the amount of whitespace are ignored.
//! - The command must fail if the last line starts with `Error:`, and succeed otherwise.
//! - A last line `^C` stops the command once it has printed the lines before.

use std::collections::BTreeMap;

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd, TextMergeStream};

/// Line endings that open a multi-line command, and the lines that close it.
const DELIMITERS: [(&str, &str); 4] = [
    ("; do", "done"),
    ("() {", "}"),
    ("<<END", "END"),
    ("<<'END'", "END"),
];

/// A command and the output that the page shows for it.
#[derive(Clone, Default)]
pub(crate) struct Step {
    /// `None` for the operator's machine.
    pub(crate) host: Option<String>,
    pub(crate) command: String,
    pub(crate) expected: Vec<String>,
    pub(crate) is_interrupted: bool,
}

impl Step {
    /// Whether the command behaved as the page says. If so, notes the text of its placeholders.
    pub(crate) fn accepts(
        &self,
        output: &[String],
        succeeded: bool,
        placeholders: &mut Placeholders,
    ) -> bool {
        let must_fail = self
            .expected
            .last()
            .is_some_and(|line| line.starts_with("Error:"));
        succeeded != must_fail
            && placeholders.match_lines(
                &collapse_whitespace_and_drop_blank_lines(&self.expected),
                &collapse_whitespace_and_drop_blank_lines(output),
            )
    }
}

/// The text that each `<name>` has last stood for.
#[derive(Default)]
pub(crate) struct Placeholders(BTreeMap<String, String>);

impl Placeholders {
    pub(crate) fn fill_in(&self, command: &str) -> String {
        let fill = |command: String, (name, text): (_, &String)| {
            command.replace(&format!("<{name}>"), text)
        };
        self.0.iter().fold(command.to_owned(), fill)
    }

    fn match_lines(&mut self, patterns: &[String], lines: &[String]) -> bool {
        match (patterns, lines) {
            ([], _) => lines.is_empty(),
            ([first, rest @ ..], _) if first == "..." => {
                (0..=lines.len()).any(|skipped| self.match_lines(rest, &lines[skipped..]))
            }
            ([first, rest @ ..], [line, later @ ..]) => {
                self.match_line(first, line) && self.match_lines(rest, later)
            }
            (_, []) => false,
        }
    }

    fn match_line(&mut self, pattern: &str, line: &str) -> bool {
        if let Some((prefix, placeholder)) = pattern.split_once('<')
            && let Some((name, suffix)) = placeholder.split_once('>')
            && let Some(rest) = line.strip_prefix(prefix)
        {
            let mut splits = (0..=rest.len()).filter_map(|end| rest.split_at_checked(end));
            let Some((text, _)) = splits.find(|(_, tail)| self.match_line(suffix, tail)) else {
                return false;
            };
            self.0.insert(name.to_owned(), text.to_owned());
            return true;
        }
        pattern == line
    }
}

/// Replaces each expected line that matches `pattern` by the pattern. Returns whether there was one.
pub(crate) fn let_lines_vary(steps: &mut [Step], pattern: &str) -> bool {
    let mut is_used = false;
    for line in steps.iter_mut().flat_map(|step| &mut step.expected) {
        if Placeholders::default().match_line(pattern, &collapse_whitespace(line)) {
            pattern.clone_into(line);
            is_used = true;
        }
    }
    is_used
}

/// Returns the text of each `console` block, after the heading above it.
pub(crate) fn console_blocks(markdown: &str) -> Vec<(String, String)> {
    let (mut blocks, mut heading) = (Vec::new(), String::new());
    let mut events = TextMergeStream::new(Parser::new(markdown));
    while let Some(event) = events.next() {
        match event {
            Event::Start(Tag::Heading { .. }) => {
                let parts = events.by_ref();
                let parts = parts.take_while(|it| !matches!(it, Event::End(TagEnd::Heading(_))));
                let texts = parts.filter_map(|part| match part {
                    Event::Text(text) | Event::Code(text) => Some(text.into_string()),
                    _ => None,
                });
                heading = texts.collect();
            }
            Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(kind))) if &*kind == "console" => {
                if let Some(Event::Text(block)) = events.next() {
                    blocks.push((heading.clone(), block.into_string()));
                }
            }
            _ => {}
        }
    }
    blocks
}

/// A command for several hosts becomes one step for each.
pub(crate) fn parse_block(block: &str) -> Vec<Step> {
    let mut commands: Vec<(&str, Step)> = Vec::new();
    let mut lines = block.lines();
    while let Some(line) = lines.next() {
        if let Some((hosts, first)) = split_prompt(line) {
            let command = read_multiline_command(first, &mut lines);
            commands.push((
                hosts,
                Step {
                    command,
                    ..Step::default()
                },
            ));
            continue;
        }
        let (_, step) = commands.last_mut().expect("a block starts with a command");
        match line {
            "^C" => step.is_interrupted = true,
            _ => step.expected.push(line.to_owned()),
        }
    }
    let mut steps = Vec::new();
    for (hosts, step) in commands {
        steps.extend(hosts.split(',').map(|host| Step {
            host: (!host.is_empty()).then(|| host.to_owned()),
            ..step.clone()
        }));
    }
    steps
}

fn split_prompt(line: &str) -> Option<(&str, &str)> {
    match line.split_once("$ ")? {
        ("all", command) => Some(("m1,m2,m3", command)),
        (hosts, command) => {
            let is_prompt = hosts
                .chars()
                .all(|it| "m,".contains(it) || it.is_ascii_digit());
            is_prompt.then_some((hosts, command))
        }
    }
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
        .map(|line| collapse_whitespace(line))
        .filter(|line| !line.is_empty())
        .collect()
}

fn collapse_whitespace(line: &str) -> String {
    Vec::from_iter(line.split_whitespace()).join(" ")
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
        let steps = parse_block(&format!("$ command\n{expected}"));
        let output: Vec<_> = actual.lines().map(str::to_owned).collect();
        assert_eq!(
            steps[0].accepts(&output, succeeded, &mut Placeholders::default()),
            accepted,
            "{expected:?}, {actual:?}"
        );
    }
}

#[test]
fn manual_transcript_passes_printed_text_to_later_commands_on_each_host() {
    let steps = parse_block("$ plan\n...\nuse <token>.\nm2,m3$ start <token> <input");
    let mut placeholders = Placeholders::default();
    let output = ["use less".to_owned(), "use 7-a.b.".to_owned()];
    assert!(steps[0].accepts(&output, true, &mut placeholders));
    let hosts = Vec::from_iter(steps.iter().map(|step| step.host.as_deref()));
    assert_eq!(hosts, [None, Some("m2"), Some("m3")]);
    assert_eq!(
        placeholders.fill_in(&steps[2].command),
        "start 7-a.b <input"
    );
}

#[test]
fn manual_transcript_lets_only_the_named_part_of_real_output_vary() {
    let mut steps = parse_block("$ command\nat  12:00  by ann\n2 keys");
    assert!(!let_lines_vary(&mut steps, "at <time> by bob"));
    assert!(let_lines_vary(&mut steps, "at <time> by ann"));
    for (output, accepted) in [
        (["at 13:07 by ann", "2 keys"], true),
        (["at 13:07 by bob", "2 keys"], false),
        (["at 12:00 by ann", "3 keys"], false),
    ] {
        let output = output.map(str::to_owned);
        let mut placeholders = Placeholders::default();
        assert_eq!(steps[0].accepts(&output, true, &mut placeholders), accepted);
    }
}
