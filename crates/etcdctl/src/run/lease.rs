//! `lease`: grant, revoke, timetolive, list, keep-alive.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/lease_command.go`.

use kvorum_client::{Client, Code, Error};
use kvorum_proto::ids::LeaseId;

use super::{load_settings, load_settings_and_connect, load_settings_and_connect_with_timeout};
use crate::failure::{connection_failure, log_timeout_details};
use crate::output::{OutputFormat, PrintableReply};
use crate::settings::GlobalSettings;
use kvorum_cli::failure::ERROR;
use kvorum_cli::{CommandError, ParsedArgs, go, print_text};

fn lease_id_argument(line: &ParsedArgs, usage: &str) -> Result<LeaseId, CommandError> {
    let [lease] = &line.exact_arguments(usage)?;
    let lease = go::parse_int(lease, 16);
    let bad = |error| {
        CommandError::bad_arguments(format!("bad lease ID arg ({error}), expecting ID in Hex"))
    };
    lease.map(LeaseId).map_err(bad)
}

fn lease_error(action: &str, error: &Error) -> CommandError {
    log_timeout_details(error);
    CommandError::new(ERROR, format!("failed to {action} lease ({error})"))
}

pub(crate) async fn grant(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [ttl] = &line.exact_arguments("lease grant command needs TTL argument")?;
    let ttl = go::parse_int(ttl, 10)
        .map_err(|error| CommandError::bad_arguments(format!("bad TTL ({error})")))?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let response = client.lease_grant(ttl).await;
    let response = response.map_err(|error| lease_error("grant", &error))?;
    printer.print(&PrintableReply::LeaseGrant(response))
}

pub(crate) async fn revoke(mut line: ParsedArgs) -> Result<(), CommandError> {
    let lease = lease_id_argument(&line, "lease revoke command needs 1 argument")?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let response = client.lease_revoke(lease).await;
    let response = response.map_err(|error| lease_error("revoke", &error))?;
    printer.print(&PrintableReply::LeaseRevoke(lease.0, response))
}

pub(crate) async fn time_to_live(mut line: ParsedArgs) -> Result<(), CommandError> {
    // Validate the arguments before connecting.
    let lease = lease_id_argument(&line, "lease timetolive command needs lease ID as argument")?;
    let keys = line.bool_flag("keys");
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.lease_time_to_live(lease, keys).await;
    let response = response.map_err(connection_failure)?;
    printer.print(&PrintableReply::LeaseTimeToLive(response, keys))
}

pub(crate) async fn list(mut line: ParsedArgs) -> Result<(), CommandError> {
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.leases().await;
    let response = response.map_err(connection_failure)?;
    printer.print(&PrintableReply::Leases(response))
}

pub(crate) async fn keep_alive(mut line: ParsedArgs) -> Result<(), CommandError> {
    let lease = lease_id_argument(&line, "lease keep-alive command needs lease ID as argument")?;
    let once = line.bool_flag("once");
    let settings = load_settings(&mut line).await?;
    let client = settings
        .connect_with_response_timeout()
        .await?
        .with_require_leader();
    if once {
        let response = client
            .lease_keep_alive_once(lease)
            .await
            .map_err(connection_failure)?;
        return settings
            .printer
            .print(&PrintableReply::LeaseKeepAlive(response));
    }
    // The keeper also stops if it gets no response. The lease may be alive then, because a new leader extends
    // all leases, so only the server can say that it has expired.
    while is_lease_alive(&settings, &client, lease).await? {
        let mut keeper = client.lease_keep_alive(lease);
        while let Some(response) = keeper.next().await.map_err(connection_failure)? {
            settings
                .printer
                .print(&PrintableReply::LeaseKeepAlive(response))?;
        }
    }
    if settings.printer.format == OutputFormat::Simple {
        print_text(&format!("lease {:016x} expired or revoked.\n", lease.0));
    }
    Ok(())
}

async fn is_lease_alive(
    settings: &GlobalSettings,
    client: &Client,
    lease: LeaseId,
) -> Result<bool, CommandError> {
    let renewal = client.lease_keep_alive_once(lease);
    match settings
        .limit_step(client, "/etcdserverpb.Lease/LeaseKeepAlive", renewal)
        .await
    {
        Ok(_) => Ok(true),
        Err(Error::Status(status)) if status.code == Code::NOT_FOUND => Ok(false),
        Err(error) => Err(connection_failure(error)),
    }
}
