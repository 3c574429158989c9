//! Tests of the `KV.RangeStream` RPC.

use std::fs;

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, RangeRequest,
    RangeResponse, RangeStreamResponse,
};

use crate::service_rules::{connect, grpc_error, put, start_call};

const RANGE_STREAM: &str = "etcdserverpb.KV/RangeStream";
const RANGE: &str = "etcdserverpb.KV/Range";

on_each_server!(
    range_stream_sends_small_values_in_growing_chunks,
    range_stream_shrinks_chunks_for_large_values,
    unsupported_range_stream_options_are_rejected,
    range_stream_reads_a_single_revision,
);

fn all_keys_request() -> RangeRequest {
    RangeRequest {
        key: "key-".into(),
        range_end: "key.".into(),
        ..RangeRequest::default()
    }
}

/// Writes keys, the first at revision 2.
async fn put_numbered_keys(connection: &RawGrpcConnection, keys: u32, value_bytes: usize) {
    let value = Bytes::from(vec![b'v'; value_bytes]);
    for number in 0..keys {
        put(connection, format!("key-{number:04}"), value.clone()).await;
    }
}

async fn next_chunk(stream: &mut RawGrpcStream) -> Result<Option<RangeResponse>, RawGrpcError> {
    let message: Option<RangeStreamResponse> = stream.next().await?;
    Ok(message.map(|message| message.range_response.expect("a chunk")))
}

/// Checks the key order, and that only the last chunk has a header, `more` and `count`.
async fn read_and_check_range_stream(
    connection: &RawGrpcConnection,
    request: &RangeRequest,
) -> Result<RangeStreamSummary, RawGrpcError> {
    let mut stream = start_call(connection, RANGE_STREAM, request).await;
    let mut chunks = RangeStreamSummary::default();
    while let Some(chunk) = next_chunk(&mut stream).await? {
        assert!(
            chunks.last.is_none(),
            "received a chunk after the final one"
        );
        chunks.sizes.push(chunk.kvs.len());
        if chunk.header.is_none() {
            assert_eq!(
                (chunk.more, chunk.count),
                (false, 0),
                "only the final chunk may set more and count"
            );
        } else {
            chunks.last = Some(chunk.clone());
        }
        for pair in chunk.kvs {
            assert!(chunks.keys.last() < Some(&pair.key), "out of order");
            chunks.keys.push(pair.key);
            chunks.value_bytes += pair.value.len();
        }
    }
    Ok(chunks)
}

#[derive(Default)]
struct RangeStreamSummary {
    sizes: Vec<usize>,
    keys: Vec<Bytes>,
    value_bytes: usize,
    last: Option<RangeResponse>,
}

impl RangeStreamSummary {
    fn final_more_count_and_revision(&self) -> (bool, i64, i64) {
        let last = self.last.as_ref().expect("a last chunk");
        let header = last.header.as_ref().expect("header");
        assert_ne!(
            (header.cluster_id, header.member_id, header.raft_term),
            (0, 0, 0)
        );
        (last.more, last.count, header.revision)
    }
}

fn range_stream_sends_small_values_in_growing_chunks(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let limited = |limit| RangeRequest {
        limit,
        ..all_keys_request()
    };
    let counted = |limit| RangeRequest {
        count_only: true,
        ..limited(limit)
    };
    let empty = RangeRequest {
        key: "nothing".into(),
        ..RangeRequest::default()
    };
    let single = RangeRequest {
        key: "key-0007".into(),
        ..RangeRequest::default()
    };
    let earlier = |revision| RangeRequest {
        revision,
        ..all_keys_request()
    };
    let cases: Vec<(RangeRequest, &[usize], (bool, i64))> = vec![
        (all_keys_request(), &[10, 20, 40, 30], (false, 100)),
        (
            RangeRequest {
                serializable: true,
                ..all_keys_request()
            },
            &[10, 20, 40, 30],
            (false, 100),
        ),
        (limited(5), &[5], (true, 100)),
        (limited(10), &[10], (true, 100)),
        (limited(12), &[10, 2], (true, 100)),
        (limited(30), &[10, 20], (true, 100)),
        (limited(99), &[10, 20, 40, 29], (true, 100)),
        (limited(100), &[10, 20, 40, 30], (false, 100)),
        (limited(1000), &[10, 20, 40, 30], (false, 100)),
        (counted(0), &[0], (false, 100)),
        (counted(3), &[0], (false, 100)),
        (empty, &[0], (false, 0)),
        (single, &[1], (false, 1)),
        (earlier(13), &[10, 2], (false, 12)),
        (earlier(11), &[10], (false, 10)),
        (earlier(1), &[0], (false, 0)),
    ];
    block_on(async {
        let connection = connect(&server).await;
        put_numbered_keys(&connection, 100, 10).await;
        for (request, sizes, (more, count)) in cases {
            let chunks = read_and_check_range_stream(&connection, &request)
                .await
                .expect("chunks");
            assert_eq!(chunks.sizes, sizes, "{request:?}");
            assert_eq!(
                chunks.final_more_count_and_revision(),
                (more, count, 101),
                "{request:?}"
            );
        }
        let bare = RangeRequest {
            keys_only: true,
            ..all_keys_request()
        };
        let chunks = read_and_check_range_stream(&connection, &bare)
            .await
            .expect("chunks");
        assert_eq!((chunks.sizes.len(), chunks.keys.len()), (4, 100));
        assert_eq!(chunks.value_bytes, 0);
    });
}

