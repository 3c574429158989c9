//! Runs the audit buffer against a file that fails, stalls and loses its end.

use chrono::{DateTime, Utc};
use kvorum_member::apply::JournalEntry;
use kvorum_proto::ids::LogIndex;
use serde_json::Value;

use super::buffer::{AuditBuffer, BUFFER_BYTES_MAX, Batch, DENIALS_PER_SECOND_MAX};
use super::{AuditedCall, Origin, last_index};

const NOW: DateTime<Utc> = DateTime::from_timestamp_nanos(1 << 60);

#[derive(Default)]
struct Log {
    buffer: AuditBuffer,
    file: String,
}

impl Log {
    fn apply(&mut self, index: u64, user: &str) {
        let entry = JournalEntry {
            index: LogIndex(index),
            operation: "put",
            user: user.to_owned(),
            ..JournalEntry::default()
        };
        self.buffer.add_entry(&entry, &Origin::default());
    }

    fn write(&mut self, succeeds: bool) {
        let mut batch = Batch::default();
        self.buffer.take_batch(&mut batch, NOW);
        self.file += if succeeds { &batch.text } else { "" };
        self.buffer.finish_batch(&batch, succeeds);
    }

    fn restart(&mut self, checkpoint: u64, last: u64) {
        self.buffer = AuditBuffer::new(last_index(self.file.as_bytes()), Vec::new());
        self.buffer.start(LogIndex(checkpoint), LogIndex(last), NOW);
        (checkpoint + 1..=last).for_each(|index| self.apply(index, ""));
    }

    fn lines(&mut self) -> Vec<Value> {
        if self.buffer.has_work() {
            self.write(true);
        }
        self.file
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// The indexes of all lines and gaps, in the file's order.
    fn indexes(&mut self) -> Vec<u64> {
        let lines = self
            .lines()
            .into_iter()
            .filter(|line| line["op"] != "start");
        let range = |line: Value| {
            let last = line["index"].as_u64().unwrap();
            line["first_index"].as_u64().unwrap_or(last)..=last
        };
        lines.flat_map(range).collect()
    }
}

#[test]
fn each_index_is_in_one_line_or_gap() {
    for seed in 0..200 {
        let (mut log, mut applied, mut random) =
            (Log::default(), 0, fastrand::Rng::with_seed(seed));
        for _ in 0..60 {
            match random.usize(..8) {
                0 | 1 => log.write(random.bool()),
                2 => log.restart(applied - random.u64(..=applied.min(5)), applied),
                3 => {
                    applied += 3;
                    log.buffer.skip_to(LogIndex(applied));
                }
                _ => {
                    applied += 1;
                    log.apply(applied, "");
                }
            }
        }
        assert_eq!(log.indexes(), Vec::from_iter(1..=applied), "seed {seed}");
    }
}

#[test]
fn stalled_file_costs_bounded_memory_and_leaves_a_gap() {
    let (mut log, user) = (Log::default(), "u".repeat(1000));
    (1..=10_000).for_each(|index| log.apply(index, &user));
    assert_eq!(log.indexes(), Vec::from_iter(1..=10_000));
    assert!(log.file.len() < BUFFER_BYTES_MAX + 2000);
    assert_eq!(
        log.buffer.take_lost() as usize,
        10_001 - log.file.lines().count()
    );
}

#[test]
fn file_of_a_longer_log_hides_no_new_write() {
    let mut log = Log::default();
    log.restart(0, 4);
    log.write(true);
    log.restart(0, 1);
    log.apply(2, "");
    assert_eq!(log.indexes(), [1, 2, 3, 4, 1, 2]);
}

#[test]
fn flood_of_denials_is_counted_instead_of_listed() {
    let mut log = Log::default();
    for _ in 0..DENIALS_PER_SECOND_MAX + 7 {
        log.buffer.add_call(
            &AuditedCall {
                error: "no",
                ..AuditedCall::default()
            },
            NOW,
        );
    }
    log.buffer.add_call(&AuditedCall::default(), NOW);
    let rest = &log.lines()[DENIALS_PER_SECOND_MAX as usize..];
    assert!(rest[0]["op"] == "call" && rest[1]["calls"] == 7, "{rest:?}");
}

#[test]
fn any_key_stays_text_within_its_line() {
    let mut log = Log::default();
    for key in [&b"\"}\n\x1b\\\xff\xc2\x9b\xc3\xa4"[..], &[b'k'; 2000]] {
        log.buffer.add_call(
            &AuditedCall {
                key,
                ..AuditedCall::default()
            },
            NOW,
        );
    }
    let lines = log.lines();
    assert_eq!(lines[0]["key"], r#""}\x0a\x1b\x5c\xff\xc2\x9bä"#);
    assert_eq!(lines[1]["key"], "k".repeat(1024) + r"\...");
}

#[test]
fn late_entry_gets_bounds_in_place_of_a_time() {
    for (earliest, fields) in [
        (48, r#""ts":"1970-01-01T00:00:50.000Z""#),
        (
            47,
            r#""ts_min":"1970-01-01T00:00:47.000Z","ts_max":"1970-01-01T00:00:50.000Z""#,
        ),
        (0, r#""ts_max":"1970-01-01T00:00:50.000Z""#),
    ] {
        let entry = JournalEntry {
            index: LogIndex(1),
            operation: "put",
            ..JournalEntry::default()
        };
        let origin = Origin {
            applied: DateTime::from_timestamp(50, 0).unwrap(),
            earliest,
            ..Origin::default()
        };
        let mut log = Log::default();
        log.buffer.add_entry(&entry, &origin);
        log.write(true);
        assert_eq!(
            log.file.trim(),
            format!(r#"{{"op":"put",{fields},"index":1}}"#)
        );
    }
}
