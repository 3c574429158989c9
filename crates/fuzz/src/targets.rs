//! The fuzz targets and their invariants.

use std::cell::Cell;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use kvorum_member::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};
use kvorum_net::{dns, handshake};
use kvorum_storage::bolt::{BoltReadError, BoltReader, ReadAt};
use kvorum_storage::checkpoint::Manifest;
use kvorum_storage::segment::{MergedKeyTables, Segment, SegmentDamage, SegmentScrubber};
use kvorum_transport::fuzzing;

use crate::checkpoint::{self, CHUNK_HEADER_BYTES};
use crate::{backup, json, kubernetes, network, seeds, text, tls, wal};

/// A parser of files or network input that can be fuzzed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FuzzTarget {
    /// Fuzzes the segment file parser.
    Segment,
    /// Fuzzes the checkpoint manifest parser.
    Manifest,
    /// Fuzzes manifest bodies, snapshot streams, repair markers, and etcd's `.snap` files.
    Checkpoint,
    /// Fuzzes the parser of etcd's database file.
    Bolt,
    /// Fuzzes the names and log objects of a backup.
    Backup,
    /// Fuzzes an HTTP/1 connection, and the header values that the handlers parse.
    Http1,
    /// Fuzzes an HTTP/2 connection.
    Http2,
    /// Fuzzes the HPACK header decoder.
    Hpack,
    /// Fuzzes the messages of a gRPC call.
    Grpc,
    /// Fuzzes the Raft messages from a peer, and the texts of the other peer routes.
    Peer,
    /// Fuzzes the responses of a member to the gRPC proxy.
    Proxy,
    /// Fuzzes the JSON gateway's request parser.
    Json,
    /// Fuzzes the reader of the write-ahead log.
    Wal,
    /// Fuzzes the parser of a name server's responses.
    Dns,
    /// Fuzzes the parsers of `resolv.conf` and `hosts`.
    Resolver,
    /// Fuzzes the certificate verifier.
    X509,
    /// Fuzzes the reader of PEM files.
    Pem,
    /// Fuzzes the filter for TLS client hellos.
    Hello,
    /// Fuzzes JWTs and `--auth-token`.
    Jwt,
    /// Fuzzes the server's flags and environment variables.
    Flags,
    /// Fuzzes the configuration file.
    Yaml,
    /// Fuzzes URLs, endpoints and their lists.
    Url,
    /// Fuzzes Go's numbers, durations, quoting and escaping.
    Go,
    /// Fuzzes the command lines of the tools, and the other texts that they parse.
    Cli,
    /// Fuzzes the paths and forms of v2 requests.
    V2,
    /// Fuzzes the decoder of Kubernetes' objects, and what is made of them.
    Kubernetes,
}

impl FuzzTarget {
    /// All fuzz targets.
    pub const ALL: [FuzzTarget; 26] = [
        FuzzTarget::Segment,
        FuzzTarget::Manifest,
        FuzzTarget::Checkpoint,
        FuzzTarget::Bolt,
        FuzzTarget::Backup,
        FuzzTarget::Http1,
        FuzzTarget::Http2,
        FuzzTarget::Hpack,
        FuzzTarget::Grpc,
        FuzzTarget::Peer,
        FuzzTarget::Proxy,
        FuzzTarget::Json,
        FuzzTarget::Wal,
        FuzzTarget::Dns,
        FuzzTarget::Resolver,
        FuzzTarget::X509,
        FuzzTarget::Pem,
        FuzzTarget::Hello,
        FuzzTarget::Jwt,
        FuzzTarget::Flags,
        FuzzTarget::Yaml,
        FuzzTarget::Url,
        FuzzTarget::Go,
        FuzzTarget::Cli,
        FuzzTarget::V2,
        FuzzTarget::Kubernetes,
    ];

