//! The `lock` and `elect` commands.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/lock_command.go`, `elect_command.go`.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::process::ExitStatus;

use bytes::Bytes;
use kvorum_client::{Client, Election, ElectionObserver, Error, Mutex, Session};
use kvorum_proto::etcdserverpb::RangeRequest;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use super::{format_exit_status, load_settings, spawn_user_command};
use crate::failure::from_client_error;
use crate::output::PrintableReply;
use crate::settings::GlobalSettings;
use crate::signals::ShutdownSignal;
use kvorum_cli::failure::{ERROR, refuse};
use kvorum_cli::process::SIGINT;
use kvorum_cli::{CommandError, ParsedArgs, go};

/// Session TTL in seconds for `elect`, and for `lock` if `--ttl` is not positive.
const ELECT_TTL: i64 = 60;
const LOCK_LOST: &str =
    "the lock is lost because its lease expired or was revoked, or its key was deleted";
const ELECT_EXPIRED: &str = "elect: session expired";
/// Exit code if the child was killed by a signal, as in Go.
const KILLED: u8 = 255;
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";

/// A client without a timeout, for the wait in the queue, and the settings that limit all other steps.
struct Cluster {
    settings: GlobalSettings,
    client: Client,
}

impl Cluster {
    async fn step<T>(
        &self,
        method: &'static str,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, CommandError> {
        let limited = self.settings.limit_step(&self.client, method, step);
        limited.await.map_err(from_client_error)
    }

    async fn open_session(&self, ttl_seconds: i64) -> Result<Session, CommandError> {
        let open = Session::open(&self.client, ttl_seconds);
        self.step("/etcdserverpb.Lease/LeaseGrant", open).await
    }

    /// Prints the key that a contender holds, or fails with `lost` if it is gone.
    async fn print_held_key(&self, key: &Bytes, lost: &str) -> Result<(), CommandError> {
        let request = RangeRequest::for_key(key.clone());
        let read = self.client.range(&request);
        let held = self.step("/etcdserverpb.KV/Range", read).await?;
        if held.kvs.is_empty() {
            return Err(CommandError::error(lost));
        }
        self.settings.printer.print(&PrintableReply::Range(held))
    }

    /// Leaves the queue after a signal. Revoking the lease deletes the contender's key.
    async fn cancel_wait(&self, session: Session) -> Result<(), CommandError> {
        self.step("/etcdserverpb.Lease/LeaseRevoke", session.close())
            .await?;
        Err(CommandError::error("context canceled"))
    }

    /// Reports a lost session, and the broken connection if that is the cause.
    fn loss_error(&self, text: &str) -> CommandError {
        CommandError::error(match self.client.connection_error() {
            Some(cause) => format!("{text} ({cause})"),
            None => text.to_owned(),
        })
    }

    /// Reports a failed wait in the queue. `expired` describes the end of the session.
    fn wait_error(&self, error: Error, expired: &str) -> CommandError {
        match error {
            Error::SessionExpired => self.loss_error(expired),
            error => from_client_error(error),
        }
    }
}

/// Waits until the session expires or its key is `deleted`. If the key cannot be watched, the session decides.
async fn until_lost(session: &mut Session, deleted: impl Future<Output = Result<(), Error>>) {
    tokio::select! {
        () = session.expired() => {}
        Ok(()) = deleted => {}
    }
}

pub(crate) async fn lock(mut line: ParsedArgs) -> Result<(), CommandError> {
    let Some((name, command)) = line.arguments.split_first() else {
        let text = "lock takes a lock name argument and an optional command to execute";
        return refuse(text);
    };
    let (name, command) = (name.clone(), command.to_vec());
    let settings = load_settings(&mut line).await?;
    let client = settings.connect_without_timeout().await?;
    let ttl = match line.int_flag("ttl") {
        ttl if ttl > 0 => ttl,
        _ => ELECT_TTL,
    };
    let cluster = Cluster { settings, client };
    let mut session = cluster.open_session(ttl).await?;
    let mut stop = ShutdownSignal::new()?;
    let never = std::future::pending::<Infallible>();
    let queued = tokio::select! {
        queued = Mutex::lock_bytes_or_cancel(&session, &name, never) => queued,
        () = stop.wait_for_signal() => return cluster.cancel_wait(session).await,
    };
    let Ok(mutex) =
        queued.map_err(|error| cluster.wait_error(error, "mutex: session is expired"))?;
    if !command.is_empty() {
        return run_command_holding_lock(&cluster, session, mutex, &command, &mut stop).await;
    }
    cluster
        .print_held_key(mutex.key_bytes(), "lock lost on init")
        .await?;
    tokio::select! {
        () = stop.wait_for_signal() => {}
        () = until_lost(&mut session, mutex.lost()) => return Err(cluster.loss_error("session expired")),
    }
    cluster.step(DELETE, mutex.unlock()).await
}

