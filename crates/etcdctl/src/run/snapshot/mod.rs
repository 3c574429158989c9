//! `snapshot save`: downloads a snapshot, atomically to a file or directly to a stream.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/snapshot_command.go`; `client/v3/snapshot`.

mod target;

use std::io::{self, IsTerminal as _};
use std::time::Instant;

use aws_lc_rs::digest::{Context, SHA256};
use kvorum_cli::failure::{INTERRUPTED, log_json};
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_bytes, print_stderr};
use kvorum_client::{Client, Error, Snapshot};
use kvorum_proto::grpc::STALE_REFUSAL;
use kvorum_proto::progress::Progress;

use self::target::{SnapshotDestination, SnapshotFileWriter};
use super::load_settings;
use super::status::proves_quorum;
use crate::failure;
use crate::run::survey::probe;
use crate::settings::{GlobalSettings, are_variables_defaults};
use crate::signals::ShutdownSignal;

const SNAPSHOT_METHOD: &str = "/etcdserverpb.Maintenance/Snapshot";
/// Size of a snapshot's trailing checksum.
const CHECKSUM_BYTES: usize = 32;
/// Database sizes are multiples of this, so the length shows whether a checksum is appended.
const SECTOR_BYTES: u64 = 512;

pub(crate) async fn save(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [name] = line.exact_arguments("snapshot save expects one argument <filename>")?;
    let picks_endpoint = are_variables_defaults() && !line.is_flag_set("endpoints");
    let mut settings = load_settings(&mut line).await?;
    if picks_endpoint && settings.endpoints().len() > 1 {
        settings = settings.for_endpoint(&most_recent_endpoint(&settings).await?);
    }
    let [endpoint] = settings.endpoints() else {
        let endpoints = settings.endpoints().join(" ");
        return Err(snapshot_save_error(format!(
            "snapshot must be requested to one selected node, not multiple [{endpoints}]"
        )));
    };
    let mut client = settings.new_client()?;
    if line.bool_flag("allow-stale") {
        client = client.with_stale_snapshots();
    }
    settings
        .log_in(&client)
        .await
        .map_err(failure::connection_failure)?;
    let mut stop = ShutdownSignal::new()?;
    let target = SnapshotDestination::resolve_path(input::bytes_to_path(&name))?;
    let saving = async { Ok(save_to_target(&settings, &client, endpoint, &target).await) };
    // A download may take hours, so only a timeout that the user chose limits the whole of it.
    let limit = settings.explicit_command_timeout();
    let limited = limit.map_or(client.clone(), |it| client.with_timeout(it));
    let saved = tokio::select! {
        biased;
        saved = limited.within_timeout(SNAPSHOT_METHOD, saving) => saved.unwrap_or_else(|error| {
            Err(refusal_of_stale_data(&error).unwrap_or_else(|| {
                failure::log_timeout_details(&error);
                snapshot_save_error(format!("could not write snapshot: {error}"))
            }))
        }),
        () = stop.wait_for_signal() => Err(snapshot_save_error("interrupted; no snapshot was saved")),
    };
    let version = saved?;
    // This comes last, so that it neither uses up the limit nor waits behind the download on a slow link.
    if !target.is_same_file_as(io::stderr()) && !proves_quorum(client.member_list(true)).await {
        print_stderr(&format!(
            "Warning: {endpoint} does not reach a quorum, so the snapshot may lack the latest writes."
        ));
    }
    let mut text = [b"Snapshot saved at ", name.as_slice(), b"\n"].concat();
    if !version.is_empty() {
        text.extend(format!("Server version {version}\n").bytes());
    }
    if !target.is_same_file_as(io::stdout()) {
        print_bytes(&text);
    } else if !target.is_same_file_as(io::stderr()) {
        print_stderr(input::display_bytes(&text).trim_end());
    }
    Ok(())
}

/// Works without a quorum, and on a member that serves nothing but snapshots.
async fn most_recent_endpoint(settings: &GlobalSettings) -> Result<String, CommandError> {
    let mut probes = probe::probe_given_endpoints(settings, "doctor", None).await?;
    probe::require_answer(&probes)?;
    probes.sort_by_key(|it| {
        let revision = it.metrics.value("etcd_debugging_mvcc_current_revision");
        (
            it.id().is_some(),
            it.status.as_ref().is_some_and(|it| it.leader != 0),
            revision.map(|it| it as u64),
        )
    });
    Ok(probes.pop().map(|it| it.endpoint).unwrap_or_default())
}

fn snapshot_save_error(text: impl Into<String>) -> CommandError {
    CommandError::new(INTERRUPTED, text)
}

/// A timeout's own text would not say why the member has kept refusing, nor name the remedy.
fn refusal_of_stale_data(error: &Error) -> Option<CommandError> {
    let Error::DeadlineExceeded { reason, .. } = error else {
        return None;
    };
    let reason = reason.as_deref()?;
    Some(snapshot_save_error(&reason[reason.find(STALE_REFUSAL)?..]))
}

/// Logs download progress to stderr, unless that is a terminal or the snapshot's destination.
fn log_progress(target: &SnapshotDestination, message: &str, fields: &[(&str, &str)]) {
    let stderr = io::stderr();
    if !stderr.is_terminal() && !target.is_same_file_as(stderr) {
        log_json("info", message, fields);
    }
}

