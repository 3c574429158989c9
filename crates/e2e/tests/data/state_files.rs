//! Tests for the metrics of checkpoint files and for the handling of corruption in them.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use kvorum_storage::checkpoint::{ListedSegment, Manifest};
use prost::Message;

const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Server flags for very frequent checkpoints and scrub passes.
const FLAGS: [&str; 3] = [
    "--snapshot-count=20",
    "--kvorum-checkpoint-pause=10ms",
    "--kvorum-scrub-pause=100ms",
];

fn put_keys(server: &SingleMemberServer, keys: u32) {
    block_on(try_put_keys(server.port(), keys)).expect("the puts succeed");
}

async fn try_put_keys(port: u16, keys: u32) -> Result<(), RawGrpcError> {
    let connection = RawGrpcConnection::open(port).await?;
    for number in 0..keys {
        let request = PutRequest {
            key: format!("key-{number}.").into(),
            value: vec![b'v'; 1000].into(),
            ..PutRequest::default()
        };
        let response = connection.call("etcdserverpb.KV/Put", &request).await;
        let _: PutResponse = response?;
    }
    Ok(())
}

/// Calls a method of the KV service on a new connection.
fn call<Response: Message + Default>(
    server: &SingleMemberServer,
    method: &str,
    request: &impl Message,
) -> Result<Response, RawGrpcError> {
    block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await?;
        let path = format!("etcdserverpb.KV/{method}");
        connection.call(&path, request).await
    })
}

fn read_metric(server: &SingleMemberServer, name: &str) -> f64 {
    let page = get(server.port(), "/metrics").expect("an HTTP response");
    parse_metric_samples(&page.body)[name]
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "no {what} in {TIMEOUT:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits for a checkpoint and for a full scrub pass over it.
fn start_with_scrubbed_checkpoint() -> SingleMemberServer {
    let server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &FLAGS).expect("Kvorum is built");
    put_keys(&server, 100);
    wait_until("checkpoint", || {
        read_metric(&server, "kvorum_segments") > 0.0
    });
    let rounds = read_metric(&server, "kvorum_scrub_rounds_total");
    wait_until("scrub pass", || {
        read_metric(&server, "kvorum_scrub_rounds_total") > rounds + 1.0
    });
    server
}

/// The checkpoint files whose names end in `suffix`, sorted by name.
fn state_files_with_suffix(server: &SingleMemberServer, suffix: &str) -> Vec<PathBuf> {
    let state = server.data_directory().join("member/state");
    let entries = fs::read_dir(state).expect("the state can be listed");
    let paths = entries.map(|entry| entry.expect("the state can be listed").path());
    let mut files: Vec<PathBuf> = paths
        .filter(|path| path.to_string_lossy().ends_with(suffix))
        .collect();
    files.sort();
    files
}

/// The segment files that the manifest lists. Any others are being created or deleted.
fn segments_in_manifest(server: &SingleMemberServer) -> Vec<PathBuf> {
    let manifest = state_files_with_suffix(server, "manifest").remove(0);
    let bytes = fs::read(&manifest).expect("a manifest").into();
    let listed = Manifest::decode(&bytes).expect("a valid manifest").segments;
    let path = |it: &ListedSegment| manifest.with_file_name(it.id.file_name());
    listed.iter().map(path).collect()
}

/// Flips one bit in a file. Returns `false` if the file no longer exists.
fn flip_bit(path: &Path, offset: usize) -> bool {
    let Ok(file) = OpenOptions::new().read(true).write(true).open(path) else {
        return false;
    };
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64)
        .expect("a byte");
    byte[0] ^= 0x10;
    file.write_all_at(&byte, offset as u64).expect("a byte");
    true
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().expect("a file");
    name.to_string_lossy().into_owned()
}

