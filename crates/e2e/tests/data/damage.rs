//! On a damaged data directory, the server names the file and the problem, exits, and modifies nothing. Only
//! a torn WAL tail is repaired.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{PutRequest, PutResponse};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Torn writes are detected per disk sector.
const SECTOR: usize = 512;
/// Upper bound on the 1 MiB puts needed to reach a third WAL file.
const LARGE_PUTS_MAX: u32 = 200;

fn start_kvorum(flags: &[&str]) -> SingleMemberServer {
    SingleMemberServer::start(ServerUnderTest::Kvorum, flags).expect("Kvorum is built")
}

fn put_all(server: &SingleMemberServer, puts: impl IntoIterator<Item = (String, Bytes)>) {
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        for (key, value) in puts {
            let request = PutRequest {
                key: key.into(),
                value,
                ..PutRequest::default()
            };
            let response = connection
                .call::<PutResponse>("etcdserverpb.KV/Put", &request)
                .await;
            response.expect("put");
        }
    });
}

fn put_numbered_keys(server: &SingleMemberServer, keys: std::ops::Range<u32>) {
    let value = Bytes::from(vec![b'v'; 100]);
    put_all(
        server,
        keys.map(|number| (format!("key-{number}."), value.clone())),
    );
}

/// Expects exit code 1, one fatal JSON log line containing all of `words`, and an unchanged directory.
fn assert_startup_fails_without_changing_data(server: &SingleMemberServer, words: &[&str]) {
    let before = folder::fingerprint_directory(&server.data_directory());
    let ProcessOutput { code, stderr, .. } =
        run_to_completion(&mut server.launch_command(server.port()), "", TIMEOUT);
    assert_eq!(code, Some(1), "{stderr}");
    let lines = stderr.lines().map(serde_json::from_str::<Value>);
    let fatal: Vec<Value> = lines
        .map(|line| line.expect("every line is a JSON object"))
        .filter(|line| line["level"] == "fatal")
        .collect();
    assert_eq!(fatal.len(), 1, "expected one fatal line: {stderr}");
    let reason = fatal[0]["error"].as_str().unwrap_or_default();
    for word in words {
        assert!(reason.contains(word), "no {word:?} in {reason:?}");
    }
    assert_eq!(
        before,
        folder::fingerprint_directory(&server.data_directory()),
        "the data directory was modified"
    );
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .expect("a file")
        .to_string_lossy()
        .into_owned()
}

fn find_bytes(bytes: &[u8], needle: &[u8]) -> usize {
    let mut windows = bytes.windows(needle.len());
    windows
        .position(|window| window == needle)
        .expect("the bytes are present")
}

fn write_at(path: &Path, offset: usize, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(path);
    let written = file.and_then(|file| file.write_all_at(bytes, offset as u64));
    written.expect("the WAL is writable");
}

fn len_without_trailing_zeros(bytes: &[u8]) -> usize {
    let last = bytes.iter().rposition(|byte| *byte != 0);
    last.expect("not empty") + 1
}

#[test]
fn wal_bit_flip_fails_startup_and_reports_offset() {
    let mut server = start_kvorum(&[]);
    put_numbered_keys(&server, 0..20);
    server.kill();
    let path = server.last_wal();
    let bytes = fs::read(&path).expect("the WAL is readable");
    let at = find_bytes(&bytes, b"key-7.");
    write_at(&path, at, &[bytes[at] ^ 0x10]);
    assert_startup_fails_without_changing_data(
        &server,
        &[&file_name(&path), "at offset ", "crc mismatch"],
    );
    let offset = start_server_and_parse_corruption_offset(&server);
    assert!(
        offset <= at && at < offset + 400,
        "offset {offset} is not the record around {at}"
    );
    // The server starts once the flipped WAL bit is restored.
    write_at(&path, at, &[bytes[at]]);
    server.restart();
}

fn start_server_and_parse_corruption_offset(server: &SingleMemberServer) -> usize {
    let ProcessOutput { stderr, .. } =
        run_to_completion(&mut server.launch_command(server.port()), "", TIMEOUT);
    let (_, rest) = stderr.split_once("at offset ").expect("an offset");
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next();
    digits
        .and_then(|digits| digits.parse().ok())
        .expect("a number")
}