    /// Looks up a target by name, ignoring case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let is_named = |target: &FuzzTarget| format!("{target:?}").eq_ignore_ascii_case(name);
        Self::ALL.into_iter().find(is_named)
    }

    /// Parses `bytes` and returns whether they were accepted.
    ///
    /// # Panics
    ///
    /// If the parser breaks an invariant.
    pub fn run(self, bytes: &[u8]) -> bool {
        match self {
            FuzzTarget::Segment => fuzz_segment(bytes),
            FuzzTarget::Manifest => fuzz_manifest(bytes),
            FuzzTarget::Checkpoint => checkpoint::fuzz_saved_state(bytes),
            FuzzTarget::Bolt => fuzz_bolt(bytes),
            FuzzTarget::Backup => backup::fuzz_log_object(bytes),
            FuzzTarget::Http1 => network::fuzz_http1_requests(bytes),
            FuzzTarget::Http2 => fuzzing::fuzz_http2(bytes),
            FuzzTarget::Hpack => fuzzing::fuzz_header_block(bytes),
            FuzzTarget::Grpc => network::fuzz_grpc_call(bytes),
            FuzzTarget::Peer => network::fuzz_peer_input(bytes),
            FuzzTarget::Proxy => kvorum_proxy::fuzz_member_responses(bytes),
            FuzzTarget::Json => json::fuzz_json_request(bytes),
            FuzzTarget::Wal => wal::fuzz_wal(bytes),
            FuzzTarget::Dns => dns::fuzzing::fuzz_response(bytes),
            FuzzTarget::Resolver => dns::fuzzing::fuzz_resolver_files(bytes),
            FuzzTarget::X509 => tls::fuzz_certificate(bytes),
            FuzzTarget::Pem => tls::fuzz_pem(bytes),
            FuzzTarget::Hello => handshake::fuzz_client_hello(bytes),
            FuzzTarget::Jwt => kvorum_auth::fuzz_jwt(bytes),
            FuzzTarget::Flags => kvorum_config::fuzzing::fuzz_flags(bytes),
            FuzzTarget::Yaml => kvorum_config::fuzzing::fuzz_file(bytes),
            FuzzTarget::Url => text::fuzz_urls(bytes),
            FuzzTarget::Go => text::fuzz_go_values(bytes),
            FuzzTarget::Cli => text::fuzz_command_line(bytes),
            FuzzTarget::V2 => kvorum_v2::fuzzing::fuzz_key_requests(bytes),
            FuzzTarget::Kubernetes => kubernetes::fuzz_stored_value(bytes),
        }
    }

    /// Like [`run`](Self::run), and once more with repaired checksums.
    pub fn run_with_repair(self, bytes: &[u8]) -> bool {
        let mut repaired = bytes.to_vec();
        self.repair_checksums(&mut repaired);
        self.run(bytes) | (repaired != bytes && self.run(&repaired))
    }

    /// Valid inputs to mutate.
    #[must_use]
    pub fn seed_inputs(self) -> Vec<Vec<u8>> {
        match self {
            FuzzTarget::Segment => seeds::segment_seeds(),
            FuzzTarget::Manifest => seeds::manifest_seeds(),
            FuzzTarget::Checkpoint => checkpoint::seed_inputs(),
            FuzzTarget::Bolt => seeds::database_seeds(),
            FuzzTarget::Backup => backup::seed_inputs(),
            FuzzTarget::Http1 => network::http1_seeds(),
            FuzzTarget::Http2 => network::http2_seeds(),
            FuzzTarget::Hpack => network::hpack_seeds(),
            FuzzTarget::Grpc => network::grpc_seeds(),
            FuzzTarget::Peer => network::peer_seeds(),
            FuzzTarget::Proxy => network::proxy_seeds(),
            FuzzTarget::Json => json::seed_inputs(),
            FuzzTarget::Wal => wal::seed_inputs(),
            FuzzTarget::Dns => network::dns_seeds(),
            FuzzTarget::Resolver => text::to_seeds(text::RESOLVER_FILES),
            FuzzTarget::X509 => tls::certificate_seeds(),
            FuzzTarget::Pem => tls::pem_seeds(),
            FuzzTarget::Hello => tls::client_hello_seeds(),
            FuzzTarget::Jwt => text::to_seeds(text::JWTS),
            FuzzTarget::Flags => text::to_seeds(text::FLAGS),
            FuzzTarget::Yaml => text::to_seeds(text::YAML),
            FuzzTarget::Url => text::to_seeds(text::URLS),
            FuzzTarget::Go => text::to_seeds(text::GO_VALUES),
            FuzzTarget::Cli => text::to_seeds(text::COMMAND_LINES),
            FuzzTarget::V2 => text::to_seeds(text::V2_FORMS),
            FuzzTarget::Kubernetes => kubernetes::seed_inputs(),
        }
    }

    /// Recomputes a mutated file's checksums, so that the parser gets past them.
    pub(crate) fn repair_checksums(self, file: &mut [u8]) {
        let sealed = match self {
            FuzzTarget::Segment => repair_segment_checksum(file),
            FuzzTarget::Manifest => repair_manifest_checksums(file),
            FuzzTarget::Checkpoint => checkpoint::stream_in(file).and_then(repair_stream_checksums),
            FuzzTarget::Bolt => repair_bolt_checksums(file),
            FuzzTarget::X509 => tls::repair_signature(file),
            _ => None,
        };
        // A file too malformed to hold a checksum is left as it is.
        let _ = sealed;
    }
}