#[test]
fn metrics_report_checkpoints_segments_and_scrubs() {
    let server = start_with_scrubbed_checkpoint();
    let value = |name| read_metric(&server, name);
    wait_until("durable checkpoint", || {
        value("kvorum_checkpoint_index") > 20.0
    });
    assert!(value("kvorum_checkpoint_age_seconds") < TIMEOUT.as_secs_f64());
    assert!(value("etcd_disk_backend_commit_duration_seconds_count") > 0.0);
    wait_until("records in files", || {
        value("kvorum_segment_bytes") > 10_000.0
    });
    assert!((0.0..=1.0).contains(&value("kvorum_segment_live_ratio")));
    assert!(value("kvorum_scrub_bytes_total") > 0.0);
    assert!(value("kvorum_scrub_last_round_timestamp_seconds") > 1e9);
    // Small segments are merged even without deletions.
    wait_until("segment merge", || {
        put_keys(&server, 20);
        value("kvorum_copier_bytes_total") > 0.0
    });
    assert!(value("kvorum_copier_speed_bytes_per_second") > 0.0);
    assert!(value("kvorum_disk_free_bytes") > 0.0);
    for quiet in [
        "kvorum_scrub_damages_total",
        "kvorum_segments_unwritten",
        "kvorum_segments_retired",
        "kvorum_disk_reserve_bytes",
    ] {
        assert!(value(quiet) >= 0.0);
    }
}

fn read_memory_maps(server: &SingleMemberServer) -> String {
    fs::read_to_string(format!("/proc/{}/maps", server.pid())).expect("the process is running")
}

#[test]
fn segments_are_memory_mapped_after_sealing_and_restart() {
    let mut server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &FLAGS).expect("Kvorum is built");
    let listed_are_mapped = |server: &SingleMemberServer| {
        if state_files_with_suffix(server, "manifest").is_empty() {
            return false;
        }
        let listed = segments_in_manifest(server);
        let maps = read_memory_maps(server);
        let is_mapped = |path: &PathBuf| maps.contains(&file_name(path));
        !listed.is_empty() && listed.iter().all(is_mapped)
    };
    // Merged segments are unmapped but stay in the manifest until the next checkpoint. Puts trigger one, but
    // may also trigger another merge.
    let all_mapped = |server: &SingleMemberServer| {
        const POLLS: usize = 50;
        put_keys(server, 20);
        (0..POLLS).any(|_| {
            std::thread::sleep(POLL_INTERVAL);
            listed_are_mapped(server)
        })
    };
    wait_until("map of each segment", || all_mapped(&server));
    server.kill();
    server.restart();
    wait_until("map of each segment", || all_mapped(&server));
}

#[test]
fn background_scrub_detects_corrupt_segment() {
    warnings::allow(causes::DAMAGE);
    let mut server = start_with_scrubbed_checkpoint();
    // A merge may replace the segment before the scrub reads it. If so, corrupt another.
    let mut damaged;
    loop {
        damaged = segments_in_manifest(&server).remove(0);
        // Corrupt a value, which only the scrub reads here.
        let Ok(bytes) = fs::read(&damaged) else {
            continue;
        };
        let value = bytes.windows(9).position(|window| window == b"vvvvvvvvv");
        if !flip_bit(&damaged, value.expect("a value")) {
            continue;
        }
        let port = server.port();
        wait_until("server exit", || {
            // Puts trigger the checkpoint that drops a merged segment from the manifest. They fail once the
            // server has exited.
            let _ = block_on(try_put_keys(port, 1));
            !server.is_running() || !segments_in_manifest(&server).contains(&damaged)
        });
        if !server.is_running() {
            break;
        }
    }
    let (status, _) = server.wait_exit();
    assert_eq!(status.code(), Some(1));
    let log = server.log_lines().join("\n");
    for word in [
        &file_name(&damaged),
        "a checkpoint file is damaged",
        "offset",
    ] {
        assert!(log.contains(word), "no {word:?} in {log}");
    }
}

/// Returns a stopped server, and the segment in which the value of its first key is damaged.
fn damage_first_value() -> (SingleMemberServer, PathBuf) {
    warnings::allow(causes::DAMAGE);
    // A single checkpoint leaves nothing to merge, so only the requests read the value.
    let flags = ["--snapshot-count=60", FLAGS[1], "--kvorum-scrub-pause=0"];
    let mut server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &flags).expect("Kvorum is built");
    put_keys(&server, 100);
    wait_until("checkpoint", || {
        !state_files_with_suffix(&server, "manifest").is_empty()
    });
    // After a restart, the first value can only come from the segment.
    server.kill();
    let segment = segments_in_manifest(&server).remove(0);
    let bytes = fs::read(&segment).expect("a segment");
    let value = bytes.windows(9).position(|window| window == b"vvvvvvvvv");
    assert!(flip_bit(&segment, value.expect("a value")));
    (server, segment)
}