fn range_stream_shrinks_chunks_for_large_values(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--max-request-bytes", "65536"]) else {
        return;
    };
    const VALUE_BYTES: usize = 16 << 10;
    block_on(async {
        let connection = connect(&server).await;
        // Ten values exceed twice the request limit, so the chunk size halves. It then stays at five.
        put_numbered_keys(&connection, 24, VALUE_BYTES).await;
        let chunks = read_and_check_range_stream(&connection, &all_keys_request())
            .await
            .expect("chunks");
        assert_eq!(chunks.sizes, [10, 5, 5, 4]);
        assert_eq!(chunks.final_more_count_and_revision(), (false, 24, 25));
        assert_eq!(chunks.value_bytes, 24 * VALUE_BYTES);
    });
}

fn unsupported_range_stream_options_are_rejected(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let sorted = |target: SortTarget, order: SortOrder| RangeRequest {
        sort_target: target as i32,
        sort_order: order as i32,
        ..all_keys_request()
    };
    let (none, up, down) = (SortOrder::None, SortOrder::Ascend, SortOrder::Descend);
    let order = || grpc_error(12, "RangeStream does not support custom sort orders");
    let filter = || grpc_error(12, "RangeStream does not support revision filters");
    let option = || grpc_error(3, "etcdserver: invalid sort option");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    let future = "etcdserver: mvcc: required revision is a future revision";
    let with = |change: &dyn Fn(&mut RangeRequest)| {
        let mut request = all_keys_request();
        change(&mut request);
        request
    };
    let cases = vec![
        (sorted(SortTarget::Key, none), Ok(())),
        (sorted(SortTarget::Key, up), Ok(())),
        (sorted(SortTarget::Key, down), order()),
        // etcd accepts a sort target without an order, and then loses keys.
        (
            sorted(SortTarget::Mod, none),
            if subject == ServerUnderTest::Kvorum {
                order()
            } else {
                Ok(())
            },
        ),
        (sorted(SortTarget::Mod, up), order()),
        (sorted(SortTarget::Value, down), order()),
        (with(&|r| r.min_mod_revision = 2), filter()),
        (with(&|r| r.max_mod_revision = 2), filter()),
        (with(&|r| r.min_create_revision = 2), filter()),
        (with(&|r| r.max_create_revision = 2), filter()),
        (
            with(&|r| (r.min_mod_revision, r.sort_order) = (2, 2)),
            order(),
        ),
        (with(&|r| r.sort_order = 7), option()),
        (with(&|r| r.sort_target = 7), option()),
        (
            with(&|r| r.key = Bytes::new()),
            grpc_error(3, "etcdserver: key is not provided"),
        ),
        (with(&|r| r.revision = 2), grpc_error(11, compacted)),
        (with(&|r| r.revision = 3), Ok(())),
        (with(&|r| r.revision = 9), grpc_error(11, future)),
    ];
    block_on(async {
        let connection = connect(&server).await;
        put_numbered_keys(&connection, 3, 10).await;
        let compact = CompactionRequest {
            revision: 3,
            physical: true,
        };
        let done = connection.call("etcdserverpb.KV/Compact", &compact).await;
        let _: CompactionResponse = done.expect("compact");
        for (request, expected) in cases {
            let response = read_and_check_range_stream(&connection, &request)
                .await
                .map(drop);
            assert_eq!(response, expected, "{request:?}");
        }
    });
}

/// HTTP/2 flow control window of a slow reader, in bytes.
const SMALL_WINDOW: u32 = 65_535;
/// A value size that exceeds the slow reader's flow control window.
const LARGE_BYTES: usize = 128 << 10;

