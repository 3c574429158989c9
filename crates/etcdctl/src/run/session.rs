//! The `lock` and `elect` commands.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/lock_command.go`, `elect_command.go`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use kvorum_client::{Client, Election, ElectionObserver, Mutex, Session};
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::{Pid, kill_process};
use tokio::process::Child;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{format_exit_status, load_settings, spawn_user_command};
use crate::failure::from_client_error;
use crate::output::PrintableReply;
use crate::settings::GlobalSettings;
use kvorum_cli::CommandError;
use kvorum_cli::ParsedArgs;
use kvorum_cli::failure::ERROR;
use kvorum_cli::{go, print_stderr};

/// Session TTL in seconds for `elect`, and for `lock` if `--ttl` is not positive.
const ELECT_TTL: i64 = 60;
const LOCK_LOST: &str =
    "Error: the lock is lost because its lease expired or was revoked; terminating the command";
/// Exit code if the child was killed by a signal, as in Go.
const KILLED: u8 = 255;

/// Listens for SIGINT and SIGTERM.
pub(super) struct ShutdownSignal {
    interrupt: Signal,
    terminate: Signal,
}

impl ShutdownSignal {
    pub(super) fn new() -> Result<Self, CommandError> {
        let listen = |kind| signal(kind).map_err(|error| CommandError::error(error.to_string()));
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    pub(super) async fn wait_for_signal(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

pub(super) async fn lock(mut line: ParsedArgs) -> Result<(), CommandError> {
    let Some((name, command)) = line.arguments.split_first() else {
        let text = "lock takes a lock name argument and an optional command to execute";
        return Err(CommandError::bad_arguments(text));
    };
    let (name, command) = (name.clone(), command.to_vec());
    let settings = load_settings(&mut line).await?;
    let client = settings.connect_without_timeout().await?;
    let ttl = match line.int_flag("ttl") {
        ttl if ttl > 0 => ttl,
        _ => ELECT_TTL,
    };
    let mut session = Session::open(&client, ttl)
        .await
        .map_err(from_client_error)?;
    let mut stop = ShutdownSignal::new()?;
    let Ok(mutex) = Mutex::lock_bytes_or_cancel(&session, &name, stop.wait_for_signal())
        .await
        .map_err(from_client_error)?
    else {
        return Err(CommandError::error("context canceled"));
    };
    if !command.is_empty() {
        return run_command_holding_lock(session, mutex, &command).await;
    }
    let held = get_key(&client, mutex.key_bytes()).await?;
    if held.kvs.is_empty() {
        return Err(CommandError::error("lock lost on init"));
    }
    settings.printer.print(&PrintableReply::Range(held))?;
    tokio::select! {
        () = stop.wait_for_signal() => mutex.unlock().await.map_err(from_client_error),
        () = session.expired() => Err(CommandError::error("session expired")),
    }
}

/// Runs the command and propagates its exit code. If the lock is lost, another process may already hold it,
/// so the command gets SIGTERM.
async fn run_command_holding_lock(
    mut session: Session,
    mutex: Mutex,
    command: &[Vec<u8>],
) -> Result<(), CommandError> {
    let key = OsString::from_vec(mutex.key_bytes().to_vec());
    let variables = vec![
        ("ETCD_LOCK_KEY", key),
        ("ETCD_LOCK_REV", mutex.header().revision.to_string().into()),
    ];
    let exit = match spawn_user_command(command, variables) {
        Err(error) => Err(error),
        Ok(mut child) => tokio::select! {
            biased;
            exit = child.wait() => exit.map_err(|error| go::format_os_error(&error)),
            () = session.expired() => {
                print_stderr(LOCK_LOST);
                send_sigterm(&child);
                // The lock was lost, so fail regardless of the command's exit status.
                let _ = child.wait().await;
                return Err(CommandError::silent(ERROR));
            }
        },
    };
    let unlocked = mutex.unlock().await;
    match exit {
        Ok(status) if status.success() => unlocked.map_err(from_client_error),
        Ok(status) => {
            let code = status
                .code()
                .and_then(|code| u8::try_from(code).ok())
                .unwrap_or(KILLED);
            Err(CommandError::new(code, format_exit_status(status)))
        }
        Err(error) => Err(CommandError::new(ERROR, error)),
    }
}

fn send_sigterm(child: &Child) {
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(id) = id.and_then(Pid::from_raw) {
        // The child process may already have exited.
        let _ = kill_process(id, rustix::process::Signal::TERM);
    }
}

pub(super) async fn elect(mut line: ParsedArgs) -> Result<(), CommandError> {
    let listen = line.bool_flag("listen");
    let (name, proposal) = match line.arguments.as_slice() {
        [_] if !listen => {
            return Err(CommandError::bad_arguments(
                "no proposal argument but -l not set",
            ));
        }
        [name] => (name.clone(), None),
        [_, _] if listen => {
            return Err(CommandError::bad_arguments("proposal given but -l is set"));
        }
        [name, proposal] => (name.clone(), Some(proposal.clone())),
        _ => {
            let text = "elect takes one election name argument and an optional proposal argument";
            return Err(CommandError::bad_arguments(text));
        }
    };
    let settings = load_settings(&mut line).await?;
    let client = settings.connect_without_timeout().await?;
    match proposal {
        None => print_leader_changes(&settings, &client, &name).await,
        Some(proposal) => campaign_and_hold_leadership(&settings, &client, &name, proposal).await,
    }
}

async fn print_leader_changes(
    settings: &GlobalSettings,
    client: &Client,
    name: &[u8],
) -> Result<(), CommandError> {
    let mut observer = ElectionObserver::of_bytes(client, name);
    let mut stop = ShutdownSignal::new()?;
    loop {
        let seen = tokio::select! {
            seen = observer.next() => seen,
            () = stop.wait_for_signal() => return Ok(()),
        };
        let leader = seen.map_err(|_| CommandError::error("elect: observer lost"))?;
        settings.printer.print(&PrintableReply::Range(leader))?;
    }
}

async fn campaign_and_hold_leadership(
    settings: &GlobalSettings,
    client: &Client,
    name: &[u8],
    proposal: Vec<u8>,
) -> Result<(), CommandError> {
    let mut session = Session::open(client, ELECT_TTL)
        .await
        .map_err(from_client_error)?;
    let mut stop = ShutdownSignal::new()?;
    let election = tokio::select! {
        election = Election::campaign_bytes(&session, name, proposal) => Some(election.map_err(from_client_error)?),
        () = stop.wait_for_signal() => None,
    };
    let Some(election) = election else {
        // Revoking the lease deletes the candidate's key.
        session.close().await.map_err(from_client_error)?;
        return Err(CommandError::error("context canceled"));
    };
    settings.printer.print(&PrintableReply::Range(
        get_key(client, election.key_bytes()).await?,
    ))?;
    tokio::select! {
        () = stop.wait_for_signal() => election.resign().await.map_err(from_client_error),
        () = session.expired() => Err(CommandError::error("elect: session expired")),
    }
}

async fn get_key(client: &Client, key: &Bytes) -> Result<RangeResponse, CommandError> {
    let request = RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    };
    client.range(&request).await.map_err(from_client_error)
}