#[test]
fn reading_corrupt_value_stops_the_server() {
    let (mut server, segment) = damage_first_value();
    // The list starts with a value so large that it reads the corrupt one only while sending.
    for (key, range_end) in [("key-0.", ""), ("a", "z")] {
        server.restart();
        let large = PutRequest {
            key: "a".into(),
            value: vec![b'a'; 1 << 20].into(),
            ..PutRequest::default()
        };
        let _: PutResponse = call(&server, "Put", &large).expect("the put succeeds");
        let read = |key: &'static str, range_end: &'static str| {
            let request = RangeRequest {
                key: key.into(),
                range_end: range_end.into(),
                ..RangeRequest::default()
            };
            call::<RangeResponse>(&server, "Range", &request)
        };
        assert_eq!(read("key-1.", "").expect("an intact value").count, 1);
        assert!(read(key, range_end).is_err(), "{key} to {range_end}");
        assert_eq!(server.wait_exit().0.code(), Some(1));
        let log = server.log_lines().join("\n");
        assert!(log.contains(&file_name(&segment)), "{log}");
        assert!(log.contains(REMEDY) && !log.contains("stacktrace"), "{log}");
    }
}

/// Such an entry stops the member at every start, and no tool could read its other keys.
#[test]
fn intact_keys_can_be_read_behind_an_entry_that_needs_a_damaged_value() {
    let (mut server, _) = damage_first_value();
    server.restart();
    let keep_value = PutRequest {
        key: "key-0.".into(),
        ignore_value: true,
        ..PutRequest::default()
    };
    assert!(call::<PutResponse>(&server, "Put", &keep_value).is_err());
    server.wait_exit();

    let get = |key| {
        let mut command = std::process::Command::new(kvorum_e2e::peers::kvorum_etcdctl_binary());
        command
            .args(["get", key, "--from"])
            .arg(server.data_directory());
        run_to_completion(&mut command, "", TIMEOUT)
    };
    let intact = get("key-99.");
    assert!(intact.stdout.starts_with("key-99.\n"), "{intact:?}");
    assert!(intact.stderr.contains("revision 101"), "{intact:?}");
    assert_ne!(get("key-0.").code, Some(0));
}

const REMEDY: &str = "from a snapshot or backup";

fn wait_for_defect(server: &SingleMemberServer, kind: &str, value: f64) {
    let name = format!("kvorum_data_defect{{kind=\"{kind}\"}}");
    wait_until(&name, || {
        let page = get(server.port(), "/metrics").expect("the member runs");
        parse_metric_samples(&page.body).get(&name) == Some(&value)
    });
}

/// Guards against a member that looks healthy after each restart, until the next read of the damaged value.
#[test]
fn member_that_starts_with_unrepaired_damage_says_so() {
    warnings::allow(causes::DAMAGE);
    let mut server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    put_keys(&server, 1);
    server.kill();
    let state = server.data_directory().join("member/state");
    fs::write(state.join("damaged"), "").expect("a writable directory");
    for _ in 0..2 {
        server.restart();
        wait_for_defect(&server, "damaged", 1.0);
    }
}

#[test]
fn scrub_that_finds_no_damage_ends_the_report_of_it() {
    let server = start_with_scrubbed_checkpoint();
    let marker = server
        .data_directory()
        .join("member/state/damage-unrepaired");
    fs::write(&marker, "").expect("a writable directory");
    wait_until("a clean scrub", || !marker.exists());
    wait_for_defect(&server, "damaged", 0.0);
}

#[test]
fn deleted_segment_is_reported_while_the_member_still_has_its_data() {
    warnings::allow(causes::DAMAGE);
    // A single checkpoint leaves nothing to merge.
    let flags = [
        "--snapshot-count=60",
        FLAGS[1],
        "--kvorum-scrub-pause=100ms",
    ];
    let mut server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &flags).expect("Kvorum is built");
    put_keys(&server, 100);
    wait_until("checkpoint", || {
        !state_files_with_suffix(&server, "manifest").is_empty()
    });
    wait_for_defect(&server, "missing", 0.0);
    fs::remove_file(segments_in_manifest(&server).remove(0)).expect("a segment");
    wait_for_defect(&server, "missing", 1.0);
    let request = RangeRequest {
        key: "key-0.".into(),
        ..RangeRequest::default()
    };
    let read = call::<RangeResponse>(&server, "Range", &request);
    assert_eq!(read.expect("the mapping is intact").count, 1);
    server.kill();
    warnings::allow(causes::EXIT);
    let mut start = server.launch_command(server.port());
    let refused = run_to_completion(&mut start, "", Duration::from_secs(120));
    assert!(refused.stderr.contains(REMEDY), "{refused:?}");
}

