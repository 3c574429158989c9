//! The `endpoint`, `defrag`, `alarm` and `move-leader` commands.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/ep_command.go`, `defrag_command.go`, `alarm_command.go`,
//! `move_leader_command.go`.

use std::time::Instant;

use kvorum_client::{Client, Code, Error};
use kvorum_proto::etcdserverpb::{AlarmMember, AlarmType};
use kvorum_proto::ids::MemberId;
use tokio::task::JoinSet;

use super::member_name::resolve_member;
use super::{load_settings, load_settings_and_connect_with_timeout};
use crate::failure::{
    client_error_with_code, connection_failure, from_client_error, log_timeout_details,
};
use crate::output::{EndpointHealth, PrintableReply};
use crate::settings::{GlobalSettings, configured_endpoints};
use kvorum_cli::failure::{BAD_CONNECTION, ERROR};
use kvorum_cli::{CommandError, ParsedArgs, go, print_stderr, print_text};

/// The configured endpoints or, with `--cluster`, all members' client URLs.
async fn configured_or_cluster_endpoints(
    line: &ParsedArgs,
    settings: &GlobalSettings,
) -> Result<Vec<String>, CommandError> {
    if !line.bool_flag("cluster") {
        return Ok(configured_endpoints(line));
    }
    let members = settings
        .connect_with_timeout()
        .await?
        .member_list(true)
        .await
        .map_err(|error| {
            log_timeout_details(&error);
            let text = format!("failed to fetch endpoints from etcd cluster member list: {error}");
            CommandError::new(ERROR, text)
        })?;
    Ok(members
        .members
        .into_iter()
        .flat_map(|member| member.client_ur_ls)
        .collect())
}

pub(crate) async fn endpoint_health(mut line: ParsedArgs) -> Result<(), CommandError> {
    let settings = load_settings(&mut line).await?;
    let mut checks = JoinSet::new();
    for endpoint in configured_or_cluster_endpoints(&line, &settings).await? {
        let settings = settings.for_endpoint(&endpoint);
        // Health check results are listed in completion order.
        checks.spawn(async move { check_endpoint_read_and_alarms(&settings, endpoint).await });
    }
    let mut results = Vec::new();
    while let Some(health) = checks.join_next().await {
        results.push(health.map_err(|error| CommandError::error(error.to_string()))?);
    }
    let unhealthy = results.iter().any(|health| !health.error.is_empty());
    settings.printer.print(&PrintableReply::Health(results))?;
    if unhealthy {
        return Err(CommandError::error("unhealthy cluster"));
    }
    Ok(())
}

async fn check_endpoint_read_and_alarms(
    settings: &GlobalSettings,
    endpoint: String,
) -> EndpointHealth {
    let client = match log_in_to_endpoint(settings).await {
        Ok(client) => client,
        // A failed login or an invalid advertised URL only affects this endpoint.
        Err(failure) => {
            return EndpointHealth {
                endpoint,
                took: String::new(),
                error: failure.to_string(),
            };
        }
    };
    let started = Instant::now();
    let request = kvorum_proto::etcdserverpb::RangeRequest::for_key("health".into());
    let answer = client.range(&request).await;
    let took = go::format_duration(started.elapsed());
    let error = match answer {
        // "Permission denied" still proves that a quorum responded.
        Err(error) if error.status().map(|it| it.code) != Some(Code::PERMISSION_DENIED) => {
            log_timeout_details(&error);
            error.to_string()
        }
        _ => match client.alarm_list().await {
            Err(error) => {
                log_timeout_details(&error);
                "Unable to fetch the alarm list".to_owned()
            }
            Ok(response) if response.alarms.is_empty() => String::new(),
            Ok(response) => {
                let name = |alarm: &AlarmMember| match alarm.alarm() {
                    AlarmType::None => "UNKNOWN ".to_owned(),
                    alarm => format!("{} ", alarm.as_str_name()),
                };
                let names: String = response.alarms.iter().map(name).collect();
                format!("Active Alarm(s): {names}")
            }
        },
    };
    EndpointHealth {
        endpoint,
        took,
        error,
    }
}

pub(crate) async fn endpoint_status(mut line: ParsedArgs) -> Result<(), CommandError> {
    let settings = load_settings(&mut line).await?;
    let action = "get the status of endpoint";
    let (results, error) = ask_each_endpoint(&line, &settings, action, Client::status).await?;
    settings.printer.print(&PrintableReply::Status(results))?;
    error.map_or(Ok(()), |_| Err(CommandError::silent(ERROR)))
}

pub(crate) async fn endpoint_hashkv(mut line: ParsedArgs) -> Result<(), CommandError> {
    let revision = line.int_flag("rev");
    let settings = load_settings(&mut line).await?;
    let action = "get the hash of endpoint";
    let hash = async |client: &Client| client.hash_kv(revision).await;
    let (results, error) = ask_each_endpoint(&line, &settings, action, hash).await?;
    settings.printer.print(&PrintableReply::Hashes(results))?;
    error.map_or(Ok(()), |error| Err(CommandError::error(error)))
}

