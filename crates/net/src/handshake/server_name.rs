//! Accepts clients whose server name (SNI) is not a valid DNS name.
//!
//! Load balancers send `host:port` there, and Go clients send names such as `etcd.0`. Go's server accepts any
//! name. `rustls` 0.23 ends the handshake and has no option for it, although we use the name only for the log.
//!
//! So [`ServerNameFilter`] *masks* such a name before `rustls` sees it, by changing the type of its extension to
//! one that `rustls` ignores. Both sides must still authenticate the same bytes, so the change is undone
//! wherever `rustls` hashes or verifies the transcript ([`with_unmasking_hashes`], [`unmask`]). A mistake there
//! can only make the handshake fail. Connections with a valid name use none of this.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{Context, Poll, ready};

use rustls::crypto::hash::{self, Hash, HashAlgorithm, Output};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::{CipherSuiteCommon, SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};
use tokio::io::{AsyncRead, ReadBuf};

use super::filtered::ReadFilter;

const CHANGE_CIPHER_SPEC_RECORD: u8 = 20;
const HANDSHAKE_RECORD: u8 = 22;
const RECORD_HEADER_BYTES: usize = 5;
const CLIENT_HELLO: u8 = 1;
const SERVER_NAME_TYPE: [u8; 2] = [0, 0];
/// An extension type from the range for private use.
const MASKED_TYPE: [u8; 2] = [0xff, 0x6b];

/// A client hello with more bytes or records than this is passed on unchanged.
const HELLO_BYTES_MAX: usize = 16 << 10;
const HELLO_RECORDS_MAX: usize = 64;

/// Holds back each client hello until it is complete, and masks an invalid server name in it.
#[derive(Debug, Default)]
pub struct ServerNameFilter {
    buffered: Vec<u8>,
    /// Number of bytes at the start of `buffered` that may be passed on.
    released: usize,
    is_done: bool,
    masked_name: Arc<OnceLock<String>>,
}

impl ServerNameFilter {
    /// The cell in which the filter leaves the name, if it masks one.
    pub(super) fn masked_name(&self) -> Arc<OnceLock<String>> {
        Arc::clone(&self.masked_name)
    }

    fn release_complete_hello(&mut self) {
        let Some(fragments) = hello_fragments(&self.buffered) else {
            return;
        };
        let places: Vec<usize> = fragments.into_iter().flatten().collect();
        let hello: Vec<u8> = places.iter().map(|at| self.buffered[*at]).collect();
        self.released = self.buffered.len();
        self.is_done = true;
        if let Some((at, extension)) = find_extension(&hello, SERVER_NAME_TYPE)
            // The name follows the length of the list, its type and its own length.
            && let Some(name) = extension.get(5..).filter(|it| ServerName::try_from(*it).is_err())
        {
            [self.buffered[places[at]], self.buffered[places[at + 1]]] = MASKED_TYPE;
            // The server may ask for a second hello, with another key share.
            self.is_done = self
                .masked_name
                .set(String::from_utf8_lossy(name).into_owned())
                .is_err();
        }
    }
}

impl ReadFilter for ServerNameFilter {
    fn poll_read(
        &mut self,
        mut stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.released == 0 {
            if self.is_done {
                return stream.poll_read(cx, buffer);
            }
            let mut chunk = [0; 2048];
            let mut chunk = ReadBuf::new(&mut chunk);
            ready!(stream.as_mut().poll_read(cx, &mut chunk))?;
            if chunk.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.buffered.extend_from_slice(chunk.filled());
            self.release_complete_hello();
        }
        let taken = self.released.min(buffer.remaining());
        buffer.put_slice(&self.buffered[..taken]);
        self.buffered = self.buffered.split_off(taken);
        self.released -= taken;
        Poll::Ready(Ok(()))
    }
}

/// The fuzzer's entry point: filters the first bytes of a connection, and returns whether a name was masked.
///
/// # Panics
/// If the filter changes more than the type of one extension.
pub fn fuzz_client_hello(bytes: &[u8]) -> bool {
    let mut filter = ServerNameFilter {
        buffered: bytes.to_vec(),
        ..ServerNameFilter::default()
    };
    filter.release_complete_hello();
    let is_masked = filter.masked_name.get().is_some();
    let changes = filter
        .buffered
        .iter()
        .zip(bytes)
        .filter(|(new, old)| new != old);
    assert!(changes.count() <= usize::from(is_masked) * MASKED_TYPE.len());
    is_masked
}