fn overwrite_and_compact(server: &SingleMemberServer, key: u32) -> Result<(), RawGrpcError> {
    block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await?;
        let key = format!("large-{key}");
        let request = CompactionRequest {
            revision: connection.put_value_of_size(&key, 1 << 20).await?,
            physical: true,
        };
        let response = connection.call("etcdserverpb.KV/Compact", &request).await;
        response.map(|_: CompactionResponse| ())
    })
}

/// A damaged value shows whether a compaction reads it.
#[test]
fn compaction_after_a_restart_skips_the_values_with_saved_hashes() {
    warnings::allow(causes::DAMAGE);
    for keeps_hashes in [true, false] {
        let flags = ["--snapshot-count=60", FLAGS[1]];
        let mut server =
            SingleMemberServer::start(ServerUnderTest::Kvorum, &flags).expect("Kvorum is built");
        for key in 0..20 {
            overwrite_and_compact(&server, key).expect("nothing is damaged");
        }
        // A compaction hashes the segments that are written by then, and a checkpoint saves the hashes.
        let hashes = server.data_directory().join("member/state/hashes");
        let header_bytes = "kvorum-hashes 1\n".len() as u64;
        wait_until("saved hashes", || {
            overwrite_and_compact(&server, 19).expect("nothing is damaged");
            put_keys(&server, 60);
            hashes.metadata().is_ok_and(|it| it.len() > header_bytes)
        });
        server.terminate();
        assert!(flip_bit(&segments_in_manifest(&server)[0], 9 << 19));
        if !keeps_hashes {
            fs::remove_file(hashes).expect("a file");
        }
        server.restart();
        assert_eq!(overwrite_and_compact(&server, 1).is_ok(), keeps_hashes);
    }
}

#[test]
fn running_server_rewrites_corrupt_manifest() {
    warnings::allow(causes::DAMAGE);
    let mut server = start_with_scrubbed_checkpoint();
    let manifest = state_files_with_suffix(&server, "manifest").remove(0);
    let text = "the checkpoint manifest on disk is damaged; rewriting it";
    let found = || server.wait_for_log_line(text, Duration::ZERO);
    // A checkpoint or merge may replace the manifest before the scrub reads it.
    loop {
        assert!(flip_bit(&manifest, 30), "the manifest is missing");
        let damaged = fs::read(&manifest).expect("a manifest");
        let is_new = || fs::read(&manifest).expect("a manifest") != damaged;
        wait_until("detection or replacement of the manifest", || {
            found() || is_new()
        });
        if found() {
            put_keys(&server, 1);
            wait_until("new manifest", is_new);
            break;
        }
    }
    server.kill();
    server.restart();
}

#[test]
fn startup_reports_a_missing_checkpoint_and_keeps_its_segments() {
    warnings::allow(causes::DAMAGE);
    let mut server = start_with_scrubbed_checkpoint();
    // The WAL is written in order, so this put waits for the checkpoint's WAL record.
    put_keys(&server, 1);
    server.kill();
    let manifest = state_files_with_suffix(&server, "manifest").remove(0);
    let contents = fs::read(&manifest).expect("a manifest");
    fs::remove_file(&manifest).expect("the manifest can be removed");
    let ProcessOutput { code, stderr, .. } =
        run_to_completion(&mut server.launch_command(server.port()), "", TIMEOUT);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("there is no checkpoint in"), "{stderr}");
    fs::write(&manifest, contents).expect("the manifest can be put back");
    server.restart();
}

#[test]
fn startup_reports_corruption_with_file_and_offset() {
    warnings::allow(causes::DAMAGE);
    let mut server = start_with_scrubbed_checkpoint();
    server.kill();
    let manifest = state_files_with_suffix(&server, "manifest").remove(0);
    let segment = segments_in_manifest(&server).remove(0);
    let end = fs::metadata(&segment).expect("a segment").len() as usize;
    for (file, at) in [(&manifest, 30), (&segment, 3), (&segment, end - 60)] {
        assert!(flip_bit(file, at), "the file is missing");
        let ProcessOutput { code, stderr, .. } =
            run_to_completion(&mut server.launch_command(server.port()), "", TIMEOUT);
        assert_eq!(code, Some(1), "{stderr}");
        for word in [&file_name(file), "offset"] {
            assert!(stderr.contains(word), "no {word:?} in {stderr}");
        }
        assert!(flip_bit(file, at), "the file is missing");
    }
    server.restart();
}