/// Returns the responses by endpoint, and the last error. Prints all errors.
async fn ask_each_endpoint<T>(
    line: &ParsedArgs,
    settings: &GlobalSettings,
    action: &str,
    ask: impl AsyncFn(&Client) -> Result<T, Error>,
) -> Result<(Vec<(String, T)>, Option<String>), CommandError> {
    let (mut results, mut last_error) = (Vec::new(), None);
    for endpoint in configured_or_cluster_endpoints(line, settings).await? {
        let Some(client) = connect_or_report(settings, &endpoint, action).await? else {
            last_error = Some(format!("cannot connect to {endpoint}"));
            continue;
        };
        match ask(&client).await {
            Ok(response) => results.push((endpoint, response)),
            Err(error) => {
                log_timeout_details(&error);
                print_stderr(&format!("Failed to {action} {endpoint} ({error})"));
                last_error = Some(error.to_string());
            }
        }
    }
    Ok((results, last_error))
}

async fn log_in_to_endpoint(settings: &GlobalSettings) -> Result<Client, Error> {
    let client = Client::new(settings.config())?;
    let logged_in = settings.log_in(&client).await;
    logged_in.inspect_err(log_timeout_details)
}

/// Connects to one endpoint. If its address is invalid or the login times out, prints an error and returns
/// `None`, so that the caller can continue with the others.
async fn connect_or_report(
    settings: &GlobalSettings,
    endpoint: &str,
    action: &str,
) -> Result<Option<Client>, CommandError> {
    match log_in_to_endpoint(&settings.for_endpoint(endpoint)).await {
        Ok(client) => Ok(Some(client)),
        Err(error @ (Error::BadEndpoint { .. } | Error::DeadlineExceeded { .. })) => {
            print_stderr(&format!("Failed to {action} {endpoint} ({error})"));
            Ok(None)
        }
        Err(error) => Err(connection_failure(error)),
    }
}

pub(crate) async fn defragment(mut line: ParsedArgs) -> Result<(), CommandError> {
    if !line.bytes_flag("data-dir").is_empty() {
        return kvorum_etcdutl::defragment_directory(&line.path_flag("data-dir"));
    }
    let settings = load_settings(&mut line).await?;
    let mut failed = false;
    for endpoint in configured_or_cluster_endpoints(&line, &settings).await? {
        let Some(client) =
            connect_or_report(&settings, &endpoint, "defragment etcd member").await?
        else {
            failed = true;
            continue;
        };
        let started = Instant::now();
        let response = client.defragment().await;
        let took = go::format_duration(started.elapsed());
        match response {
            Ok(_) => print_text(&format!(
                "Finished defragmenting etcd member[{endpoint}]. took {took}\n"
            )),
            Err(error) => {
                log_timeout_details(&error);
                print_stderr(&format!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({error})"
                ));
                failed = true;
            }
        }
    }
    if failed {
        Err(CommandError::silent(ERROR))
    } else {
        Ok(())
    }
}

pub(crate) async fn alarm_list(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = line.exact_arguments("alarm list command accepts no arguments")?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let response = client.alarm_list().await.map_err(from_client_error)?;
    printer.print(&PrintableReply::Alarms(response))
}

/// Disarms all active alarms and prints them.
pub(crate) async fn alarm_disarm(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = line.exact_arguments("alarm disarm command accepts no arguments")?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let mut disarmed = client.alarm_list().await.map_err(from_client_error)?;
    let active = std::mem::take(&mut disarmed.alarms);
    disarmed.header = None;
    for alarm in active {
        let response = client
            .alarm_disarm(alarm)
            .await
            .map_err(from_client_error)?;
        disarmed.alarms.extend(response.alarms);
    }
    printer.print(&PrintableReply::Alarms(disarmed))
}

pub(crate) async fn move_leader(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [target] = line.exact_arguments("move-leader command needs 1 argument")?;
    let mut settings = load_settings(&mut line).await?;
    // The file may be older than the leader.
    if crate::settings::are_variables_defaults() {
        let list = settings
            .connect_with_timeout()
            .await?
            .member_list(false)
            .await;
        let urls = list
            .map_err(from_client_error)?
            .members
            .into_iter()
            .flat_map(|it| it.client_ur_ls);
        settings = settings.for_endpoints(urls.chain(settings.endpoints().to_vec()).collect());
    }
    let (client, leader) = connect_to_leader(&settings).await?;
    let target = resolve_member(&client, &target).await?;
    let response = client
        .move_leader(target)
        .await
        .map_err(from_client_error)?;
    settings
        .printer
        .print(&PrintableReply::LeaderMoved(leader, target, response))
}

/// Asks all endpoints at once whether they lead, so that a member that is down does not hide the leader.
pub(super) async fn connect_to_leader(
    settings: &GlobalSettings,
) -> Result<(Client, MemberId), CommandError> {
    let mut statuses = JoinSet::new();
    for endpoint in settings.endpoints() {
        let settings = settings.for_endpoint(endpoint);
        let client = settings.new_client()?;
        statuses.spawn(async move {
            let logged_in = settings.log_in(&client).await;
            let client = logged_in.map_err(|error| (BAD_CONNECTION, error))?;
            let status = client.status().await.map_err(|error| (ERROR, error))?;
            Ok::<_, (u8, Error)>((client, status))
        });
    }
    let mut failure = None;
    while let Some(joined) = statuses.join_next().await {
        match joined.map_err(|error| CommandError::error(error.to_string()))? {
            Ok((client, status))
                if status
                    .header
                    .is_some_and(|header| header.member_id == status.leader) =>
            {
                return Ok((client, MemberId(status.leader)));
            }
            Ok(_) => {}
            Err(failed) => failure = Some(failed),
        }
    }
    let endpoints = settings.endpoints().join(" ");
    Err(match failure {
        Some((code, error)) => client_error_with_code(code, &error),
        None => CommandError::bad_arguments(format!("no leader endpoint given at [{endpoints}]")),
    })
}