/// Returns where the records in `bytes` hold the parts of a client hello, or `None` if more bytes are needed.
/// The list is empty for all other input.
fn hello_fragments(bytes: &[u8]) -> Option<Vec<Range<usize>>> {
    let (mut fragments, mut header, mut length, mut at) = (Vec::new(), Vec::new(), 0, 0);
    for _ in 0..HELLO_RECORDS_MAX {
        let kind = *bytes.get(at)?;
        if kind != HANDSHAKE_RECORD && kind != CHANGE_CIPHER_SPEC_RECORD {
            break;
        }
        let start = at + RECORD_HEADER_BYTES;
        at = start + big_endian(bytes.get(start - 2..start)?);
        if at > HELLO_BYTES_MAX {
            break;
        }
        let content = bytes.get(start..at)?;
        if kind == HANDSHAKE_RECORD {
            header.extend(content.iter().take(4 - header.len()));
            length += content.len();
            fragments.push(start..at);
        }
        match header[..] {
            [CLIENT_HELLO, _, _, _] if length >= 4 + big_endian(&header[1..]) => {
                return Some(fragments);
            }
            [] | [CLIENT_HELLO, ..] => {}
            _ => break,
        }
    }
    Some(Vec::new())
}

/// If `message` begins with a client hello that has this extension, returns its position and its content.
fn find_extension(message: &[u8], wanted: [u8; 2]) -> Option<(usize, &[u8])> {
    /// The message's type and length, the version and the random bytes.
    const FIXED_BYTES: usize = 4 + 2 + 32;
    if message.first() != Some(&CLIENT_HELLO) {
        return None;
    }
    let vector = |at: usize, length_bytes: usize| {
        let start = at + length_bytes;
        Some(start..start + big_endian(message.get(at..start)?))
    };
    let session_id = vector(FIXED_BYTES, 1)?;
    let cipher_suites = vector(session_id.end, 2)?;
    let compression_methods = vector(cipher_suites.end, 1)?;
    let Range { start: mut at, end } = vector(compression_methods.end, 2)?;
    while at < end {
        let content = vector(at + 2, 2)?;
        if message[at..at + 2] == wanted {
            return Some((at, message.get(content)?));
        }
        at = content.end;
    }
    None
}

fn big_endian(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .fold(0, |sum, byte| sum * 256 + usize::from(*byte))
}

/// Returns handshake messages as the client sent them, if they begin with a masked hello.
pub(super) fn unmask(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut messages = Cow::Borrowed(messages);
    if let Some((at, _)) = find_extension(&messages, MASKED_TYPE) {
        messages.to_mut()[at..at + 2].copy_from_slice(&SERVER_NAME_TYPE);
    }
    messages
}

/// Returns `provider` with cipher suites that hash the transcript as the client sent it.
pub(super) fn with_unmasking_hashes(provider: &CryptoProvider) -> CryptoProvider {
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
        aws_lc_rs::ALL_CIPHER_SUITES
            .iter()
            .map(with_unmasking_hash)
            .collect()
    });
    let counterpart =
        |enabled: &SupportedCipherSuite| SUITES.iter().find(|it| it.suite() == enabled.suite());
    CryptoProvider {
        cipher_suites: provider
            .cipher_suites
            .iter()
            .filter_map(counterpart)
            .copied()
            .collect(),
        ..provider.clone()
    }
}

/// `rustls` needs static cipher suites, so each is leaked, once.
fn with_unmasking_hash(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let wrap = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Unmasking(common.hash_provider))),
        ..*common
    };
    match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let common = wrap(&suite.common);
            SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*suite })))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let common = wrap(&suite.common);
            SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common, ..*suite })))
        }
    }
}

/// A hash function, or its state, whose input goes through [`unmask`]. `rustls` hashes each hello in one call.
struct Unmasking<T>(T);

impl Hash for Unmasking<&'static dyn Hash> {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(Unmasking(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(&unmask(data))
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl hash::Context for Unmasking<Box<dyn hash::Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&unmask(data));
    }
}
