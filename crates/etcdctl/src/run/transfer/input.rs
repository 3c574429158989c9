//! Reads the objects of an import.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;
use kvorum_cli::go;
use serde_json::Deserializer;

use super::line::Fields;

/// A longer line is read in parts.
const PART_BYTES_MAX: u64 = 64 << 10;
/// The beginnings of the lines that a successful `export` prints beside its keys. They are in the file if it was made
/// through a terminal, as with `kubectl exec -it`. No line of JSON with keys begins like them.
const MESSAGES: [&str; 5] = [
    "Exported ",
    "Password: ",
    "Warning: ",
    r#"{"level":"info","ts":"#,
    r#"{"level":"warn","ts":"#,
];

/// Gives `take` each object of `source`. None may be longer than about `object_bytes_max`.
///
/// # Errors
/// That of `take`, or the result of `invalid` for a problem with the input.
pub(super) fn for_each_object<E>(
    source: impl Read,
    object_bytes_max: usize,
    invalid: impl Fn(String) -> E,
    mut take: impl FnMut(Fields) -> Result<(), E>,
) -> Result<(), E> {
    // UTF-8 passes unchanged, so that the parser refuses invalid bytes instead of storing a replacement.
    let mut decoder = DecodeReaderBytesBuilder::new();
    let text = decoder.utf8_passthru(true).strip_bom(true).build(source);
    let object_bytes = Cell::new(0);
    let reader = JsonText {
        text: BufReader::new(text),
        part: Cursor::default(),
        line_number: 0,
        object_bytes: &object_bytes,
        object_bytes_max,
    };
    for object in Deserializer::from_reader(BufReader::new(reader)).into_iter() {
        object_bytes.set(0);
        take(object.map_err(|error| invalid(describe(error)))?)?;
    }
    Ok(())
}

fn describe(error: serde_json::Error) -> String {
    if error.is_io() {
        go::format_os_error(&error.into())
    } else if error.is_eof() {
        let line = error.line();
        format!(
            "the input is incomplete: it ends within an object at line {line}, as that of a failed or killed export does"
        )
    } else {
        format!("invalid JSON: {error}")
    }
}

/// The input without the [`MESSAGES`]. It fails before an oversized object is in memory.
struct JsonText<'a, R> {
    text: R,
    /// The current line, or a part of it.
    part: Cursor<Vec<u8>>,
    line_number: u64,
    /// About how much was read since the end of the last object.
    object_bytes: &'a Cell<usize>,
    object_bytes_max: usize,
}

impl<R: BufRead> JsonText<'_, R> {
    fn read_part(&mut self) -> io::Result<()> {
        self.part.set_position(0);
        let part = self.part.get_mut();
        let is_new_line = part.last().is_none_or(|it| *it == b'\n');
        self.line_number += u64::from(is_new_line);
        part.clear();
        (self.text.by_ref().take(PART_BYTES_MAX)).read_until(b'\n', part)?;
        self.object_bytes.update(|it| it + part.len());
        let begins = |start: &[u8]| is_new_line && part.starts_with(start);
        let problem = if MESSAGES.iter().any(|it| begins(it.as_bytes())) {
            // The line stays, so that the parser's line numbers are right.
            *part = b"\n".to_vec();
            return Ok(());
        } else if begins(b"Error: ") {
            "is the error message of a failed export, so the input is incomplete".to_owned()
        } else if begins(b"\x1f\x8b") {
            "is compressed; pipe the input through gunzip".to_owned()
        } else if part.contains(&0) {
            "is not text; save the input as UTF-8".to_owned()
        } else if part.contains(&0x1b) {
            "has control codes of a terminal; remove them, or export without a terminal".to_owned()
        } else if self.object_bytes.get() > self.object_bytes_max {
            let mebibytes = self.object_bytes_max >> 20;
            format!(
                "has an object of over {mebibytes} MiB; if the server takes that, set --max-request-bytes"
            )
        } else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "line {} {problem}",
            self.line_number
        )))
    }
}

