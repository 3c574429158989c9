//! PEM files as people have them.
//!
//! Like Go, this skips text between blocks and damaged blocks. It also reads what editors and templates make
//! of a file: byte order marks, UTF-16 with its mark, any line ending, indentation, and files that were joined without a
//! line break. The PEM libraries stop at the first damaged block or hide unknown labels, so the lines are
//! split here.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls::pki_types::PrivateKeyDer;

use crate::Problem;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// One intact block.
pub struct Block {
    /// The words after `BEGIN`.
    pub label: String,
    /// The number of the `BEGIN` line, counted from 1.
    pub line: usize,
    /// The decoded content.
    pub der: Vec<u8>,
    is_encrypted: bool,
}

/// The blocks of a file.
pub struct PemFile {
    /// The intact blocks, in order.
    pub blocks: Vec<Block>,
    /// The `BEGIN` lines of blocks that are cut off or not valid base64.
    damaged_lines: Vec<usize>,
    /// Whether the last block has no `END` line.
    pub(super) ends_inside_block: bool,
    /// What the file is, for the case that it has no block.
    other_format: Problem,
}

/// A block whose `END` line has not been read yet.
struct OpenBlock {
    block: Block,
    base64: String,
}

impl PemFile {
    /// Finds the blocks in the content of a file.
    pub fn parse(bytes: &[u8]) -> Self {
        // Stray bytes do no harm between the blocks, and damage a block like any other wrong character.
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        // Files that were joined have a byte order mark in the middle too.
        let text = text.replace("\r\n", "\n").replace('\u{feff}', "");
        let mut file = Self {
            blocks: Vec::new(),
            damaged_lines: Vec::new(),
            ends_inside_block: false,
            other_format: guess_format(bytes, &text),
        };
        let mut open = None;
        for (line, number) in text.split(['\n', '\r']).zip(1..) {
            let mut line = line.trim();
            while !line.is_empty() {
                line = file.read_line(&mut open, line, number);
            }
        }
        file.ends_inside_block = open.is_some();
        file.damaged_lines.extend(open.map(|it| it.block.line));
        file
    }

    /// Returns the rest of the line if another block may begin there. A marker counts only at the start of a
    /// line, so that a certificate that is commented out is not trusted.
    fn read_line<'a>(
        &mut self,
        open: &mut Option<OpenBlock>,
        line: &'a str,
        number: usize,
    ) -> &'a str {
        let marker = |prefix| line.strip_prefix(prefix)?.split_once(DASHES);
        if let Some((label, "")) = marker(BEGIN) {
            let block = Block {
                label: label.to_owned(),
                line: number,
                der: Vec::new(),
                is_encrypted: label.starts_with("ENCRYPTED "),
            };
            let cut_off = open.replace(OpenBlock {
                block,
                base64: String::new(),
            });
            self.damaged_lines.extend(cut_off.map(|it| it.block.line));
        } else if let Some((label, rest)) = marker(END)
            && let Some(OpenBlock { block, base64 }) = open.take()
        {
            match BASE64.decode(base64) {
                Ok(der) if label == block.label => self.blocks.push(Block { der, ..block }),
                _ => self.damaged_lines.push(block.line),
            }
            return rest.trim_start();
        } else if let Some(OpenBlock { block, base64 }) = open {
            if base64.is_empty() && line.contains(':') {
                block.is_encrypted |= line.starts_with("Proc-Type") && line.contains("ENCRYPTED");
            } else {
                base64.extend(line.split_whitespace());
            }
        }
        ""
    }

    /// Describes each block that was skipped because it is damaged.
    pub fn damage(&self) -> impl Iterator<Item = Problem> {
        self.damaged_lines.iter().map(|line| {
            let cause = format!("the PEM block at line {line} is cut off or damaged");
            Problem::new(cause, "copy it again from its source")
        })
    }

    /// Explains why the file has no `wanted`, such as "certificate".
    pub fn missing(&self, wanted: &str) -> Problem {
        let found = self
            .damage()
            .next()
            .unwrap_or_else(|| match self.blocks.first() {
                None => self.other_format.clone(),
                Some(block) => Problem::new(
                    format!("the file has a block labelled {:?} instead", block.label),
                    match block.label.as_str() {
                        "CERTIFICATE REQUEST" => {
                            "have the request signed by a CA, and use the result"
                        }
                        "PKCS7" => "convert it with `openssl pkcs7 -print_certs`",
                        "TRUSTED CERTIFICATE" => "convert it with `openssl x509`",
                        _ => "check whether the files have been switched",
                    },
                ),
            });
        found.within(format_args!("no {wanted} in PEM format found"))
    }

    /// Returns the first private key. Its content decides the format, because labels are often wrong.
    ///
    /// # Errors
    /// There is none, or it is encrypted or in an unknown format.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, Problem> {
        let mut keys = self
            .blocks
            .iter()
            .filter(|it| it.label.ends_with("PRIVATE KEY"));
        let block = keys.next().ok_or_else(|| self.missing("private key"))?;
        let (cause, remedy) = if block.is_encrypted {
            (
                "it is encrypted",
                "remove the passphrase with `openssl pkey -in OLD -out NEW`",
            )
        } else if block.label.starts_with("OPENSSH") {
            (
                "it is in OpenSSH's format",
                "convert a copy with `ssh-keygen -p -m PKCS8 -f COPY`",
            )
        } else if let Ok(key) = PrivateKeyDer::try_from(block.der.clone()) {
            return Ok(key);
        } else {
            (
                "it is not PKCS #1, PKCS #8 or SEC 1",
                "copy it again from its source",
            )
        };
        Err(Problem::new(cause, remedy).within("failed to parse private key"))
    }
}

fn guess_format(bytes: &[u8], text: &str) -> Problem {
    let (cause, remedy) = if text.trim().is_empty() {
        ("the file is empty", "write it again")
    } else if text.contains("BEGIN ") {
        (
            "its BEGIN marker is altered or not on a line of its own",
            "restore the five dashes and the line breaks, and remove quotes and comment signs",
        )
    } else if text.trim_start().starts_with("LS0tLS1CRUdJTi") {
        (
            "the file is encoded in base64 once more",
            "decode it with `base64 -d`",
        )
    } else if matches!(bytes, [0x30, ..]) && !bytes.is_ascii() {
        (
            "the file is binary, probably DER or PKCS #12",
            "convert it with `openssl x509 -inform DER`, `openssl pkey -inform DER` or `openssl pkcs12 -nodes`",
        )
    } else {
        (
            "the file has no BEGIN line",
            "check that the path names the right file",
        )
    };
    Problem::new(cause, remedy)
}
