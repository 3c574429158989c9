//! Finds the boundaries between JSON objects in a body that arrives in chunks.

use bytes::{Buf as _, BytesMut};

/// Splits a byte stream into JSON objects, looking at each byte once. It only counts braces and leaves validation to
/// [`decode`](super::decode()).
#[derive(Debug, Default)]
pub struct JsonObjectSplitter {
    buffer: BytesMut,
    /// Number of bytes of `buffer` that have been scanned.
    scanned: usize,
    depth: usize,
    in_string: bool,
    after_backslash: bool,
}

impl JsonObjectSplitter {
    /// Appends the next chunk of the request body.
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Takes the next complete JSON object. Text that does not start like an object is returned as far as it
    /// has arrived.
    pub fn next_object(&mut self) -> Option<BytesMut> {
        if self.scanned == 0 {
            // Skip stray commas and closing braces between JSON objects: etcd accepts hand-typed requests
            // that have them.
            let is_filler = |byte: &&u8| byte.is_ascii_whitespace() || b",}".contains(byte);
            let filler = self.buffer.iter().take_while(is_filler).count();
            self.buffer.advance(filler);
            if *self.buffer.first()? != b'{' {
                return Some(self.buffer.split());
            }
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            self.scanned += 1;
            match (byte, self.in_string) {
                _ if self.after_backslash => self.after_backslash = false,
                (b'\\', true) => self.after_backslash = true,
                (b'"', _) => self.in_string = !self.in_string,
                (b'{', false) => self.depth += 1,
                (b'}', false) => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                return Some(self.buffer.split_to(std::mem::take(&mut self.scanned)));
            }
        }
        None
    }

    /// The start of an incomplete JSON object, after [`JsonObjectSplitter::next_object`] has returned `None`.
    pub(crate) fn incomplete_object(&self) -> &[u8] {
        &self.buffer
    }
}
