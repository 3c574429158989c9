//! Reads files of `age` keys.

use std::io;
use std::path::Path;
use std::sync::Arc;

use age::{pq, x25519};

const PRIVATE_PREFIX: &str = "AGE-SECRET-KEY-";

/// The public keys for which objects are encrypted. Without any, objects are only compressed.
#[derive(Clone, Default)]
pub struct Recipients {
    keys: Vec<Arc<dyn age::Recipient + Send + Sync>>,
    texts: Vec<String>,
}

impl Recipients {
    /// Reads one key per line.
    ///
    /// # Errors
    /// The file is unreadable, has no key, or has something else.
    #[expect(deprecated, reason = "`age-keygen` creates X25519 keys by default")]
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut recipients = Self::default();
        for (number, line) in key_lines(&kvorum_net::files::read_key_file(path)?)? {
            if let Ok(key) = line.parse::<x25519::Recipient>() {
                recipients.keys.push(Arc::new(key));
            } else if let Ok(key) = line.parse::<pq::Recipient>() {
                recipients.keys.push(Arc::new(key));
            } else if line.starts_with(PRIVATE_PREFIX) {
                return Err(line_error(
                    number,
                    "is a private key; `age-keygen -y` prints its public key",
                ));
            } else {
                return Err(line_error(number, "is not an age public key (age1...)"));
            }
            recipients.texts.push(line);
        }
        recipients.texts.sort();
        // age refuses to mix post-quantum keys with others.
        recipients.encryptor()?;
        Ok(recipients)
    }

    /// The keys as text, sorted.
    pub fn texts(&self) -> &[String] {
        &self.texts
    }

    pub(crate) fn encryptor(&self) -> io::Result<Option<age::Encryptor>> {
        let keys = self.keys.iter().map(|key| &**key as &dyn age::Recipient);
        let encryptor = (!self.keys.is_empty()).then(|| age::Encryptor::with_recipients(keys));
        encryptor.transpose().map_err(io::Error::other)
    }
}

/// The private keys with which objects are decrypted.
#[derive(Clone, Default)]
pub struct Identities(pub(crate) Vec<Arc<dyn age::Identity + Send + Sync>>);

impl Identities {
    /// Adds the keys of a file, one per line, as `age-keygen` writes them.
    ///
    /// # Errors
    /// The file has no key, or has something else.
    pub fn add(&mut self, content: &[u8]) -> io::Result<()> {
        for (number, line) in key_lines(content)? {
            if let Ok(key) = line.parse::<x25519::Identity>() {
                self.0.push(Arc::new(key));
            } else if let Ok(key) = line.parse::<pq::Identity>() {
                self.0.push(Arc::new(key));
            } else {
                return Err(line_error(
                    number,
                    "is not an age private key (AGE-SECRET-KEY-...)",
                ));
            }
        }
        Ok(())
    }
}

/// The path of a file of keys, for an error message. People paste the key itself in its place.
pub fn describe_key_path(path: &Path) -> String {
    let text = path.display().to_string();
    match text.to_ascii_uppercase().contains(PRIVATE_PREFIX) {
        true => "(a private key in place of a file's path)".to_owned(),
        false => text,
    }
}

/// The numbered lines that are left without comments and white space.
fn key_lines(content: &[u8]) -> io::Result<Vec<(usize, String)>> {
    let text = encoding_rs::UTF_8.decode(content).0.replace("\r\n", "\n");
    let lines = text.split(['\n', '\r']);
    let lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim().to_owned());
    let lines: Vec<_> = (1..)
        .zip(lines)
        .filter(|(_, line)| !line.is_empty())
        .collect();
    if lines.is_empty() {
        return Err(io::Error::other("the file has no key"));
    }
    Ok(lines)
}

/// The line itself is left out, because it may be a private key.
fn line_error(number: usize, problem: &str) -> io::Error {
    io::Error::other(format!("line {number} {problem}"))
}