impl<R: BufRead> Read for JsonText<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.fill_buf()?.is_empty() {
            self.read_part()?;
        }
        self.part.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_proto::mvccpb::KeyValue;

    use super::super::line::{decode, encode};
    use super::*;
    use crate::stdin::INPUT_BYTES_MAX;

    const KEYS: &str = "{\"key\":\"/a\",\"value\":\"é\"}\n{\"key\":\"/b\",\"value\":\"é\"}\n";

    fn read(source: impl Read) -> Result<usize, String> {
        let mut count = 0;
        let take = |object| {
            assert_eq!(decode(&object)?.value, "é");
            count += 1;
            Ok(())
        };
        for_each_object(source, INPUT_BYTES_MAX, |problem| problem, take).map(|()| count)
    }

    #[test]
    fn export_is_read_as_terminals_shells_and_editors_leave_it() {
        let from_terminal = format!("Password: \n{KEYS}Exported 2 keys at revision 3.\n");
        let marked = format!("\u{feff}{KEYS}");
        for bytes in [
            KEYS.trim_end().into(),
            from_terminal.replace('\n', "\r\n").into(),
            KEYS.replace(',', ",\n  ").into(),
            KEYS.replace('\n', "").into(),
            Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes)),
            marked.into(),
        ] {
            assert_eq!(read(&bytes[..]), Ok(2), "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn unusable_input_is_refused_with_its_line_and_cause() {
        for (end, cause) in [
            (&b"{\n"[..], "incomplete"),
            (b"{\"key\":\"/c\",\"value\":\"\"", "incomplete"),
            (b"{\r\nError: compacted\r\n", "line 4 is the error message"),
            (b"\r\x1b[K{}", "line 3 has control codes"),
            (b"{\0", "line 3 is not text"),
            (
                b"{\"key\":\"\xe9\"}",
                "invalid unicode code point at line 3",
            ),
            (b"{\"key\":[", "expected a string at line 3"),
        ] {
            let problem = read(KEYS.as_bytes().chain(end)).unwrap_err();
            assert!(problem.contains(cause), "{problem}");
        }
    }

    #[test]
    fn random_export_is_read_whole_and_a_cut_object_is_refused() {
        let pieces: [&[u8]; 10] = [
            b"\nError: ",
            b"\nExported ",
            b"\r",
            b"\0",
            b"\x1b",
            b"\xff",
            b"\"}",
            b"\\",
            "é\u{feff}".as_bytes(),
            &[b'x'; 9_000],
        ];
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut text = || {
                Vec::from_iter(
                    (0..random.usize(1..30)).map(|_| pieces[random.usize(..pieces.len())]),
                )
                .concat()
            };
            let pairs = [(); 3].map(|()| KeyValue {
                key: text().into(),
                value: text().into(),
                ..KeyValue::default()
            });
            let file = String::from_iter(pairs.iter().map(encode))
                .replace('\n', ["\n", "\r\n"][random.usize(..2)]);
            let read = |bytes: &[u8]| {
                let mut found = Vec::new();
                let take = |object| decode(&object).map(|pair| found.push(pair));
                for_each_object(bytes, INPUT_BYTES_MAX, |problem| problem, take).map(|()| found)
            };
            assert!(
                read(file.as_bytes()).is_ok_and(|it| it == pairs),
                "seed {seed}"
            );
            let (start, rest) = file.as_bytes().split_at(random.usize(1..file.len()));
            let is_within_object = !start.ends_with(b"\n") && !matches!(rest[0], b'\r' | b'\n');
            assert_eq!(read(start).is_err(), is_within_object, "seed {seed}");
        }
    }

    #[test]
    fn endless_object_is_refused() {
        let problem = read(b"{\"key\":\"".chain(io::repeat(b'x'))).unwrap_err();
        assert!(problem.starts_with("line 1 has an object of over 64 MiB"));
    }
}
