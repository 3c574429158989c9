//! The output of `doctor --slow`.

use kvorum_cli::json::base64;
use kvorum_cli::print_text;
use kvorum_findings::Seconds;
use kvorum_findings::report::{SlowReport, SlowRequest};
use serde_json::{Value, json};

use super::columns::escape;
use super::findings::wrap;

const STAGES: [&str; 5] = ["queue", "wal", "quorum", "apply", "reply"];
const SHOWN_REQUESTS: usize = 10;

/// `seen` and `unseen` have the members' names, with their reports or the reasons why there are none.
pub(crate) fn print_slow_requests(
    seen: &[(String, SlowReport)],
    unseen: &[(String, String)],
    is_json: bool,
) {
    let requests = seen
        .iter()
        .flat_map(|(name, report)| report.requests.iter().map(move |it| (name, it)));
    let mut requests = Vec::from_iter(requests);
    requests.sort_by(|a, b| a.1.age.total_cmp(&b.1.age));
    if is_json {
        let requests = Value::from_iter(requests.iter().map(|(name, it)| to_json(name, it)));
        let unseen = Value::from_iter(
            unseen
                .iter()
                .map(|(name, reason)| json!({ "member": name, "reason": reason })),
        );
        return print_text(&format!(
            "{}\n",
            json!({ "requests": requests, "not_seen": unseen })
        ));
    }
    let mut text = String::new();
    if requests.is_empty() {
        let threshold = 1000.0 * seen.iter().map(|it| it.1.threshold).fold(0.0, f32::max);
        text +=
            &format!("No request has taken over {threshold:.0} ms since the members started.\n");
    } else {
        text += &format_row("TOTAL", &STAGES.map(str::to_uppercase), "REQUEST");
    }
    for (name, request) in requests.iter().take(SHOWN_REQUESTS) {
        text += &format_request(name, request);
    }
    if requests.len() > SHOWN_REQUESTS {
        text += &format!(
            "These are the newest {SHOWN_REQUESTS} of {}; -w json lists all.\n",
            requests.len()
        );
    }
    print_text(&(text + &describe_unseen(unseen)));
}

pub(crate) fn describe_unseen(unseen: &[(String, String)]) -> String {
    unseen
        .iter()
        .map(|(name, reason)| wrap("Not seen: ", &format!("{name} ({reason})")))
        .collect()
}

fn format_request(member: &str, request: &SlowRequest) -> String {
    let milliseconds = |seconds: f32| format!("{:.0}", 1000.0 * seconds);
    let stages = request
        .stages
        .unwrap_or_default()
        .map(|time| time.map_or("-".to_owned(), milliseconds));
    let key = request.key.as_deref().map(escape).unwrap_or_default();
    let total = format!("{} ms", milliseconds(request.duration));
    let remote = request.remote.as_deref().unwrap_or("-");
    let mut details = format!("{} ago on {member} from {remote}", Seconds(request.age));
    if request.code != "OK" {
        details += &format!(", {}", request.code);
    }
    format_row(
        &total,
        &stages,
        format!("{} {key}", request.method).trim_end(),
    ) + &wrap(&" ".repeat(10), &details)
}

fn format_row(
    total: &str,
    [queue, wal, quorum, apply, reply]: &[String; 5],
    request: &str,
) -> String {
    format!("{total:>8} {queue:>6} {wal:>6} {quorum:>7} {apply:>6} {reply:>6}  {request}\n")
}

fn to_json(member: &str, request: &SlowRequest) -> Value {
    let key = request.key.as_deref().map(base64);
    json!({
        "member": member,
        "age_seconds": request.age,
        "method": request.method,
        "key": key.as_deref().map(|quoted| quoted.trim_matches('"')),
        "remote": request.remote,
        "code": request.code,
        "total_seconds": request.duration,
        "stage_seconds": request.stages.map(|times| Value::from_iter(STAGES.into_iter().zip(times))),
    })
}