/// Runs the command and propagates its exit code. If the lock is lost, another process may already hold it,
/// so the command gets SIGTERM.
async fn run_command_holding_lock(
    cluster: &Cluster,
    mut session: Session,
    mutex: Mutex,
    command: &[Vec<u8>],
    stop: &mut ShutdownSignal,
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
            exit = wait_and_pass_signals_on(&mut child, stop) => exit.map_err(|error| go::format_os_error(&error)),
            () = until_lost(&mut session, mutex.lost()) => {
                cluster.loss_error(&format!("{LOCK_LOST}; terminating the command")).print_to_stderr();
                send_signal(&child, Signal::TERM);
                // The lock was lost, so fail regardless of the command's exit status.
                let _ = wait_and_pass_signals_on(&mut child, stop).await;
                return Err(CommandError::silent(ERROR));
            }
        },
    };
    let release = async {
        // The command may have ended before the news of a loss arrived.
        let was_held = mutex.is_held().await?;
        mutex.unlock().await.map(|()| was_held)
    };
    let was_held = cluster.step(DELETE, release).await;
    match exit {
        Ok(status) if status.success() => match was_held? {
            true => Ok(()),
            false => Err(CommandError::error(LOCK_LOST)),
        },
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

/// The lock has to outlast the command, so a stop signal ends this process only by ending the command.
async fn wait_and_pass_signals_on(
    child: &mut Child,
    stop: &mut ShutdownSignal,
) -> io::Result<ExitStatus> {
    loop {
        tokio::select! {
            exit = child.wait() => return exit,
            signal = stop.take_to_pass_on() => match signal.number {
                // The terminal has sent Ctrl-C to the command too, and a second one may cut its cleanup short.
                SIGINT if signal.is_from_terminal => {}
                SIGINT => send_signal(child, Signal::INT),
                _ => send_signal(child, Signal::TERM),
            },
        }
    }
}

fn send_signal(child: &Child, signal: Signal) {
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(id) = id.and_then(Pid::from_raw) {
        // The child process may already have exited.
        let _ = kill_process(id, signal);
    }
}

pub(crate) async fn elect(mut line: ParsedArgs) -> Result<(), CommandError> {
    let listen = line.bool_flag("listen");
    let (name, proposal) = match line.arguments.as_slice() {
        [_] if !listen => return refuse("no proposal argument but -l not set"),
        [name] => (name.clone(), None),
        [_, _] if listen => return refuse("proposal given but -l is set"),
        [name, proposal] => (name.clone(), Some(proposal.clone())),
        _ => {
            let text = "elect takes one election name argument and an optional proposal argument";
            return refuse(text);
        }
    };
    let settings = load_settings(&mut line).await?;
    let client = settings.connect_without_timeout().await?;
    let cluster = Cluster { settings, client };
    match proposal {
        None => print_leader_changes(&cluster, &name).await,
        Some(proposal) => campaign_and_hold_leadership(&cluster, &name, proposal).await,
    }
}

async fn print_leader_changes(cluster: &Cluster, name: &[u8]) -> Result<(), CommandError> {
    let Cluster { settings, client } = cluster;
    settings.wait_for_service(client).await?;
    settings.warn_while_disconnected(client);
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
    cluster: &Cluster,
    name: &[u8],
    proposal: Vec<u8>,
) -> Result<(), CommandError> {
    let mut session = cluster.open_session(ELECT_TTL).await?;
    let mut stop = ShutdownSignal::new()?;
    let election = tokio::select! {
        election = Election::campaign_bytes(&session, name, proposal) => election,
        () = stop.wait_for_signal() => return cluster.cancel_wait(session).await,
    };
    let election = election.map_err(|error| cluster.wait_error(error, ELECT_EXPIRED))?;
    cluster
        .print_held_key(election.key_bytes(), ELECT_EXPIRED)
        .await?;
    tokio::select! {
        () = stop.wait_for_signal() => {}
        () = until_lost(&mut session, election.lost()) => return Err(cluster.loss_error(ELECT_EXPIRED)),
    }
    cluster
        .step("/etcdserverpb.KV/Txn", election.resign())
        .await
}