/// A segment that opens has sorted changes, each readable or reported as damaged. The scrub must agree with
/// the reads.
fn fuzz_segment(bytes: &[u8]) -> bool {
    let file = Bytes::copy_from_slice(bytes);
    let Ok(segment) = Segment::open(seeds::SEGMENT, file) else {
        return false;
    };
    let changes: Vec<_> = segment.iter_from(segment.first_revision()).collect();
    let damaged = changes.iter().any(Result::is_err);
    assert!(changes.len() <= segment.change_count());
    let positions: Vec<_> = changes
        .iter()
        .flatten()
        .map(|found| found.revision)
        .collect();
    assert!(
        positions.is_sorted(),
        "a segment's changes must be sorted by revision"
    );
    for position in &positions {
        let found = segment.find(*position);
        assert!(
            matches!(found, Ok(Some(found)) if found.revision == *position),
            "lookup must find every change that iteration returns"
        );
    }
    let _ = segment
        .bytes_freed_by_compacting(segment.first_revision().main..=segment.last_revision().main);
    let _ = walk_key_table(&segment);
    let mut scrub = SegmentScrubber::new(segment);
    let scrubbed = loop {
        match scrub.step(100) {
            Ok((_, false)) => {}
            Ok((_, true)) => break Ok(()),
            Err(damage) => break Err(damage),
        }
    };
    assert_eq!(
        scrubbed.is_err(),
        damaged,
        "scrub and reads must agree on whether the segment is damaged"
    );
    true
}

/// Iterates over a segment's key table as the server does at startup.
fn walk_key_table(segment: &Segment) -> Result<(), SegmentDamage> {
    let mut rows = MergedKeyTables::new(std::slice::from_ref(segment))?;
    let mut count = 0;
    while rows.advance()?.is_some() {
        count += 1;
        assert!(
            count as u64 <= segment.file_bytes(),
            "key table iteration must terminate"
        );
    }
    Ok(())
}

/// A manifest that decodes must encode to the same bytes.
fn fuzz_manifest(bytes: &[u8]) -> bool {
    match Manifest::decode(&Bytes::copy_from_slice(bytes)) {
        Ok(manifest) => {
            // Older format versions are re-encoded in the newest one.
            let encoded = manifest.encode();
            if encoded[8..12] == bytes[8..12] {
                assert_eq!(
                    encoded, bytes,
                    "a decoded manifest must encode back to the same bytes"
                );
            }
            true
        }
        Err((offset, _)) => {
            assert!(
                offset <= bytes.len() as u64,
                "the error offset must be within the file"
            );
            false
        }
    }
}

struct ReadCountingSource<'a> {
    bytes: &'a [u8],
    read: Cell<u64>,
}

impl ReadAt for &ReadCountingSource<'_> {
    fn length(&self) -> io::Result<u64> {
        self.bytes.length()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.bytes.read_at(offset, buffer)?;
        self.read.set(self.read.get() + read as u64);
        Ok(read)
    }
}

/// Iterating over a bucket must not loop over the same pages.
fn fuzz_bolt(bytes: &[u8]) -> bool {
    let source = ReadCountingSource {
        bytes,
        read: Cell::new(0),
    };
    let walk = || {
        let reader = BoltReader::open(&source)?;
        let mut buckets = reader.buckets()?;
        while let Some(bucket) = buckets.next()? {
            let before = source.read.get();
            let mut pairs = reader.pairs(&bucket)?;
            while pairs.next()?.is_some() {}
            let read = source.read.get() - before;
            assert!(
                read <= 2 * bytes.len() as u64,
                "scanning a bbolt bucket must not read more than twice the file's size"
            );
        }
        Ok::<(), BoltReadError>(())
    };
    let is_readable = walk().is_ok();
    if is_readable {
        let _ = import_database(bytes);
    }
    is_readable
}

/// Decodes the pairs in etcd's buckets, as a takeover does.
fn import_database(bytes: &[u8]) -> Result<(), BackendImportError> {
    let reader = BoltReader::open(bytes)?;
    BackendMetadata::read(&reader)?;
    let mut records = KeyBucketReader::new(&reader, "Reading")?;
    while records.next()?.is_some() {}
    Ok(())
}

