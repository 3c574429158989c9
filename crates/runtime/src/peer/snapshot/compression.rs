//! Compresses a snapshot stream while that makes its transfer faster.
//!
//! The stream is sent as blocks, each either plain or one zstd frame (`docs/formats/stream.md`). No block refers to
//! another, so the sender can decide anew for each, and neither side keeps more than one block in memory. The blocks
//! have no checksum, because that of the stream inside them covers every byte.

use std::io;
use std::time::{Duration, Instant};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use zstd::bulk::{Compressor, Decompressor};

/// Size of a block header: kind and payload length.
const BLOCK_HEADER_BYTES: usize = 5;
/// Maximum size of a block's payload, both as it is sent and after decompression.
const BLOCK_BYTES_MAX: usize = 512 << 10;

const PLAIN: u8 = 0;
const ZSTD: u8 = 1;

/// Higher levels gain little on Kubernetes' objects, and cost the leader more CPU.
const LEVEL: i32 = 1;

/// A block stays plain unless compression saves one part in this many, which repays the receiver's work.
const SAVING_DIVISOR_MIN: usize = 8;

/// The time that a byte takes at 1 Gbit/s. A link that delays the stream by less gets it uncompressed.
///
/// zstd is about three times as fast. But a full socket does not tell whether the link or the receiver's disk is slow,
/// and in the second case decompression only adds to the time. This threshold limits how much.
const FAST_LINK_SECONDS_PER_BYTE: f64 = 8e-9;

/// While the sender waits for a core, so does the thread that writes its socket, which looks like a slow link. So that
/// time counts against compression several times over.
const CPU_WAIT_WEIGHT: f64 = 3.0;

/// Nothing is known about the link until its buffers are full, so the start of a stream is always compressed.
const INITIAL_BYTES: usize = 2 << 20;

/// Limits how long the past counts, such as a single stall. A socket drains in steps of a megabyte or two, so this must
/// last for that much compressed data.
const DELAY_SECONDS_MAX: f64 = FAST_LINK_SECONDS_PER_BYTE * (32 << 20) as f64;

/// Turns the parts of a snapshot stream into blocks.
pub(in crate::peer) struct BlockEncoder {
    compressor: Compressor<'static>,
    encoded_bytes: usize,
    /// How much longer the sender has lately waited for the link than it would have for a fast one. May be negative.
    delay_seconds: f64,
    cpu_wait: CpuWaitMeter,
}

impl BlockEncoder {
    pub(in crate::peer) fn new() -> io::Result<Self> {
        Ok(Self {
            compressor: Compressor::new(LEVEL)?,
            encoded_bytes: 0,
            delay_seconds: 0.0,
            cpu_wait: CpuWaitMeter::default(),
        })
    }

    /// Passes the block for `plain` to `enqueue`, whose waits tell how slow the link is. Returns false as soon as that does.
    pub(in crate::peer) fn send(
        &mut self,
        plain: Bytes,
        enqueue: impl FnMut(Bytes) -> bool,
    ) -> bool {
        let block = self.encode(plain);
        let ready_at = Instant::now();
        let is_open = block.into_iter().all(enqueue);
        let (link, cpu) = (ready_at.elapsed(), self.cpu_wait.take_wait());
        self.record_waits(link, cpu);
        is_open
    }

    /// Records how long the last block has waited for the link, and the thread for a core since the block before.
    fn record_waits(&mut self, link: Duration, cpu: Duration) {
        let delay = self.delay_seconds + link.as_secs_f64() - CPU_WAIT_WEIGHT * cpu.as_secs_f64();
        self.delay_seconds = delay.clamp(-DELAY_SECONDS_MAX, DELAY_SECONDS_MAX);
    }

    /// Returns the header and the payload of the block. They are separate, so that plain bytes are not copied.
    fn encode(&mut self, plain: Bytes) -> [Bytes; 2] {
        assert!(
            plain.len() <= BLOCK_BYTES_MAX,
            "a part of a snapshot stream must fit into one block"
        );
        let is_worthwhile = self.encoded_bytes < INITIAL_BYTES || self.delay_seconds > 0.0;
        self.encoded_bytes += plain.len();
        self.delay_seconds -= FAST_LINK_SECONDS_PER_BYTE * plain.len() as f64;
        if is_worthwhile {
            // zstd gives up if its output does not fit.
            let mut frame = Vec::with_capacity(plain.len() - plain.len() / SAVING_DIVISOR_MIN);
            if self
                .compressor
                .compress_to_buffer(&plain, &mut frame)
                .is_ok()
            {
                return with_header(ZSTD, frame.into());
            }
        }
        with_header(PLAIN, plain)
    }
}