/// Downloads a snapshot to `target` and returns its storage version.
async fn save_to_target(
    settings: &GlobalSettings,
    client: &Client,
    endpoint: &str,
    target: &SnapshotDestination,
) -> Result<String, CommandError> {
    if target.open_waits_for_fifo_reader() {
        let path = target.display_path();
        log_progress(
            target,
            "waiting for a reader of the pipe that the snapshot will be written to",
            &[("path", &path)],
        );
    }
    let mut output = target.open_for_writing().await?;
    if let Some(part) = output.temporary_path() {
        let path = input::display_path(part);
        log_progress(target, "created temporary db file", &[("path", &path)]);
    }
    let (started, client) = (Instant::now(), &client.for_transfers());
    let snapshot = open_snapshot(settings, client).await;
    let mut snapshot = snapshot.map_err(|error| {
        let refusal = refusal_of_stale_data(&error);
        refusal.unwrap_or_else(|| failure::client_error_with_code(INTERRUPTED, &error))
    })?;
    let client_logger = [("logger", "client")];
    log_progress(
        target,
        "opened snapshot stream; downloading",
        &client_logger,
    );
    log_progress(target, "fetching snapshot", &[("endpoint", endpoint)]);
    let version = snapshot.version().to_owned();
    let has_bar = !target.is_same_file_as(io::stderr());
    let limited = client.with_timeout(settings.response_timeout());
    let bytes = download_and_verify(&limited, &mut snapshot, &mut output, has_bar).await?;
    log_progress(target, "completed snapshot read; closing", &client_logger);
    output.sync_and_rename().await?;
    let took = go::format_duration(started.elapsed());
    let size = go::humanize_bytes(bytes);
    let fields = [
        ("endpoint", endpoint),
        ("size", &size),
        ("took", &took),
        ("etcd-version", &version),
    ];
    log_progress(target, "fetched snapshot", &fields);
    log_progress(target, "saved", &[("path", &target.display_path())]);
    Ok(version)
}

/// Kvorum sizes a snapshot before its first byte, which takes 2.6 s for five million keys. So this waits for
/// as long as the member answers other calls, and does not refuse this one.
async fn open_snapshot(settings: &GlobalSettings, client: &Client) -> Result<Snapshot, Error> {
    let mut first = std::pin::pin!(client.snapshot());
    let probe = client.with_timeout(settings.connect_timeout());
    loop {
        let step = settings.limit_step(client, SNAPSHOT_METHOD, &mut first);
        match step.await {
            Err(Error::DeadlineExceeded { reason: None, .. }) if probe.status().await.is_ok() => {}
            opened => return opened,
        }
    }
}

/// Downloads the snapshot, verifies its checksum and returns its size in bytes. The timeout of `client` applies to
/// each pause.
async fn download_and_verify(
    client: &Client,
    snapshot: &mut Snapshot,
    output: &mut SnapshotFileWriter,
    has_bar: bool,
) -> Result<u64, CommandError> {
    let mut bar = has_bar.then(|| Progress::bytes("Downloading", snapshot.remaining_bytes()));
    let mut verifier = ChecksumVerifier::new();
    loop {
        let next = client.within_timeout(SNAPSHOT_METHOD, snapshot.next());
        let next = next.await.inspect_err(failure::log_timeout_details);
        let failed = |error| snapshot_save_error(format!("could not write snapshot: {error}"));
        let Some(bytes) = next.map_err(failed)? else {
            break;
        };
        output.write(&bytes).await?;
        verifier.hash_chunk(&bytes);
        if let Some(bar) = &mut bar {
            bar.add(bytes.len());
        }
    }
    drop(bar);
    verifier.verify_checksum().map_err(snapshot_save_error)
}

/// Verifies a stream against the SHA-256 in its last 32 bytes.
struct ChecksumVerifier {
    hash: Context,
    /// The most recent snapshot bytes, held back because they may be the checksum.
    tail: Vec<u8>,
    length: u64,
}

impl ChecksumVerifier {
    fn new() -> Self {
        let (hash, tail, length) = (Context::new(&SHA256), Vec::new(), 0);
        Self { hash, tail, length }
    }

    fn hash_chunk(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        self.tail.extend_from_slice(bytes);
        let data_bytes = self.tail.len().saturating_sub(CHECKSUM_BYTES);
        self.hash.update(&self.tail[..data_bytes]);
        self.tail.drain(..data_bytes);
    }

    fn verify_checksum(self) -> Result<u64, String> {
        let length = self.length;
        if length % SECTOR_BYTES != CHECKSUM_BYTES as u64 {
            return Err(format!("sha256 checksum not found [bytes: {length}]"));
        }
        if self.hash.finish().as_ref() != self.tail.as_slice() {
            return Err("snapshot sha256 checksum mismatch".to_owned());
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verify_chunks(parts: &[&[u8]]) -> Result<u64, String> {
        let mut check = ChecksumVerifier::new();
        for part in parts {
            check.hash_chunk(part);
        }
        check.verify_checksum()
    }

    #[test]
    fn snapshot_checksum_is_verified_across_any_chunk_boundaries() {
        let data = [7u8; 1024];
        let sum = aws_lc_rs::digest::digest(&SHA256, &data);
        let sum: [u8; CHECKSUM_BYTES] = sum.as_ref().try_into().unwrap();
        assert_eq!(verify_chunks(&[&data, &sum]), Ok(1056));
        assert_eq!(verify_chunks(&[&data, &sum[..5], &sum[5..]]), Ok(1056));
        assert_eq!(
            verify_chunks(&[&[&data[..], &sum[..1]].concat(), &sum[1..]]),
            Ok(1056)
        );
        assert!(verify_chunks(&[&data]).is_err_and(|text| text.contains("[bytes: 1024]")));
        assert!(verify_chunks(&[]).is_err());
        let mut wrong = data;
        wrong[500] = 8;
        assert!(
            verify_chunks(&[&wrong, &sum]).is_err_and(|text| text.contains("checksum mismatch"))
        );
    }
}