fn read_u64_at(file: &[u8], at: usize) -> Option<u64> {
    let bytes = file.get(at..at.checked_add(8)?)?;
    Some(u64::from_le_bytes(bytes.try_into().ok()?))
}

/// Recomputes the checksum of a segment's header and tables; see `docs/formats/segment.md`.
fn repair_segment_checksum(file: &mut [u8]) -> Option<()> {
    let end = file.len().checked_sub(12)?;
    let rows = read_u64_at(file, end.checked_sub(24)?)?;
    let tables = usize::try_from(rows).ok().filter(|rows| *rows <= end)?;
    let checksum = crc32c::crc32c(file.get(..24)?);
    let checksum = crc32c::crc32c_append(checksum, file.get(tables..end)?);
    file.get_mut(end..end + 4)?
        .copy_from_slice(&checksum.to_le_bytes());
    Some(())
}

/// Recomputes the checksums of a manifest's head and body; see `docs/formats/checkpoint.md`.
fn repair_manifest_checksums(file: &mut [u8]) -> Option<()> {
    let count = u32::from_le_bytes(file.get(12..16)?.try_into().ok()?) as usize;
    let head = count.checked_mul(44)?.checked_add(48)?;
    let end = file.len().checked_sub(4)?;
    if head.checked_add(4)? > end {
        return None;
    }
    let checksum = crc32c::crc32c(&file[..head]).to_le_bytes();
    file[head..head + 4].copy_from_slice(&checksum);
    let checksum = crc32c::crc32c(&file[head + 4..end]).to_le_bytes();
    file[end..].copy_from_slice(&checksum);
    Some(())
}

/// Recomputes the checksums of a snapshot stream's files, then those of its chunks; see `docs/formats/stream.md`.
fn repair_stream_checksums(stream: &mut [u8]) -> Option<()> {
    const HEADER_BYTES: usize = 12;
    const SEGMENT_END: u8 = 2;
    const MANIFEST_END: u8 = 4;
    let mut checksum = crc32c::crc32c(stream.get(..HEADER_BYTES)?);
    let first = chunk_payload_at(stream, HEADER_BYTES);
    let payloads: Vec<_> =
        std::iter::successors(first, |last| chunk_payload_at(stream, last.end)).collect();
    // The position in the stream of each byte of the current file, which may span several chunks.
    let mut positions: Vec<usize> = Vec::new();
    for payload in &payloads {
        positions.extend(payload.clone());
        let repair: fn(&mut [u8]) -> Option<()> = match stream[payload.start - CHUNK_HEADER_BYTES] {
            SEGMENT_END => repair_segment_checksum,
            MANIFEST_END => repair_manifest_checksums,
            _ => continue,
        };
        let mut file: Vec<u8> = positions.iter().map(|at| stream[*at]).collect();
        let _ = repair(&mut file);
        for (at, byte) in positions.drain(..).zip(file) {
            stream[at] = byte;
        }
    }
    for Range { start, end } in payloads {
        let kind_and_length = &stream[start - CHUNK_HEADER_BYTES..start - 4];
        checksum = crc32c::crc32c_append(checksum, kind_and_length);
        checksum = crc32c::crc32c_append(checksum, &stream[start..end]);
        stream[start - 4..start].copy_from_slice(&checksum.to_le_bytes());
    }
    Some(())
}

/// Locates the payload of the chunk that starts at `at`. Returns `None` if the chunk is incomplete.
fn chunk_payload_at(stream: &[u8], at: usize) -> Option<Range<usize>> {
    let length = u32::from_le_bytes(stream.get(at + 1..at + 5)?.try_into().ok()?);
    let start = at + CHUNK_HEADER_BYTES;
    let end = start.checked_add(length as usize)?;
    (end <= stream.len()).then_some(start..end)
}

/// Recomputes the FNV-1a checksums of both bolt meta pages; see `docs/formats/bolt.md`.
fn repair_bolt_checksums(file: &mut [u8]) -> Option<()> {
    for page in [0, 4096] {
        let meta = page + 16..page + 16 + 56;
        let hash = file
            .get(meta.clone())?
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
            });
        file.get_mut(meta.end..meta.end + 8)?
            .copy_from_slice(&hash.to_le_bytes());
    }
    Some(())
}
