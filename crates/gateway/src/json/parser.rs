//! The JSON grammar (RFC 8259), with the error texts of Go's `encoding/json`.

/// Deepest nesting of objects and arrays. It admits every transaction that the services accept, and stays below the
/// recursion limit of their protobuf decoder.
pub(super) const DEPTH_MAX: usize = 128;

/// Why a JSON text is not a valid request. The text is meant for the client.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(pub(super) String);

pub(super) type Result<T> = std::result::Result<T, DecodeError>;

/// A JSON token: a scalar, or the opening bracket of an object or array.
#[derive(Clone, Copy)]
pub(super) struct JsonToken<'a> {
    pub(super) kind: TokenKind,
    /// The JSON token as written, with quotes.
    pub(super) raw: &'a [u8],
    pub(super) offset: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenKind {
    Object,
    Array,
    String,
    Number,
    Bool(bool),
    Null,
}

/// A pull parser. After an opening bracket, call [`JsonParser::next_key`] or [`JsonParser::next_element`] until it returns `None`.
pub(super) struct JsonParser<'a> {
    text: &'a [u8],
    offset: usize,
    depth: usize,
    /// The last token was an opening bracket, so no comma is expected.
    is_first: bool,
}

impl<'a> JsonParser<'a> {
    pub(super) fn new(text: &'a [u8]) -> Self {
        Self {
            text,
            offset: 0,
            depth: 0,
            is_first: false,
        }
    }

    /// Reads the first token of a JSON value.
    pub(super) fn next_value(&mut self) -> Result<JsonToken<'a>> {
        self.skip_whitespace();
        let offset = self.offset;
        let kind = match self.peek() {
            Some(b'{') => self.enter_container(TokenKind::Object),
            Some(b'[') => self.enter_container(TokenKind::Array),
            Some(b'"') => self.scan_string(),
            Some(b'-' | b'0'..=b'9') => self.scan_number(),
            Some(b't') => self.scan_literal("true", TokenKind::Bool(true)),
            Some(b'f') => self.scan_literal("false", TokenKind::Bool(false)),
            Some(b'n') => self.scan_literal("null", TokenKind::Null),
            _ => Err(self.unexpected_input_error("looking for beginning of value")),
        }?;
        let raw = &self.text[offset..self.offset];
        Ok(JsonToken { kind, raw, offset })
    }

    /// Reads the next key of an object and its colon, or the end of the object.
    pub(super) fn next_key(&mut self) -> Result<Option<JsonToken<'a>>> {
        if !self.consume_comma_or_close(b'}', "after object key:value pair")? {
            return Ok(None);
        }
        self.skip_whitespace();
        if self.peek() != Some(b'"') {
            return Err(self.unexpected_input_error("looking for beginning of object key string"));
        }
        let key = self.next_value()?;
        self.skip_whitespace();
        self.expect_one_of(b":", "after object key")?;
        Ok(Some(key))
    }

    /// Reads the first token of the next element of an array, or the end of the array.
    pub(super) fn next_element(&mut self) -> Result<Option<JsonToken<'a>>> {
        let has_next = self.consume_comma_or_close(b']', "after array element")?;
        has_next.then(|| self.next_value()).transpose()
    }

    /// Skips the rest of the JSON value that starts with `token`.
    pub(super) fn skip_value(&mut self, token: JsonToken<'a>) -> Result<()> {
        match token.kind {
            TokenKind::Object => {
                while self.next_key()?.is_some() {
                    let value = self.next_value()?;
                    self.skip_value(value)?;
                }
            }
            TokenKind::Array => {
                while let Some(element) = self.next_element()? {
                    self.skip_value(element)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Formats a JSON token's position as `(line 1:21)`. Columns count characters.
    pub(super) fn format_position(&self, token: JsonToken<'_>) -> String {
        let before = String::from_utf8_lossy(&self.text[..token.offset]);
        let line = before.split('\n').count();
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        format!("(line {line}:{column})")
    }

    fn enter_container(&mut self, kind: TokenKind) -> Result<TokenKind> {
        if self.depth == DEPTH_MAX {
            return Err(DecodeError(format!(
                "JSON is nested deeper than {DEPTH_MAX} levels"
            )));
        }
        self.depth += 1;
        self.offset += 1;
        self.is_first = true;
        Ok(kind)
    }

    fn consume_comma_or_close(&mut self, closing: u8, context: &str) -> Result<bool> {
        let is_first = std::mem::take(&mut self.is_first);
        self.skip_whitespace();
        if self.accept_one_of(&[closing]) {
            self.depth -= 1;
            return Ok(false);
        }
        if !is_first {
            self.expect_one_of(b",", context)?;
        }
        Ok(true)
    }

    fn scan_string(&mut self) -> Result<TokenKind> {
        self.offset += 1;
        loop {
            self.skip_while(|byte| byte >= b' ' && byte != b'"' && byte != b'\\');
            if self.accept_one_of(b"\"") {
                return Ok(TokenKind::String);
            }
            self.expect_one_of(b"\\", "in string literal")?;
            if self.accept_one_of(b"u") {
                for _ in 0..4 {
                    self.expect_one_of(
                        b"0123456789abcdefABCDEF",
                        "in \\u hexadecimal character escape",
                    )?;
                }
            } else {
                self.expect_one_of(b"\"\\/bfnrt", "in string escape code")?;
            }
        }
    }

    fn scan_number(&mut self) -> Result<TokenKind> {
        self.accept_one_of(b"-");
        if !self.accept_one_of(b"0") {
            self.scan_digits("in numeric literal")?;
        }
        if self.accept_one_of(b".") {
            self.scan_digits("after decimal point in numeric literal")?;
        }
        if self.accept_one_of(b"eE") {
            self.accept_one_of(b"+-");
            self.scan_digits("in exponent of numeric literal")?;
        }
        Ok(TokenKind::Number)
    }

    fn scan_digits(&mut self, context: &str) -> Result<()> {
        self.expect_one_of(b"0123456789", context)?;
        self.skip_while(|byte| byte.is_ascii_digit());
        Ok(())
    }

    fn scan_literal(&mut self, word: &str, kind: TokenKind) -> Result<TokenKind> {
        for letter in word.bytes() {
            if !self.accept_one_of(&[letter]) {
                let letter = char::from(letter);
                return Err(self
                    .unexpected_input_error(&format!("in literal {word} (expecting '{letter}')")));
            }
        }
        Ok(kind)
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.offset).copied()
    }

    /// Consumes the next byte if it is one of `choices`.
    fn accept_one_of(&mut self, choices: &[u8]) -> bool {
        let matches = self.peek().is_some_and(|byte| choices.contains(&byte));
        self.offset += usize::from(matches);
        matches
    }

    fn expect_one_of(&mut self, choices: &[u8], context: &str) -> Result<()> {
        if self.accept_one_of(choices) {
            Ok(())
        } else {
            Err(self.unexpected_input_error(context))
        }
    }

    fn skip_whitespace(&mut self) {
        self.skip_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
    }

    fn skip_while(&mut self, matches: impl Fn(u8) -> bool) {
        let rest = &self.text[self.offset..];
        self.offset += rest
            .iter()
            .position(|byte| !matches(*byte))
            .unwrap_or(rest.len());
    }

    #[cold]
    fn unexpected_input_error(&self, context: &str) -> DecodeError {
        DecodeError(match self.peek() {
            None => "unexpected EOF".to_owned(),
            Some(b'"') => format!("invalid character '\"' {context}"),
            Some(byte) => format!("invalid character '{}' {context}", byte.escape_ascii()),
        })
    }
}
