//! The output of `doctor`.

use kvorum_cli::print_text;
use kvorum_findings::{Finding, Severity};
use serde_json::{Value, json};

use super::columns::escape;

pub(super) const LINE_WIDTH: usize = 80;
const INDENT: &str = "      ";

pub(crate) struct Examination<'a> {
    pub(crate) findings: &'a [Finding],
    /// The checks that covered at least one member and found nothing.
    pub(crate) passed: Vec<&'static str>,
    pub(crate) skipped: Vec<SkippedChecks>,
}

#[derive(serde::Serialize)]
pub(crate) struct SkippedChecks {
    pub(crate) members: Vec<String>,
    pub(crate) reason: String,
    pub(crate) checks: Vec<&'static str>,
}

pub(crate) fn print_examination(examination: &Examination<'_>, is_json: bool) {
    if is_json {
        return print_text(&kvorum_cli::json::escape_invisible(format!(
            "{}\n",
            to_json(examination)
        )));
    }
    let mut text = String::new();
    for finding in examination.findings {
        let label = match finding.severity {
            Severity::Fail => "FAIL  ",
            Severity::Warn => "WARN  ",
            Severity::Note => "NOTE  ",
        };
        text += &wrap(
            label,
            &format!("{} [{}]", finding.summary.english, finding.id),
        );
        text += &wrap(INDENT, &finding.remedy.english);
        for command in &finding.commands {
            text += &format!("{INDENT}  etcdctl {command}\n");
        }
    }
    text += &describe_skipped(&examination.skipped);
    text += &match examination.passed.len() {
        0 => String::new(),
        1 => "1 check passed.\n".to_owned(),
        count => format!("{count} checks passed.\n"),
    };
    print_text(&text);
}

pub(super) fn describe_skipped(skipped: &[SkippedChecks]) -> String {
    let describe = |it: &SkippedChecks| {
        wrap(
            "SKIP  ",
            &format!("On {} ({}):", it.members.join(", "), it.reason),
        ) + &wrap(INDENT, &it.checks.join(", "))
    };
    skipped.iter().map(describe).collect()
}

fn to_json(examination: &Examination<'_>) -> Value {
    let findings = examination.findings.iter().map(|it| {
        json!({
            "id": it.id,
            "severity": it.severity,
            "member": it.member,
            "summary": it.summary.english,
            "remedy": it.remedy.english,
            "commands": Value::from_iter(it.commands.iter().map(|words| format!("etcdctl {words}"))),
        })
    });
    json!({ "findings": Value::from_iter(findings), "passed": examination.passed, "skipped": examination.skipped })
}

/// Escapes `text` and breaks it into lines. The first starts with `label`, and the others are indented as far.
pub(crate) fn wrap(label: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').map(|word| escape(word.as_bytes())) {
        match lines.last_mut() {
            Some(line) if label.len() + line.len() + word.len() < LINE_WIDTH => {
                *line += &format!(" {word}");
            }
            _ => lines.push(word),
        }
    }
    format!(
        "{label}{}\n",
        lines.join(&format!("\n{:1$}", "", label.len()))
    )
}
