//! Tests for the compression of snapshots between Kvorum members.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use kvorum_client::FluentClient;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{LIMIT, block_on};
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, PreviousRelease};
use kvorum_e2e::warnings;
use serde_json::Value;

use crate::cluster::peer_port::{
    cluster_and_member_id, read_http_response, snapshot_request_prefix,
};
use crate::cluster::snapshots::{SHORT_LOG_STABLE_LEADER, check_snapshot_catch_up};

const VALUE_BYTES: usize = 500_000;

fn text() -> Vec<u8> {
    let lines =
        (0..).flat_map(|number| format!("image: registry/app-{}\n", number % 100).into_bytes());
    lines.take(VALUE_BYTES).collect()
}

fn noise() -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(1);
    (0..VALUE_BYTES).map(|_| rng.u8(..)).collect()
}

fn put_values(cluster: &TestCluster, values: impl IntoIterator<Item = Vec<u8>>) {
    block_on(async {
        let client = FluentClient::new(cluster.endpoints()).expect("a client");
        let client = client.with_timeout(LIMIT);
        for (number, value) in values.into_iter().enumerate() {
            let put = client.put(format!("data{number}"), value).await;
            put.expect("the put succeeds");
        }
    });
}

/// The size of the member's last snapshot, before and after compression.
fn sent_bytes(cluster: &TestCluster, leader: usize) -> [usize; 2] {
    let lines = cluster.log_lines(leader);
    let line = lines
        .iter()
        .rfind(|it| it.contains("sent database snapshot"));
    let line: Value = serde_json::from_str(line.expect("a sent snapshot")).expect("JSON");
    assert_eq!(line["form"], "files");
    ["bytes", "wire-bytes"].map(|name| line[name].as_u64().expect(name) as usize)
}

/// The start of a snapshot is compressed on any link, so this store is small enough not to depend on timing.
#[test]
fn snapshot_with_compressed_and_plain_blocks_is_installed() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &SHORT_LOG_STABLE_LEADER) else {
        return;
    };
    put_values(&cluster, [noise(), text(), text()]);
    let leader = cluster.wait_for_leader();
    let member = (leader + 1) % 3;
    check_snapshot_catch_up(&mut cluster, member, 0);
    let [plain, wire] = sent_bytes(&cluster, leader);
    assert!(plain > 3 * VALUE_BYTES, "{plain}");
    assert!((VALUE_BYTES..VALUE_BYTES * 3 / 2).contains(&wire), "{wire}");
    cluster.restart(member);
    cluster.wait_for_equal_hashes();
}

#[test]
fn snapshots_go_uncompressed_to_and_from_the_previous_release() {
    let members = [Kvorum, PreviousRelease, Kvorum];
    let Some(mut cluster) = TestCluster::start(&members, &SHORT_LOG_STABLE_LEADER) else {
        return;
    };
    put_values(&cluster, [text()]);
    for (round, (leader, follower)) in [(0, 1), (1, 2)].into_iter().enumerate() {
        cluster.move_leader_to(leader);
        check_snapshot_catch_up(&mut cluster, follower, round);
    }
    let [plain, wire] = sent_bytes(&cluster, 0);
    assert_eq!(plain, wire);
}

fn block(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind][..], &(payload.len() as u32).to_le_bytes(), payload].concat()
}

/// A zstd frame that does not announce its size. Each part is stored as it is, or is one byte with a count.
fn zstd_frame(parts: &[(&[u8], usize)]) -> Vec<u8> {
    let mut frame = b"\x28\xb5\x2f\xfd\x00\x58".to_vec();
    for (index, (bytes, length)) in parts.iter().enumerate() {
        let (is_run, is_last) = (bytes.len() != *length, index + 1 == parts.len());
        let header = length << 3 | usize::from(is_run) << 1 | usize::from(is_last);
        frame.extend(&header.to_le_bytes()[..3]);
        frame.extend(*bytes);
    }
    frame
}

