//! Reads input that a user names or pipes in, up to a limit.
//!
//! A wrong path or pipe can lead to a disk image or to `/dev/zero`. Go's tools read such input until the memory is full.

use std::io::{self, BufRead, ErrorKind, Read};

/// Reads all of `source`.
///
/// # Errors
/// Reading fails, or there are more than `bytes_max` bytes. That error has the kind [`ErrorKind::FileTooLarge`].
pub fn read_limited(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    check_length(bytes, bytes_max)
}

/// Reads one line with its line feed, which the last line may lack. The result is empty at the end of `source`.
///
/// # Errors
/// As for [`read_limited`].
pub fn read_line_limited(source: impl BufRead, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    (source.take(bytes_max as u64 + 1)).read_until(b'\n', &mut line)?;
    check_length(line, bytes_max)
}

fn check_length(bytes: Vec<u8>, bytes_max: usize) -> io::Result<Vec<u8>> {
    if bytes.len() <= bytes_max {
        return Ok(bytes);
    }
    let text = format!("it is larger than {} MiB", bytes_max >> 20);
    Err(io::Error::new(ErrorKind::FileTooLarge, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1 << 20;

    #[test]
    fn input_is_read_up_to_the_limit_and_endless_input_is_refused() {
        let input = |bytes: usize| io::repeat(b'x').take(bytes as u64);
        assert_eq!(read_limited(input(LIMIT), LIMIT).unwrap().len(), LIMIT);
        for error in [
            read_limited(input(LIMIT + 1), LIMIT),
            read_limited(io::repeat(b'\n'), LIMIT),
            read_line_limited(io::BufReader::new(io::repeat(b'x')), LIMIT),
        ] {
            assert_eq!(error.unwrap_err().to_string(), "it is larger than 1 MiB");
        }
    }

    #[test]
    fn limit_applies_to_each_line() {
        let mut input = &b"abc\ndef\ng"[..];
        let lines = [(); 4].map(|()| read_line_limited(&mut input, 4).unwrap());
        assert_eq!(lines, [&b"abc\n"[..], b"def\n", b"g", b""]);
    }
}
