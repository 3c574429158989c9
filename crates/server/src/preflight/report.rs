//! The text or JSON that `--kvorum-check` prints. `docs/formats/check.md` describes the JSON.

use std::fmt;

use kvorum_config::Problem;
use kvorum_embed::binary::PreviewedStep;
use kvorum_logging::LogLine;
use serde_json::{Value, json};

/// The fields that say what a warning about the settings refers to.
const WARNING_FIELDS: [&str; 11] = [
    "problem",
    "settings",
    "flag",
    "gate",
    "key",
    "variable-name",
    "environment-variable",
    "data-dir",
    "urls",
    "reason",
    "error",
];

#[derive(Default)]
pub(super) struct Report {
    pub(super) warnings: Vec<LogLine>,
    /// What the next start does, if there is no problem.
    pub(super) steps: Vec<PreviewedStep>,
    pub(super) settings: Vec<Problem>,
    /// `None` if they could not be checked, and likewise the data.
    pub(super) certificates: Option<Vec<Problem>>,
    pub(super) data: Option<Vec<Problem>>,
    /// The position in `settings` of the problem that the backup is out of reach. The member starts all the same.
    pub(super) backup_problem: Option<usize>,
    pub(super) unknown_variables: Vec<String>,
    /// This and the following fields are those of [`kvorum_embed::binary::StartPreview`].
    pub(super) refusal: Option<&'static str>,
    pub(super) restored_revision: Option<i64>,
    pub(super) restore_waits_for: Vec<String>,
    pub(super) do_settings_contradict_data: bool,
}

impl Report {
    /// Adds a problem of the settings.
    pub(super) fn add(&mut self, description: String, remedy: &str) {
        self.settings.push(Problem::new(description, remedy));
    }

    fn areas(&self) -> [(&str, Option<&[Problem]>); 3] {
        [
            ("settings", Some(&self.settings)),
            ("certificates", self.certificates.as_deref()),
            ("data", self.data.as_deref()),
        ]
    }

    pub(super) fn has_problems(&self) -> bool {
        self.problem_count() > 0
    }

    pub(super) fn to_json(&self) -> Value {
        // The settings come first, so a position among them is also one among all problems.
        let problems = self
            .areas()
            .into_iter()
            .flat_map(|(area, found)| found.into_iter().flatten().map(move |it| (area, it)));
        let problems = problems.enumerate().map(|(at, (area, it))| {
            let area = if self.backup_problem == Some(at) {
                "backup"
            } else {
                area
            };
            json!({"area": area, "description": it.description, "remedy": it.remedy})
        });
        let steps = self
            .steps
            .iter()
            .map(|it| json!({"name": it.name, "text": it.text}));
        json!({
            "format": "kvorum-check 1",
            "problems": Value::from_iter(problems),
            "warnings": Value::from_iter(self.warnings.iter().map(warning_text)),
            "steps": Value::from_iter(steps),
            "refusal": self.refusal,
            "restored_revision": self.restored_revision,
            "restore_waits_for": self.restore_waits_for,
            "settings_contradict_data": self.do_settings_contradict_data,
            "unknown_variables": self.unknown_variables,
        })
    }

    fn problem_count(&self) -> usize {
        let checked = self.areas().into_iter().filter_map(|(_, found)| found);
        checked.map(<[_]>::len).sum()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for warning in &self.warnings {
            writeln!(f, "warning: {}", on_one_line(&warning_text(warning)))?;
        }
        for (area, problems) in self.areas() {
            match problems {
                None => writeln!(f, "{area}: not checked")?,
                Some([]) => writeln!(f, "{area}: ok")?,
                Some(problems) => {
                    writeln!(f, "{area}:")?;
                    for problem in problems {
                        writeln!(f, "  problem: {}", on_one_line(&problem.description))?;
                        writeln!(f, "   remedy: {}", on_one_line(&problem.remedy))?;
                    }
                }
            }
        }
        for step in self.steps.iter().filter(|_| !self.has_problems()) {
            writeln!(f, "next start: the member {}", on_one_line(&step.text))?;
        }
        match self.problem_count() {
            0 => writeln!(f, "no problems found"),
            1 => writeln!(f, "1 problem found"),
            count => writeln!(f, "{count} problems found"),
        }
    }
}

fn warning_text(line: &LogLine) -> String {
    let mut parts = vec![line.message().to_owned()];
    for value in WARNING_FIELDS
        .iter()
        .filter_map(|name| line.field_value(name))
    {
        let items = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        let texts: Vec<_> = items.iter().filter_map(|item| item.as_str()).collect();
        parts.push(texts.join(", "));
    }
    parts.join(": ")
}

/// Escapes control characters, so that a path or value cannot forge a line of the report.
fn on_one_line(text: &str) -> String {
    let mut line = String::new();
    for character in text.chars() {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}