#[test]
fn damaged_compressed_snapshots_are_rejected() {
    warnings::allow(&["failed to save incoming database snapshot"]);
    let Some(cluster) = TestCluster::start(&[Kvorum; 2], &[]) else {
        return;
    };
    let (cluster_id, own) = cluster_and_member_id(&cluster, 0);
    let (_, other) = cluster_and_member_id(&cluster, 1);
    let id = |hex: &str| u64::from_str_radix(hex, 16).expect("an ID");
    let prefix = snapshot_request_prefix(id(&other), id(&own), &cluster_id, 2);
    let blank_line = prefix.windows(4).position(|it| it == b"\r\n\r\n");
    let (head, message) = prefix.split_at(blank_line.expect("headers") + 4);

    let stream_header = b"KVORUMst\x01\0\0\0";
    let altered = [stream_header, &b"\x01\x01\0\0\0\0\0\0\0x"[..]].concat();
    let altered = zstd_frame(&[(&altered, altered.len())]);
    let oversized = zstd_frame(&[(&b"x"[..], 128 << 10); 5]);
    for (blocks, expected_error) in [
        (block(2, b"x"), "block of unknown kind 2"),
        (
            b"\x01\xff\xff\xff\xff".to_vec(),
            "length 4294967295 exceeds the limit of 524288",
        ),
        (block(1, b"no zstd frame"), "cannot decompress a block"),
        (
            block(1, &altered[..altered.len() - 1]),
            "cannot decompress a block",
        ),
        (block(1, &oversized), "Destination buffer is too small"),
        (block(1, &altered), "snapshot chunk is corrupt"),
        (block(1, &altered)[..9].to_vec(), "ends within a block"),
        (block(0, stream_header), "snapshot stream is truncated"),
    ] {
        let length = message.len() + blocks.len();
        let head = String::from_utf8_lossy(head)
            .replace("/raft/snapshot", "/kvorum/snapshot")
            .replace(
                "1000000",
                &format!("{length}\r\nX-Kvorum-Compression: zstd"),
            );
        let stream = TcpStream::connect(("127.0.0.1", cluster.peer_port(0)));
        let mut stream = stream.expect("the peer port is open");
        let request = [head.as_bytes(), message, &blocks].concat();
        stream.write_all(&request).expect("the request is sent");
        let limit = Some(Duration::from_secs(60));
        stream.set_read_timeout(limit).expect("the timeout is set");
        let (status, text) = read_http_response(&mut stream);
        assert_eq!(status, 500, "{text}");
        assert!(text.contains(expected_error), "{expected_error}: {text}");
    }
    cluster.put("k", "v");
    cluster.wait_for_equal_hashes();
}

mod full_tier {
    use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};

    use super::*;

    /// The proxy holds 4 MiB for each delay. The store is several times what it and the sockets take before the sender waits.
    #[test]
    fn compression_goes_on_over_a_slow_link() {
        let cluster = TestCluster::new_unstarted(&[Kvorum; 3], &SHORT_LOG_STABLE_LEADER);
        let Some(mut cluster) = cluster else {
            return;
        };
        let network = FaultInjectingProxy::between_members(&mut cluster, 1);
        cluster.launch_all();
        put_values(&cluster, std::iter::repeat_n(text(), 200));
        cluster.wait_for_equal_hashes();
        let leader = cluster.wait_for_leader();
        let member = (leader + 1) % 3;
        let slow_link = LinkFaults {
            delay: Duration::from_secs(1),
            ..LinkFaults::default()
        };
        network.set_link_faults(leader, member, slow_link);
        check_snapshot_catch_up(&mut cluster, member, 0);
        let [plain, wire] = sent_bytes(&cluster, leader);
        // The first 2 MiB are compressed on any link. How much more depends on how busy the machine is.
        assert!(wire < plain - (4 << 20), "{wire} of {plain}");
    }
}