/// Tells how long a thread has been ready to run without getting a core.
#[derive(Default)]
struct CpuWaitMeter {
    total: Duration,
}

impl CpuWaitMeter {
    /// Returns the calling thread's wait since the previous call, or zero if the kernel does not count it.
    fn take_wait(&mut self) -> Duration {
        let counters = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let nanos = counters.split(' ').nth(1).and_then(|it| it.parse().ok());
        let total = nanos.map_or(self.total, Duration::from_nanos);
        total.saturating_sub(std::mem::replace(&mut self.total, total))
    }
}

fn with_header(kind: u8, payload: Bytes) -> [Bytes; 2] {
    let mut header = BytesMut::with_capacity(BLOCK_HEADER_BYTES);
    header.put_u8(kind);
    header.put_u32_le(payload.len() as u32);
    [header.freeze(), payload]
}

/// Reasons the blocks of a snapshot are rejected.
#[derive(Debug, thiserror::Error)]
pub(in crate::peer) enum BlockError {
    #[error("compressed snapshot has a block of unknown kind {0}")]
    Kind(u8),
    #[error("snapshot block of length {0} exceeds the limit of {BLOCK_BYTES_MAX}")]
    Length(usize),
    #[error("cannot decompress a block of the snapshot: {0}")]
    Decompression(#[from] io::Error),
    #[error("compressed snapshot ends within a block")]
    Truncated,
}

/// The part of a block that a decoder reads next, with the number of bytes that it still lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Header(usize),
    Plain(usize),
    Compressed(usize),
}

const NEXT_BLOCK: Expected = Expected::Header(BLOCK_HEADER_BYTES);

/// Turns blocks, which may be split anywhere, back into the snapshot stream.
pub(in crate::peer) struct BlockDecoder {
    decompressor: Decompressor<'static>,
    expected: Expected,
    /// The start of a header or of a compressed payload.
    buffer: Vec<u8>,
}

impl BlockDecoder {
    pub(in crate::peer) fn new() -> Result<Self, BlockError> {
        Ok(Self {
            decompressor: Decompressor::new()?,
            expected: NEXT_BLOCK,
            buffer: Vec::new(),
        })
    }

    /// Takes bytes from `input` until it has a part of the stream. Returns `None` once `input` is empty.
    pub(in crate::peer) fn decode_next(
        &mut self,
        input: &mut Bytes,
    ) -> Result<Option<Bytes>, BlockError> {
        while !input.is_empty() {
            let (Expected::Header(missing)
            | Expected::Plain(missing)
            | Expected::Compressed(missing)) = &mut self.expected;
            let taken = input.split_to(input.len().min(*missing));
            *missing -= taken.len();
            if let Expected::Plain(missing) = self.expected {
                if missing == 0 {
                    self.expected = NEXT_BLOCK;
                }
                return Ok(Some(taken));
            }
            self.buffer.extend_from_slice(&taken);
            if self.expected == Expected::Header(0) {
                self.expected = parse_header(&self.buffer)?;
                self.buffer.clear();
            } else if self.expected == Expected::Compressed(0) {
                // The output is zstd's only window here, so the limit holds whatever the frame announces.
                let plain = self
                    .decompressor
                    .decompress(&self.buffer, BLOCK_BYTES_MAX)?;
                self.expected = NEXT_BLOCK;
                self.buffer.clear();
                return Ok(Some(plain.into()));
            }
        }
        Ok(None)
    }

    /// Checks that the input has ended between two blocks.
    pub(in crate::peer) fn finish(&self) -> Result<(), BlockError> {
        match self.expected {
            NEXT_BLOCK => Ok(()),
            _ => Err(BlockError::Truncated),
        }
    }
}