async fn start_slow_reader(server: &SingleMemberServer) -> (RawGrpcConnection, RawGrpcStream) {
    let reader = RawGrpcConnection::open_with_window(server.port(), SMALL_WINDOW).await;
    let reader = reader.expect("the server accepts connections");
    let mut stream = start_call(&reader, RANGE_STREAM, &all_keys_request()).await;
    let first = next_chunk(&mut stream).await.expect("a chunk");
    assert_eq!(first.expect("a chunk").kvs.len(), 10);
    (reader, stream)
}

fn range_stream_reads_a_single_revision(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        const KEYS: u32 = 24;
        put_numbered_keys(&connection, KEYS, LARGE_BYTES).await;
        let (_reader, mut stream) = start_slow_reader(&server).await;
        let mut keys = 10;

        // Modify keys that have not been streamed yet.
        let delete = DeleteRangeRequest {
            key: "key-0020".into(),
            range_end: "key-0022".into(),
            ..DeleteRangeRequest::default()
        };
        let deleted = connection.call("etcdserverpb.KV/DeleteRange", &delete);
        let deleted: DeleteRangeResponse = deleted.await.expect("delete");
        assert_eq!(deleted.deleted, 2);
        put(&connection, "key-0023", "short").await;
        put(&connection, "key-0024", "new").await;
        // etcd would end the stream.
        if subject == ServerUnderTest::Kvorum {
            let compact = CompactionRequest {
                revision: i64::from(KEYS) + 4,
                physical: true,
            };
            let done = connection.call("etcdserverpb.KV/Compact", &compact).await;
            let _: CompactionResponse = done.expect("compact");
        }

        let began = i64::from(KEYS) + 1;
        let mut end = None;
        while let Some(chunk) = next_chunk(&mut stream).await.expect("a chunk") {
            for pair in &chunk.kvs {
                assert_eq!(pair.value.len(), LARGE_BYTES, "{:?}", pair.key);
                assert!(pair.mod_revision <= began, "{:?}", pair.key);
            }
            keys += chunk.kvs.len();
            end = chunk.header.map(|header| (header.revision, chunk.count));
        }
        assert_eq!(keys, KEYS as usize);
        assert_eq!(end, Some((began, i64::from(KEYS))));
    });
}

/// The server's memory use, excluding mapped files.
fn anonymous_memory_bytes(server: &SingleMemberServer) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid()))
        .expect("the process is running");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kibibytes = line.expect("a size").trim().trim_end_matches(" kB");
    kibibytes.parse::<usize>().expect("a number") << 10
}

const READERS: usize = 8;
const READERS_KEYS: u32 = 160;
/// A stalled reader costs its windows and a few chunks (about 3.5 MB), never the whole 20 MiB response.
const READERS_BYTES_MAX: usize = READERS * LARGE_BYTES * READERS_KEYS as usize / 2;

/// Returns the server's memory growth in bytes while readers are stalled. Also checks that every reader
/// eventually gets all keys.
async fn memory_growth_with_stalled_readers(server: &SingleMemberServer, method: &str) -> usize {
    let connection = connect(server).await;
    put_numbered_keys(&connection, READERS_KEYS, LARGE_BYTES).await;
    let before = anonymous_memory_bytes(server);
    let mut readers = Vec::new();
    for _ in 0..READERS {
        let reader = RawGrpcConnection::open_with_window(server.port(), SMALL_WINDOW).await;
        let reader = reader.expect("the server accepts connections");
        let stream = start_call(&reader, method, &all_keys_request()).await;
        readers.push((reader, stream));
    }
    // Give the server time to buffer as much as it will.
    for number in 0..500 {
        put(&connection, "other", format!("{number}")).await;
    }
    let growth = anonymous_memory_bytes(server).saturating_sub(before);
    for (_, stream) in &mut readers {
        let mut pairs = 0;
        if method == RANGE_STREAM {
            while let Some(chunk) = next_chunk(stream).await.expect("a chunk") {
                pairs += chunk.kvs.len();
            }
        } else {
            let list: Option<RangeResponse> = stream.next().await.expect("a list");
            pairs += list.expect("a list").kvs.len();
        }
        assert_eq!(pairs, READERS_KEYS as usize);
    }
    growth
}

#[test]
fn stalled_range_readers_use_bounded_server_memory() {
    for method in [RANGE_STREAM, RANGE] {
        let server =
            SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
        let more = block_on(memory_growth_with_stalled_readers(&server, method));
        assert!(
            more < READERS_BYTES_MAX,
            "{method}: {more} bytes more for {READERS} readers"
        );
    }
}