/// The server's WAL files, oldest first.
fn wal_files(server: &SingleMemberServer) -> Vec<PathBuf> {
    let list = fs::read_dir(server.data_directory().join("member/wal")).expect("the WAL directory");
    let paths = list.map(|entry| entry.expect("an entry").path());
    let mut files: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .collect();
    files.sort();
    files
}

#[test]
fn missing_or_truncated_middle_wal_file_fails_startup() {
    let mut server = start_kvorum(&["--unsafe-no-fsync"]);
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    for _ in 0..LARGE_PUTS_MAX {
        if wal_files(&server).len() > 2 {
            break;
        }
        put_all(&server, [("large".to_owned(), value.clone())]);
    }
    server.kill();
    let files = wal_files(&server);
    let [first, middle, last, ..] = &files[..] else {
        panic!("too few WAL files: {files:?}");
    };

    let elsewhere = server.data_directory().with_extension("taken-out");
    fs::rename(middle, &elsewhere).expect("the file can be moved");
    assert_startup_fails_without_changing_data(
        &server,
        &["missing between", &file_name(first), &file_name(last)],
    );
    fs::rename(&elsewhere, middle).expect("the file can be moved");

    let bytes = fs::read(middle).expect("the WAL is readable");
    for length in [bytes.len() - 1000, bytes.len() / 2 / 8 * 8] {
        let file = OpenOptions::new()
            .write(true)
            .open(middle)
            .expect("open succeeds");
        file.set_len(length as u64).expect("the file is writable");
        assert_startup_fails_without_changing_data(&server, &[&file_name(middle), "at offset "]);
        fs::write(middle, &bytes).expect("the file is writable");
    }
    server.restart();
}

#[test]
fn torn_tail_is_repaired_logged_and_backed_up() {
    warnings::allow(causes::DAMAGE);
    let mut server = start_kvorum(&[]);
    put_numbered_keys(&server, 0..5);
    let large = Bytes::from(vec![b'v'; 20 * SECTOR]);
    put_all(&server, [("torn".to_owned(), large)]);
    server.kill();
    let path = server.last_wal();
    let bytes = fs::read(&path).expect("the WAL is readable");
    let from = (find_bytes(&bytes, b"torn") / SECTOR + 10) * SECTOR;
    write_at(
        &path,
        from,
        &vec![0; len_without_trailing_zeros(&bytes) - from],
    );
    let torn = fs::read(&path).expect("the WAL is readable");

    server.restart();
    let log = server.log_lines();
    let mut lines = log
        .iter()
        .filter_map(|line| serde_json::from_str(line).ok());
    let repair: Value = lines
        .find(|line: &Value| {
            line["msg"]
                .as_str()
                .is_some_and(|text| text.starts_with("repaired the write-ahead log"))
        })
        .expect("the repair is logged");
    assert_eq!(repair["level"], "warn");
    assert_eq!(repair["file"], path.display().to_string());
    let offset = repair["offset"].as_u64().expect("an offset") as usize;
    assert!(
        offset < from && len_without_trailing_zeros(&bytes) - offset < 22 * SECTOR,
        "{offset} is not where the torn group begins"
    );
    let copy = PathBuf::from(repair["copy"].as_str().expect("a copy"));
    assert_eq!(copy, path.with_extension("wal.broken"));
    let copied = fs::read(&copy).expect("the backup exists");
    assert!(copied == torn, "the backup differs from the torn file");
    let now = fs::read(&path).expect("the WAL is readable");
    assert!(
        now[..offset] == bytes[..offset],
        "intact records were modified"
    );
}

#[test]
fn newer_or_invalid_state_format_fails_startup() {
    let mut server = start_kvorum(&[]);
    put_numbered_keys(&server, 0..3);
    server.kill();
    let path = server.data_directory().join("member/state/format");
    let now = fs::read_to_string(&path).expect("the format file exists");
    fs::write(&path, "kvorum-state 9999\n").expect("the file is writable");
    assert_startup_fails_without_changing_data(
        &server,
        &["member/state/format", "format 9999", "newer release"],
    );
    fs::write(&path, "rubbish\n").expect("the file is writable");
    assert_startup_fails_without_changing_data(
        &server,
        &["member/state/format", "has no valid format version"],
    );
    fs::write(&path, now).expect("the file is writable");
    server.restart();
}
