//! Compresses objects with zstd and then encrypts them with `age`, so that the standard tools can open them.

use std::io::{self, Read, Write};

use age::DecryptError;
use age::stream::StreamWriter;
use kvorum_backup::Object;

use crate::keys::{Identities, Recipients};

const BASE_COMPRESSION_LEVEL: i32 = 1;
/// Every put pays for the log. A negative level still finds repetitions, but skips the costly Huffman coding.
/// At -5, random values take half the time of -1, and objects are 5 to 20 % larger.
const LOG_COMPRESSION_LEVEL: i32 = -5;
const AGE_MAGIC: [u8; 4] = *b"age-";
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Turns the content of an object into its stored bytes.
pub struct ObjectEncoder<W: Write>(zstd::Encoder<'static, Envelope<W>>);

enum Envelope<W: Write> {
    Plain(W),
    Encrypted(StreamWriter<W>),
}

impl<W: Write> Write for Envelope<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(output) => output.write(bytes),
            Self::Encrypted(output) => output.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write> ObjectEncoder<W> {
    /// Starts an object.
    ///
    /// # Errors
    /// Those of `output`, as for the other methods.
    pub fn new(object: Object, output: W, recipients: &Recipients) -> io::Result<Self> {
        let envelope = match recipients.encryptor()? {
            Some(encryptor) => Envelope::Encrypted(encryptor.wrap_output(output)?),
            None => Envelope::Plain(output),
        };
        let level = match object {
            Object::Base(_) => BASE_COMPRESSION_LEVEL,
            Object::Log(_) => LOG_COMPRESSION_LEVEL,
        };
        zstd::Encoder::new(envelope, level).map(Self)
    }

    /// Appends content.
    pub fn append(&mut self, content: &[u8]) -> io::Result<()> {
        self.0.write_all(content)
    }

    /// Ends the object and returns the output.
    pub fn finish(self) -> io::Result<W> {
        match self.0.finish()? {
            Envelope::Plain(output) => Ok(output),
            Envelope::Encrypted(output) => output.finish(),
        }
    }
}

/// Whether these can be the first and last bytes of an object. It ends with a checksum, while the blocks that a file
/// system has lost read as zeros.
pub(crate) fn are_valid_ends(head: [u8; 4], tail: [u8; 32]) -> bool {
    [AGE_MAGIC, ZSTD_MAGIC].contains(&head) && tail != [0; 32]
}

/// Whether an object that begins with these bytes is encrypted.
pub(crate) fn is_encrypted(head: &[u8]) -> bool {
    head.starts_with(&AGE_MAGIC)
}

/// Returns the content of an object.
pub(crate) fn decode<'a>(
    mut stored: impl Read + 'a,
    identities: &Identities,
) -> io::Result<Box<dyn Read + 'a>> {
    let mut magic = Vec::new();
    stored
        .by_ref()
        .take(AGE_MAGIC.len() as u64)
        .read_to_end(&mut magic)?;
    let is_encrypted = is_encrypted(&magic);
    let stored = io::Cursor::new(magic).chain(stored);
    if !is_encrypted {
        return Ok(Box::new(zstd::Decoder::new(stored)?));
    }
    let keys = identities.0.iter().map(|key| &**key as &dyn age::Identity);
    let decryptor = age::Decryptor::new_buffered(io::BufReader::new(stored));
    match decryptor.and_then(|decryptor| decryptor.decrypt(keys)) {
        Ok(compressed) => Ok(Box::new(zstd::Decoder::new(compressed)?)),
        Err(DecryptError::NoMatchingKeys) => Err(io::Error::other(match identities.0.len() {
            0 => "it is encrypted; pass the private key's file with --identity",
            _ => "it is encrypted for other keys than those in --identity",
        })),
        Err(error) => Err(io::Error::other(format!("cannot decrypt it: {error}"))),
    }
}
