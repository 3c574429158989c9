//! The result of a check, in words.

use std::fmt;

use serde::Serialize;

use crate::MemberFacts;
use crate::report::HexMemberId;

/// How urgent a finding is, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Requests fail, or will after one more fault.
    Fail,
    /// Someone should act soon.
    Warn,
    /// Nothing is wrong.
    Note,
}

/// Whether a member can be counted on, or else why not. Of several findings, the one that comes last here is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// It follows the leader, and has caught up.
    Ok,
    /// It has no memory for more data.
    FullMemory,
    /// It has no disk space for more data.
    FullDisk,
    /// It has not applied what the leader had a moment ago.
    Behind,
    /// It serves no clients yet.
    Starting,
    /// It has no leader, or another one than the others.
    NoLeader,
    /// It follows the leader, but its peers cannot reach it, or it reaches none of them.
    CutOff,
    /// It has stopped for `--kvorum-restore`.
    Restoring,
    /// It is fetching a peer's data in place of its own.
    Repairing,
    /// It waits to be added or promoted.
    Joining,
    /// Its disk hangs.
    Stalled,
    /// Its data differs from that of the others.
    Corrupt,
    /// Its peers reach it, but this tool does not.
    Unseen,
    /// It does not answer.
    Down,
}

/// A text in each of the dashboard's languages. It may quote names, so escape it for display.
#[derive(Clone, Debug, Serialize)]
pub struct Text {
    /// The text in English.
    pub english: String,
    /// The text in Simplified Chinese.
    pub chinese: String,
}

/// Formats a [`Text`] from two format strings.
macro_rules! text {
    ($english:literal, $chinese:literal $(,)?) => {
        $crate::Text {
            english: ::std::fmt::format(format_args!($english)),
            chinese: ::std::fmt::format(format_args!($chinese)),
        }
    };
}
pub(crate) use text;

/// One problem or event.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// The ID of the check that found it.
    pub id: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// `None` if it concerns the whole cluster.
    pub member: Option<HexMemberId>,
    /// What `status` shows for that member, if the finding keeps it from being counted on.
    #[serde(skip)]
    pub(crate) health: Option<Health>,
    /// What is the matter.
    pub summary: Text,
    /// What to do.
    pub remedy: Text,
    /// Arguments of `etcdctl` that carry out the remedy, one command each. Safe to paste into a shell.
    pub commands: Vec<String>,
}

impl Finding {
    pub(crate) fn new(severity: Severity, summary: Text, remedy: Text) -> Self {
        Self {
            id: "",
            severity,
            member: None,
            health: None,
            summary,
            remedy,
            commands: Vec::new(),
        }
    }

    pub(crate) fn about(mut self, member: &MemberFacts) -> Self {
        self.member = Some(member.id);
        self
    }

    pub(crate) fn with_health(mut self, health: Health) -> Self {
        self.health = Some(health);
        self
    }

    pub(crate) fn with_command(mut self, arguments: impl Into<String>) -> Self {
        self.commands.push(arguments.into());
        self
    }
}

/// Displays a duration in its largest unit that fits twice. `{:#}` gives Chinese.
#[derive(Clone, Copy, Debug)]
pub struct Seconds(pub f64);

pub(crate) const DAY_SECONDS: f64 = 86_400.0;

impl fmt::Display for Seconds {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [
            (DAY_SECONDS, "days", "天"),
            (3600.0, "hours", "小时"),
            (60.0, "min", "分钟"),
        ];
        let fitting = units.into_iter().find(|unit| self.0 >= 2.0 * unit.0);
        let (length, english, chinese) = fitting.unwrap_or((1.0, "s", "秒"));
        let unit = if formatter.alternate() {
            chinese
        } else {
            english
        };
        write!(formatter, "{} {unit}", (self.0 / length).round() as u64)
    }
}
