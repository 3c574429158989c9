//! Tests with blocked, slow and failing log outputs.

use std::fs::File;
use std::io::{BufRead as _, BufReader, PipeReader, pipe};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;

use serde_json::Value;

use super::*;
use crate::output::LogFile;
use tempfile::TempDir;

fn writer_to_pipe() -> (BackgroundLogWriter, PipeReader) {
    let (reader, writer) = pipe().expect("create pipe");
    let file = LogFile::new(File::from(OwnedFd::from(writer)));
    (BackgroundLogWriter::start(LogOutput::File(file)), reader)
}

fn push_numbered_line(writer: &BackgroundLogWriter, level: LogLevel, number: u64) {
    let line = LogLine::new(level, "x".repeat(1000)).field("number", number);
    writer.push(&Arc::new(EncodedLogLine::new(&line, LogFormat::Json)));
}

/// Pushes numbered log lines until some are dropped, and returns the number of the next one.
fn push_until_lines_drop(writer: &BackgroundLogWriter) -> u64 {
    let pushed = (0..).inspect(|&number| push_numbered_line(writer, LogLevel::Info, number));
    let mut pushed = pushed.skip_while(|_| writer.shared.lock().gap.is_none());
    pushed.next().expect("the range is infinite") + 1
}

fn read_json_line(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> Value {
    let line = lines.next().expect("another line").expect("read from pipe");
    serde_json::from_str(&line).expect("valid JSON line")
}

/// Reads log lines up to the warning about dropped lines. Returns the number read plus the number dropped.
fn read_until_drop_warning(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> u64 {
    for number in 0.. {
        let line = read_json_line(lines);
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
fn log_lines_dropped_by_full_queue_are_reported() {
    let (writer, reader) = writer_to_pipe();
    let before = dropped_lines();
    let pushed = push_until_lines_drop(&writer);
    for number in pushed..pushed + 5 {
        push_numbered_line(&writer, LogLevel::Error, number);
    }
    assert!(dropped_lines() >= before + 6);
    let mut lines = BufReader::new(reader).lines();
    assert_eq!(read_until_drop_warning(&mut lines), pushed + 5);
    push_numbered_line(&writer, LogLevel::Info, 7);
    assert_eq!(read_json_line(&mut lines)["number"], 7);
}

#[test]
fn panic_and_fatal_lines_are_never_dropped() {
    for level in [LogLevel::Panic, LogLevel::Fatal] {
        let (writer, reader) = writer_to_pipe();
        let pushed = push_until_lines_drop(&writer);
        push_numbered_line(&writer, level, pushed);
        let mut lines = BufReader::new(reader).lines();
        assert_eq!(read_until_drop_warning(&mut lines), pushed);
        assert_eq!(read_json_line(&mut lines)["number"], pushed);
    }
}

/// As the start time of a flush, this keeps it from timing out.
fn one_hour_from_now() -> Instant {
    Instant::now() + Duration::from_secs(3600)
}

#[test]
fn flush_waits_until_the_log_queue_is_drained() {
    let (writer, reader) = writer_to_pipe();
    let pushed = push_until_lines_drop(&writer);
    let reading =
        std::thread::spawn(move || read_until_drop_warning(&mut BufReader::new(reader).lines()));
    writer.flush(one_hour_from_now());
    assert!(writer.shared.lock().idle);
    assert_eq!(reading.join().expect("reader thread panicked"), pushed);
}

#[test]
fn second_flush_skips_waiting_for_stalled_log_output() {
    let (writer, reader) = writer_to_pipe();
    let hung = writer.shared.output.lock().expect("lock poisoned");
    push_numbered_line(&writer, LogLevel::Info, 0);
    writer.flush(Instant::now());
    assert!(writer.shared.lock().flush_timed_out);
    let limit = one_hour_from_now();
    writer.flush(limit);
    assert!(Instant::now() < limit);
    drop(hung);
    let mut lines = BufReader::new(reader).lines();
    assert_eq!(read_json_line(&mut lines)["number"], 0);
}

#[test]
fn log_lines_lost_to_full_disk_are_reported_later() {
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("log").display().to_string();
    let writer =
        BackgroundLogWriter::start(LogOutput::open_file("/dev/full").expect("open /dev/full"));
    for number in 0..3 {
        push_numbered_line(&writer, LogLevel::Info, number);
    }
    writer.flush(one_hour_from_now());
    *writer.shared.output.lock().expect("lock poisoned") =
        LogOutput::open_file(&path).expect("open log file");
    push_numbered_line(&writer, LogLevel::Info, 3);
    writer.flush(one_hour_from_now());
    let text = std::fs::read_to_string(&path).expect("read log file");
    let mut lines = text.lines().map(|line| Ok(line.to_owned()));
    assert_eq!(read_json_line(&mut lines)["dropped-lines"], 3);
    assert_eq!(read_json_line(&mut lines)["number"], 3);
    assert!(lines.next().is_none());
}

#[test]
fn lines_rejected_by_journal_are_not_counted_dropped() {
    let unconnected = UnixDatagram::unbound().expect("create socket");
    let writer = BackgroundLogWriter::start(LogOutput::Journal(unconnected));
    let line = LogLine::info("refused by the journal");
    let mut refused = None;
    let entry = Arc::new(EncodedLogLine::new(&line, LogFormat::Json));
    writer.shared.write_line(&entry, &mut refused);
    assert!(refused.is_none());
}