fn parse_header(mut header: &[u8]) -> Result<Expected, BlockError> {
    match (header.get_u8(), header.get_u32_le() as usize) {
        (PLAIN | ZSTD, length) if length > BLOCK_BYTES_MAX => Err(BlockError::Length(length)),
        (PLAIN | ZSTD, 0) => Ok(NEXT_BLOCK),
        (PLAIN, length) => Ok(Expected::Plain(length)),
        (ZSTD, length) => Ok(Expected::Compressed(length)),
        (kind, _) => Err(BlockError::Kind(kind)),
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    const PART_BYTES: usize = 256 << 10;

    /// Shrinks to about a third.
    fn text(rng: &mut Rng, length: usize) -> Bytes {
        (0..length).map(|_| rng.u8(b'a'..=b'd')).collect()
    }

    fn noise(rng: &mut Rng, length: usize) -> Bytes {
        (0..length).map(|_| rng.u8(..)).collect()
    }

    fn decode(wire: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, BlockError> {
        let (mut decoder, mut stream) = (BlockDecoder::new()?, Vec::new());
        for mut chunk in wire.chunks(chunk_bytes).map(Bytes::copy_from_slice) {
            while let Some(part) = decoder.decode_next(&mut chunk)? {
                assert!(part.len() <= BLOCK_BYTES_MAX);
                stream.extend_from_slice(&part);
            }
        }
        decoder.finish().map(|()| stream)
    }

    /// Sends `part` 40 times over a link of this speed. Returns how many of the last 20 blocks were compressed.
    fn count_compressed(
        encoder: &mut BlockEncoder,
        part: &Bytes,
        bits_per_second: f64,
        cpu_wait: Duration,
    ) -> usize {
        let kinds = [(); 40].map(|()| {
            let [header, payload] = encoder.encode(part.clone());
            let seconds = payload.len() as f64 * 8.0 / bits_per_second;
            encoder.record_waits(Duration::from_secs_f64(seconds), cpu_wait);
            header[0]
        });
        kinds[20..].iter().filter(|kind| **kind == ZSTD).count()
    }

    #[test]
    fn compresses_only_data_that_shrinks_on_a_slow_link() {
        let rng = &mut Rng::with_seed(1);
        let (text, noise) = (text(rng, PART_BYTES), noise(rng, PART_BYTES));
        for (part, bits_per_second, cpu_wait_ms, expected) in [
            (&text, 1e6, 0, 20),
            (&text, 1e8, 0, 20),
            (&text, 2e9, 0, 0),
            (&noise, 1e8, 0, 0),
            // A busy machine compresses more slowly than the first link sends, but faster than the second.
            (&text, 1e8, 10, 0),
            (&text, 1e6, 10, 20),
        ] {
            let encoder = &mut BlockEncoder::new().unwrap();
            let compressed = count_compressed(
                encoder,
                part,
                bits_per_second,
                Duration::from_millis(cpu_wait_ms),
            );
            assert_eq!(compressed, expected, "{bits_per_second} {cpu_wait_ms}");
        }
    }

    #[test]
    fn only_a_long_stall_interrupts_a_fast_link_and_is_soon_forgotten() {
        let encoder = &mut BlockEncoder::new().unwrap();
        let part = Bytes::from(vec![0; BLOCK_BYTES_MAX]);
        // A stall lasts for 32 MiB at most, which are 64 of these parts and the one that uses up the rest.
        for (stall_ms, expected) in [(0, 0), (0, 0), (200, 0), (60_000, 20), (0, 5), (0, 0)] {
            encoder.record_waits(Duration::from_millis(stall_ms), Duration::ZERO);
            let compressed = count_compressed(encoder, &part, 1e10, Duration::ZERO);
            assert_eq!(compressed, expected, "{stall_ms}");
        }
    }

    #[test]
    fn blocks_decode_however_they_are_split_and_damage_never_panics() {
        for seed in 0..200 {
            let rng = &mut Rng::with_seed(seed);
            let mut encoder = BlockEncoder::new().unwrap();
            let (mut stream, mut wire) = (Vec::new(), Vec::new());
            for _ in 0..rng.usize(1..6) {
                let length = rng.usize(0..600);
                let part = [text, noise][rng.usize(0..2)](rng, length);
                stream.extend_from_slice(&part);
                wire.extend(encoder.encode(part).concat());
            }
            let chunk_bytes = rng.usize(1..=wire.len());
            assert_eq!(decode(&wire, chunk_bytes).unwrap(), stream, "seed {seed}");
            assert!(decode(&wire[..wire.len() - 1], chunk_bytes).is_err());

            let position = rng.usize(0..wire.len());
            wire[position] ^= rng.u8(1..);
            let [whole, split] = [usize::MAX, 1].map(|it| decode(&wire, it).ok());
            assert_eq!(whole, split, "seed {seed}");
        }
    }

    #[test]
    fn block_may_not_expand_beyond_the_limit() {
        for (length, fits) in [(BLOCK_BYTES_MAX, true), (BLOCK_BYTES_MAX + 1, false)] {
            let zeros = vec![0; length];
            // Only the first frame announces its size.
            for frame in [
                zstd::bulk::compress(&zeros, LEVEL),
                zstd::encode_all(&zeros[..], LEVEL),
            ] {
                let wire = with_header(ZSTD, frame.unwrap().into()).concat();
                assert_eq!(decode(&wire, usize::MAX).is_ok(), fits, "{length}");
            }
        }
    }
}
