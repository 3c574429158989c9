//! The `top` command. Each member counts for itself; this merges their rates.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::Duration;

use bytes::Bytes;
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, go, print_text};
use kvorum_client::Error;
use kvorum_proto::etcdserverpb::Member;
use kvorum_proto::ids::MemberId;
use kvorum_proto::kvorumpb::top_request::{Grouping, Order};
use kvorum_proto::kvorumpb::{FilteredTopRequest, TopRequest, TopResponse, TopRow};
use tokio::task::JoinSet;

use super::members::{Target, is_unimplemented, list_members};
use super::{row_limit, u32_flag};
use crate::output::columns::escape;
use crate::output::insight::{InsightPrinter, Load, Rates};
use crate::run::load_settings;

const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub(crate) async fn top(mut line: ParsedArgs) -> Result<(), CommandError> {
    let settings = load_settings(&mut line).await?;
    let request = parse_request(&line)?;
    let printer = InsightPrinter::new(settings.printer)?;
    let repeats = !line.bool_flag("once") && !printer.is_json() && std::io::stdout().is_terminal();
    let is_cluster = line.bool_flag("cluster");
    let members = match list_members(&settings).await {
        // A learner counts its requests, but lists no members.
        Err(error) if !is_cluster && error.message().contains("not supported for learner") => {
            Vec::new()
        }
        members => members?,
    };
    // A gRPC proxy lists itself in the place of the members.
    if is_cluster && members.iter().any(|it| it.id == 0) {
        return Err(CommandError::error(
            "a proxy hides the members; give their own endpoints, or leave out --cluster",
        ));
    }
    let filtered = FilteredTopRequest {
        top: Some(request.clone()),
        prefix: line.bytes_flag("prefix").into(),
        client: line.bytes_flag("client").into(),
    };
    let mut quit = std::pin::pin!(async {
        match repeats {
            true => crate::keyboard::wait_for_quit().await,
            false => std::future::pending().await,
        }
    });
    let targets = Target::list(&settings, if is_cluster { &members } else { &[] })?;
    let timeout = line.duration_flag("interval") + line.duration_flag("command-timeout");
    loop {
        let ask = |target: &Target| ask_member(target.clone(), filtered.clone(), timeout);
        let answers = tokio::select! {
            answers = targets.iter().map(ask).collect::<JoinSet<_>>().join_all() => answers,
            () = &mut quit => return Ok(()),
        };
        let mut load = merge(answers, &members, request.sort());
        if load.seen.is_empty() {
            let reasons = load
                .not_seen
                .iter()
                .map(|(name, reason)| format!("\n{}: {reason}", escape(name.as_bytes())));
            return Err(CommandError::error(format!(
                "no member has counted its requests{}",
                reasons.collect::<String>()
            )));
        }
        load.rows.truncate(row_limit(&line));
        if repeats {
            print_text(CLEAR_SCREEN);
        }
        printer.print_load(&load, &request);
        if !repeats {
            return Ok(());
        }
    }
}

fn parse_request(line: &ParsedArgs) -> Result<TopRequest, CommandError> {
    let [] = line.exact_arguments("top takes only flags, as in `top --by prefix`")?;
    let word = |flag| line.string_flag(flag).trim().to_uppercase();
    let invalid = |flag, expected| {
        let given = go::quote(line.string_flag(flag).as_bytes());
        CommandError::bad_arguments(format!("invalid --{flag} {given}: expected {expected}"))
    };
    let by = Grouping::from_str_name(&word("by"))
        .ok_or_else(|| invalid("by", "client, key or prefix"))?;
    let sort =
        Order::from_str_name(&word("sort")).ok_or_else(|| invalid("sort", "requests or bytes"))?;
    if by != Grouping::Prefix && (line.is_flag_set("depth") || line.is_flag_set("separator")) {
        return refuse("--depth and --separator need --by prefix");
    }
    let milliseconds @ 1..=60_000 = line.duration_flag("interval").as_millis() else {
        return refuse("--interval must be between 1ms and 1m");
    };
    Ok(TopRequest {
        duration_ms: milliseconds as u32,
        by: by.into(),
        sort: sort.into(),
        separator: line.bytes_flag("separator").into(),
        depth: u32_flag(line, "depth"),
        // A row that leads on no member may still lead in their sum.
        limit: 0,
    })
}

/// An error has the endpoint and the reason.
type Answer = Result<TopResponse, (String, String)>;

async fn ask_member(target: Target, request: FilteredTopRequest, timeout: Duration) -> Answer {
    let failed = |reason: String| (target.endpoint.clone(), reason);
    let client = target
        .connect()
        .await
        .map_err(|_| failed("unreachable".to_owned()))?;
    let client = client.with_timeout(timeout);
    let answer = client
        .call_method("/kvorumpb.Insight/FilteredTop", &request)
        .await;
    answer.map_err(|error: Error| match is_unimplemented(&error) {
        true => failed("needs Kvorum, without a proxy's --namespace".to_owned()),
        false => failed(error.to_string()),
    })
}

fn merge(answers: Vec<Answer>, members: &[Member], sort: Order) -> Load {
    let name_of = |id: u64| {
        let member = members
            .iter()
            .find(|member| member.id == id && !member.name.is_empty());
        member.map_or_else(|| MemberId(id).to_string(), |member| member.name.clone())
    };
    let (mut load, mut rows) = (Load::default(), BTreeMap::<Bytes, Rates>::new());
    let (mut counted, mut failures) = (BTreeSet::new(), Vec::new());
    for answer in answers {
        match answer {
            Err(failure) => failures.push(failure),
            // Two endpoints may lead to one member.
            Ok(top) if counted.insert(top.header.unwrap_or_default().member_id) => {
                add_rates(
                    &mut load.total,
                    &top.total.unwrap_or_default(),
                    top.duration_ms,
                );
                for row in top.rows {
                    add_rates(
                        rows.entry(row.name.clone()).or_default(),
                        &row,
                        top.duration_ms,
                    );
                }
            }
            Ok(_) => {}
        }
    }
    load.seen = counted.iter().copied().map(name_of).collect();
    for member in members
        .iter()
        .filter(|member| !counted.contains(&member.id))
    {
        let is_own = |(endpoint, _): &(String, _)| {
            member
                .client_ur_ls
                .iter()
                .any(|url| url.ends_with(endpoint))
        };
        let reason = match failures.iter().position(is_own) {
            Some(index) => failures.remove(index).1,
            None if member.client_ur_ls.is_empty() => "not started".to_owned(),
            None => "its URL is not in --endpoints; add --cluster".to_owned(),
        };
        load.not_seen.insert(name_of(member.id), reason);
    }
    load.not_seen.extend(failures);
    let rank = |rates: &Rates| match sort {
        Order::Requests => rates.reads + rates.writes,
        Order::Bytes => rates.received_bytes + rates.sent_bytes,
    };
    load.rows = Vec::from_iter(rows);
    load.rows
        .sort_by(|(_, a), (_, b)| rank(b).total_cmp(&rank(a)));
    load
}

fn add_rates(rates: &mut Rates, row: &TopRow, milliseconds: u32) {
    let per_second = |count: u64| count as f64 * 1000.0 / f64::from(milliseconds.max(1));
    rates.reads += per_second(row.reads);
    rates.writes += per_second(row.writes);
    rates.received_bytes += per_second(row.received_bytes);
    rates.sent_bytes += per_second(row.sent_bytes);
}
