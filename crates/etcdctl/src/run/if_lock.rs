//! `--if-lock` of `put` and `del`.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, go};
use kvorum_client::{Client, Fence, FenceError, Mutex};

use crate::failure::from_client_error;

/// Returns the fence of the lock key in `--if-lock`, or `None` for an unguarded write.
pub(super) async fn fence_from_flag(
    line: &ParsedArgs,
    client: &Client,
) -> Result<Option<Fence>, CommandError> {
    // An empty value comes from an unset shell variable, and must not turn the guard off.
    if !line.is_flag_set("if-lock") && std::env::var_os("ETCDCTL_IF_LOCK").is_none() {
        return Ok(None);
    }
    let key = line.bytes_flag("if-lock");
    let Some(name) = lock_name(&key) else {
        return refuse(format!(
            "--if-lock needs the holder's key (NAME/LEASE), not {}\n\
             `etcdctl lock` prints it, or passes it to its command as $ETCD_LOCK_KEY.",
            go::quote(&key)
        ));
    };
    // A waiter's key exists too, so existence proves nothing.
    match Mutex::holder(client, name)
        .await
        .map_err(from_client_error)?
    {
        Some(holder) if *holder.key() == key => Ok(Some(holder)),
        _ => Err(from_fence_error(FenceError::NotHeld)),
    }
}

/// Fails if the environment asks for a guard that `command` does not have, so that it does not write unguarded.
pub(super) fn refuse_guard(command: &str) -> Result<(), CommandError> {
    match std::env::var_os("ETCDCTL_IF_LOCK") {
        Some(_) => refuse(format!(
            "ETCDCTL_IF_LOCK guards only put and del; unset it to run {command} without a guard"
        )),
        None => Ok(()),
    }
}

pub(super) fn from_fence_error(error: FenceError) -> CommandError {
    match error {
        FenceError::Client(error) => from_client_error(error),
        error => CommandError::error(format!("{error}; nothing was written")),
    }
}

fn lock_name(key: &[u8]) -> Option<&[u8]> {
    let slash = key.iter().rposition(|&byte| byte == b'/')?;
    let lease = &key[slash + 1..];
    // Go's client writes a negative lease ID with a sign.
    let digits = lease.strip_prefix(b"-").unwrap_or(lease);
    go::parse_uint(digits, 16).is_ok().then(|| &key[..slash])
}
