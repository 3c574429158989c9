//! `snapshot save`: downloads a snapshot, atomically to a file or directly to a stream.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/snapshot_command.go`; `client/v3/snapshot`.

mod target;

use std::io::{self, IsTerminal as _};
use std::time::Instant;

use kvorum_cli::failure::{INTERRUPTED, log};
use kvorum_cli::progress::{Progress, Unit};
use kvorum_cli::{Failure, Line, complain, go, input, print_bytes};
use kvorum_client::{Client, Snapshot};
use sha2::{Digest as _, Sha256};

use self::target::{Output, Target};
use super::session::Stop;
use super::settings;
use crate::failure;

/// Size of the trailing checksum.
const CHECKSUM_BYTES: usize = 32;
/// Database sizes are multiples of this, so the length shows whether a checksum is appended.
const SECTOR_BYTES: u64 = 512;

pub(super) async fn save(mut line: Line) -> Result<(), Failure> {
    let [name] = line.arguments.as_slice() else {
        let text = "snapshot save expects one argument <filename>";
        return Err(Failure::arguments(text));
    };
    let name = name.clone();
    let has_timeout = line.is_given("command-timeout");
    let settings = settings(&mut line).await?;
    let [endpoint] = settings.endpoints() else {
        let endpoints = settings.endpoints().join(" ");
        return Err(interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{endpoints}]"
        )));
    };
    let client = settings.patient_client().await?;
    let mut stop = Stop::new()?;
    let target = Target::find(input::path(&name))?;
    let saving = save_to(&client, endpoint, &target);
    let limit = settings.command_timeout();
    let saved = tokio::select! {
        saved = saving => saved,
        () = tokio::time::sleep(limit), if has_timeout => {
            Err(interrupted("could not write snapshot: context deadline exceeded"))
        }
        () = stop.wait() => Err(interrupted("interrupted; no snapshot was saved")),
    };
    let version = saved?;
    let mut text = [b"Snapshot saved at ", name.as_slice(), b"\n"].concat();
    if !version.is_empty() {
        text.extend(format!("Server version {version}\n").bytes());
    }
    if !target.is_behind(io::stdout()) {
        print_bytes(&text);
    } else if !target.is_behind(io::stderr()) {
        complain(input::shown(&text).trim_end());
    }
    Ok(())
}

fn interrupted(text: impl Into<String>) -> Failure {
    Failure::new(INTERRUPTED, text)
}

/// Logs to stderr, unless that is a terminal or the snapshot's destination.
fn tell(target: &Target, message: &str, fields: &[(&str, &str)]) {
    let stderr = io::stderr();
    if !stderr.is_terminal() && !target.is_behind(stderr) {
        log("info", message, fields);
    }
}

/// Returns the storage version.
async fn save_to(client: &Client, endpoint: &str, target: &Target) -> Result<String, Failure> {
    if target.waits_for_reader() {
        let path = target.shown();
        tell(
            target,
            "waiting for a reader of the pipe",
            &[("path", &path)],
        );
    }
    let mut output = target.open().await?;
    if let Some(part) = output.part() {
        let path = input::shown_path(part);
        tell(target, "created temporary db file", &[("path", &path)]);
    }
    let started = Instant::now();
    let snapshot = client.snapshot().await;
    let mut snapshot = snapshot.map_err(|error| failure::call(INTERRUPTED, &error))?;
    let client_logger = [("logger", "client")];
    tell(target, "opened snapshot stream; downloading", &client_logger);
    tell(target, "fetching snapshot", &[("endpoint", endpoint)]);
    let version = snapshot.version().to_owned();
    let has_bar = !target.is_behind(io::stderr());
    let bytes = fetch(&mut snapshot, &mut output, has_bar).await?;
    tell(target, "completed snapshot read; closing", &client_logger);
    output.finish().await?;
    let took = go::duration(started.elapsed());
    let size = go::bytes_short(bytes);
    let fields = [
        ("endpoint", endpoint),
        ("size", &size),
        ("took", &took),
        ("etcd-version", &version),
    ];
    tell(target, "fetched snapshot", &fields);
    tell(target, "saved", &[("path", &target.shown())]);
    Ok(version)
}

/// Returns the snapshot's size in bytes.
async fn fetch(
    snapshot: &mut Snapshot,
    output: &mut Output,
    has_bar: bool,
) -> Result<u64, Failure> {
    let mut bar = has_bar.then(|| Progress::new(Unit::Bytes, snapshot.remaining_bytes()));
    let mut verifier = Check::default();
    loop {
        let next = snapshot.next().await;
        let bytes = match next {
            Ok(Some(bytes)) => bytes,
            Ok(None) => break,
            Err(error) => return Err(interrupted(format!("could not write snapshot: {error}"))),
        };
        output.write(&bytes).await?;
        verifier.add(&bytes);
        if let Some(bar) = &mut bar {
            bar.set(verifier.length);
        }
    }
    drop(bar);
    verifier.finish().map_err(interrupted)
}

/// Verifies a stream against the SHA-256 in its last 32 bytes.
#[derive(Default)]
struct Check {
    hash: Sha256,
    /// The most recent bytes, held back because they may be the checksum.
    tail: Vec<u8>,
    length: u64,
}

impl Check {
    fn add(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        self.tail.extend_from_slice(bytes);
        let data_bytes = self.tail.len().saturating_sub(CHECKSUM_BYTES);
        self.hash.update(&self.tail[..data_bytes]);
        self.tail.drain(..data_bytes);
    }

    fn finish(self) -> Result<u64, String> {
        let length = self.length;
        if length % SECTOR_BYTES != CHECKSUM_BYTES as u64 {
            return Err(format!("sha256 checksum not found [bytes: {length}]"));
        }
        if self.hash.finalize().as_slice() != self.tail {
            return Err(
                "snapshot sha256 checksum mismatch".to_owned(),
            );
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(parts: &[&[u8]]) -> Result<u64, String> {
        let mut check = Check::default();
        for part in parts {
            check.add(part);
        }
        check.finish()
    }

    #[test]
    fn a_snapshot_ends_with_its_checksum_however_it_is_cut() {
        let data = [7u8; 1024];
        let sum: [u8; CHECKSUM_BYTES] = Sha256::digest(data).into();
        assert_eq!(check(&[&data, &sum]), Ok(1056));
        assert_eq!(check(&[&data, &sum[..5], &sum[5..]]), Ok(1056));
        assert_eq!(
            check(&[&[&data[..], &sum[..1]].concat(), &sum[1..]]),
            Ok(1056)
        );
        assert!(check(&[&data]).is_err_and(|text| text.contains("[bytes: 1024]")));
        assert!(check(&[]).is_err());
        let mut wrong = data;
        wrong[500] = 8;
        assert!(check(&[&wrong, &sum]).is_err_and(|text| text.contains("checksum mismatch")));
    }
}
