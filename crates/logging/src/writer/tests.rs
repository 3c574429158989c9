//! Tests with blocked, slow and failing outputs.

use std::fs::File;
use std::io::{BufRead as _, BufReader, PipeReader, pipe};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;

use serde_json::Value;

use super::*;
use crate::output::LogFile;
use tempfile::TempDir;

fn piped() -> (Writer, PipeReader) {
    let (reader, writer) = pipe().expect("create pipe");
    let file = LogFile::new(File::from(OwnedFd::from(writer)));
    (Writer::start(Output::File(file)), reader)
}

fn push(writer: &Writer, level: Level, number: u64) {
    let line = Line::new(level, "x".repeat(1000)).field("number", number);
    writer.push(&Arc::new(Entry::new(&line, Format::Json)));
}

/// Pushes numbered lines until some are dropped, and returns the number of the next one.
fn overfill(writer: &Writer) -> u64 {
    let pushed = (0..).inspect(|&number| push(writer, Level::Info, number));
    let mut pushed = pushed.skip_while(|_| writer.shared.lock().gap.is_none());
    pushed.next().expect("the range is infinite") + 1
}

fn read(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> Value {
    let line = lines.next().expect("another line").expect("read from pipe");
    serde_json::from_str(&line).expect("valid JSON line")
}

/// Returns the number of lines read plus the number reported as dropped.
fn read_to_gap(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> u64 {
    for number in 0.. {
        let line = read(lines);
        if let Some(dropped) = line["dropped-lines"].as_u64() {
            assert_eq!(line["level"], "warn");
            assert!(line["since"].is_string());
            return number + dropped;
        }
        assert_eq!(line["number"], number);
    }
    unreachable!("the range is infinite")
}

#[test]
fn lines_that_a_hung_reader_misses_are_counted_in_their_place() {
    let (writer, reader) = piped();
    let before = dropped_lines();
    let pushed = overfill(&writer);
    for number in pushed..pushed + 5 {
        push(&writer, Level::Error, number);
    }
    assert!(dropped_lines() >= before + 6);
    let mut lines = BufReader::new(reader).lines();
    assert_eq!(read_to_gap(&mut lines), pushed + 5);
    push(&writer, Level::Info, 7);
    assert_eq!(read(&mut lines)["number"], 7);
}

#[test]
fn last_words_are_never_dropped() {
    for level in [Level::Panic, Level::Fatal] {
        let (writer, reader) = piped();
        let pushed = overfill(&writer);
        push(&writer, level, pushed);
        let mut lines = BufReader::new(reader).lines();
        assert_eq!(read_to_gap(&mut lines), pushed);
        assert_eq!(read(&mut lines)["number"], pushed);
    }
}

/// As the start time of a flush, this keeps it from timing out.
fn unhurried() -> Instant {
    Instant::now() + Duration::from_secs(3600)
}

#[test]
fn flush_waits_for_a_reader_that_reads() {
    let (writer, reader) = piped();
    let pushed = overfill(&writer);
    let reading = std::thread::spawn(move || read_to_gap(&mut BufReader::new(reader).lines()));
    writer.flush(unhurried());
    assert!(writer.shared.lock().idle);
    assert_eq!(reading.join().expect("reader thread panicked"), pushed);
}

#[test]
fn flush_waits_once_for_an_output_that_hangs() {
    let (writer, reader) = piped();
    let hung = writer.shared.output.lock().expect("lock poisoned");
    push(&writer, Level::Info, 0);
    writer.flush(Instant::now());
    assert!(writer.shared.lock().given_up);
    let limit = unhurried();
    writer.flush(limit);
    assert!(Instant::now() < limit);
    drop(hung);
    let mut lines = BufReader::new(reader).lines();
    assert_eq!(read(&mut lines)["number"], 0);
}

#[test]
fn lines_that_a_full_disk_refuses_are_counted_when_there_is_space_again() {
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("log").display().to_string();
    let writer = Writer::start(Output::file("/dev/full").expect("open /dev/full"));
    for number in 0..3 {
        push(&writer, Level::Info, number);
    }
    writer.flush(unhurried());
    *writer.shared.output.lock().expect("lock poisoned") = Output::file(&path).expect("open log file");
    push(&writer, Level::Info, 3);
    writer.flush(unhurried());
    let text = std::fs::read_to_string(&path).expect("read log file");
    let mut lines = text.lines().map(|line| Ok(line.to_owned()));
    assert_eq!(read(&mut lines)["dropped-lines"], 3);
    assert_eq!(read(&mut lines)["number"], 3);
    assert!(lines.next().is_none());
}

#[test]
fn lines_that_the_journal_refuses_are_not_counted_as_dropped() {
    let unconnected = UnixDatagram::unbound().expect("create socket");
    let writer = Writer::start(Output::Journal(unconnected));
    let line = Line::info("refused by the journal");
    let mut refused = None;
    let entry = Arc::new(Entry::new(&line, Format::Json));
    writer.shared.write(&entry, &mut refused);
    assert!(refused.is_none());
}
