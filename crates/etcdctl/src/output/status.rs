//! The output of `status`.

use kvorum_cli::{json, print_text};
use kvorum_findings::{Health, MemberOverview, Overview, Seconds};
use serde_json::json;
use unicode_width::UnicodeWidthStr as _;

use super::columns::{column_widths, escape, format_bytes, format_count, render_columns};
use super::findings::{LINE_WIDTH, SkippedChecks, describe_skipped, wrap};

/// The answer to `--can-stop`.
pub(crate) struct StopVerdict {
    pub(crate) name: String,
    pub(crate) obstacle: Option<String>,
}

pub(crate) fn print_status(
    overview: &Overview,
    skipped: &[SkippedChecks],
    verdict: Option<&StopVerdict>,
    is_json: bool,
) {
    if is_json {
        let mut object = json!(overview);
        object["healthy"] = overview.is_healthy().into();
        object["problem"] = json!(overview.problems.first());
        object["skipped"] = json!(skipped);
        if let Some(StopVerdict { name, obstacle }) = verdict {
            object["can_stop"] =
                json!({ "name": name, "safe": obstacle.is_none(), "reason": obstacle });
        }
        return print_text(&json::escape_invisible(format!("{object}\n")));
    }
    let mut text = render_members(&overview.members) + &describe_skipped(skipped);
    text += &match overview.can_lose {
        None if overview.may_have_quorum() => {
            "Too few voters are known to be healthy, but writes may still work.\n".to_owned()
        }
        None => "Too few voters are healthy for writes.\n".to_owned(),
        Some(0) => "The cluster cannot lose any voter.\n".to_owned(),
        Some(1) => "The cluster can lose 1 voter.\n".to_owned(),
        Some(count) => format!("The cluster can lose {count} voters.\n"),
    };
    if overview
        .members
        .iter()
        .any(|it| it.health == Health::Unseen)
    {
        text += "An unseen member gives this tool no answer, so it is not counted.\n";
    }
    text.extend(overview.members.iter().filter_map(|it| {
        let (name, size) = (escape(it.name.as_bytes()), format_bytes(it.snapshot_bytes?));
        Some(format!("{name} has received {size} of a snapshot.\n"))
    }));
    text.extend(overview.trials.iter().map(|it| wrap("Trial: ", it)));
    for problem in &overview.problems {
        text += &wrap("Problem: ", problem);
    }
    text += &match verdict {
        Some(StopVerdict {
            name,
            obstacle: None,
        }) => wrap("", &format!("It is safe to stop {name}.")),
        Some(StopVerdict {
            name,
            obstacle: Some(reason),
        }) => wrap("", &format!("Do not stop {name}: {reason}.")),
        None if overview.is_healthy() => String::new(),
        None if overview.is_healthy_where_seen() => {
            "To see all members, put an address of each into --endpoints.\n".to_owned()
        }
        None => "For the causes and remedies, run `etcdctl doctor`.\n".to_owned(),
    };
    print_text(&text);
}

/// Says what keeps `--wait` from ending.
pub(crate) fn describe_wait(overview: &Overview) -> String {
    let unwell = overview.members.iter().filter(|it| it.health != Health::Ok);
    let unwell = unwell.map(|it| format!("{} ({})", it.name, word(&json!(it.health))));
    let unwell = Vec::from_iter(unwell).join(", ");
    match overview.problems.first() {
        _ if !unwell.is_empty() => escape(unwell.as_bytes()),
        Some(problem) => escape(problem.as_bytes()),
        None => "too few voters would be left".to_owned(),
    }
}

fn word(value: &serde_json::Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn render_members(members: &[MemberOverview]) -> String {
    let known = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let headings = ["NAME", "ROLE", "HEALTH", "RELEASE", "LAG", "SIZE", "BACKUP"];
    let mut rows = vec![Vec::from(headings.map(str::to_owned))];
    rows.extend(members.iter().map(|it| {
        vec![
            escape(it.name.as_bytes()),
            word(&json!(it.role)),
            word(&json!(it.health)),
            known(it.release.as_ref().map(|it| escape(it.as_bytes()))),
            known(it.lag.map(format_count)),
            known(it.size_bytes.map(format_bytes)),
            known(it.backup_age_seconds.map(|age| Seconds(age).to_string())),
        ]
    }));
    let others: usize = column_widths(&rows)[1..].iter().map(|it| it + 2).sum();
    let name_width = LINE_WIDTH.saturating_sub(others);
    for row in &mut rows {
        row[0] = shorten_in_the_middle(&row[0], name_width.max(headings[0].len()));
    }
    render_columns(&rows, 0)
}

/// Host names differ at their start, and the names of pods at their end.
fn shorten_in_the_middle(name: &str, width: usize) -> String {
    if name.width() <= width {
        return name.to_owned();
    }
    let half = (width - "..".len()) / 2;
    let cuts = || name.char_indices().map(|(at, _)| name.split_at(at));
    let start = cuts()
        .map(|it| it.0)
        .take_while(|it| it.width() <= half)
        .last();
    let end = cuts()
        .rev()
        .map(|it| it.1)
        .take_while(|it| it.width() <= half)
        .last();
    format!("{}..{}", start.unwrap_or_default(), end.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::shorten_in_the_middle;

    #[test]
    fn long_names_keep_both_ends() {
        for (name, short) in [
            ("m1", "m1"),
            ("0123456789", "0123456789"),
            ("0123456789abc", "0123..9abc"),
            ("一二三四五六七", "一二..六七"),
        ] {
            assert_eq!(shorten_in_the_middle(name, 10), short);
        }
    }
}
