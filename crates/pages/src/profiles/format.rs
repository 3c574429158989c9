//! Encodes a CPU profile for `go tool pprof`. The profiler's own encoder would add a second protobuf library.
//!
//! Source of the field numbers: google/pprof `proto/profile.proto`. Texts are indexes into the string table.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use pprof::{Report, Symbol};
use prost::Message as _;

/// Encodes the CPU samples in pprof format, with symbols and a `thread` label.
pub(super) fn encode_pprof(report: &Report) -> Vec<u8> {
    let period = 1_000_000_000 / i64::from(report.timing.frequency);
    let mut tables = ProfileInterner::default();
    // The pprof format reserves string index 0 for the empty string.
    tables.intern_string("");
    let [count, cpu] =
        [("samples", "count"), ("cpu", "nanoseconds")].map(|(kind, unit)| ValueType {
            kind: tables.intern_string(kind),
            unit: tables.intern_string(unit),
        });
    let mut samples = Vec::new();
    for (stack, &hits) in &report.data {
        let symbols = stack
            .frames
            .iter()
            .flatten()
            .skip_while(|symbol| is_profiler_frame(symbol));
        samples.push(PprofSample {
            locations: symbols
                .map(|symbol| tables.intern_location(symbol))
                .collect(),
            values: vec![hits as i64, hits as i64 * period],
            labels: vec![PprofLabel {
                key: tables.intern_string("thread"),
                text: tables.intern_string(&stack.thread_name),
            }],
        });
    }
    let started = report.timing.start_time.duration_since(UNIX_EPOCH);
    let profile = Profile {
        sample_types: vec![count, cpu.clone()],
        samples,
        mappings: vec![Mapping {
            id: MAPPING,
            file: tables.intern_string("etcd"),
            has_functions: true,
        }],
        time_nanos: started.unwrap_or_default().as_nanos() as i64,
        duration_nanos: report.timing.duration.as_nanos() as i64,
        period_type: Some(cpu),
        period,
        ..tables.profile
    };
    profile.encode_to_vec()
}

/// Whether a stack frame belongs to the signal handler that took the sample.
fn is_profiler_frame(symbol: &Symbol) -> bool {
    let name = symbol.name();
    name.starts_with("backtrace::") || name.starts_with("<pprof::")
}

/// The id of the profile's only memory mapping, which tells readers that the symbols are resolved.
const MAPPING: u64 = 1;

/// Adds each string and location to a profile once.
#[derive(Default)]
struct ProfileInterner {
    profile: Profile,
    strings: HashMap<String, i64>,
    locations: HashMap<(i64, i64, i64), u64>,
}

impl ProfileInterner {
    fn intern_string(&mut self, text: &str) -> i64 {
        *self.strings.entry(text.to_owned()).or_insert_with(|| {
            self.profile.strings.push(text.to_owned());
            self.profile.strings.len() as i64 - 1
        })
    }

    fn intern_location(&mut self, symbol: &Symbol) -> u64 {
        let (name, file) = (
            self.intern_string(&symbol.name()),
            self.intern_string(&symbol.filename()),
        );
        let line = i64::from(symbol.lineno());
        *self.locations.entry((name, file, line)).or_insert_with(|| {
            let id = self.profile.locations.len() as u64 + 1;
            self.profile.functions.push(Function { id, name, file });
            self.profile.locations.push(Location {
                id,
                mapping: MAPPING,
                lines: vec![PprofLine { function: id, line }],
            });
            id
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<PprofSample>,
    #[prost(message, repeated, tag = "3")]
    mappings: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PprofSample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    labels: Vec<PprofLabel>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PprofLabel {
    #[prost(int64, tag = "1")]
    key: i64,
    #[prost(int64, tag = "2")]
    text: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "5")]
    file: i64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping: u64,
    #[prost(message, repeated, tag = "4")]
    lines: Vec<PprofLine>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PprofLine {
    #[prost(uint64, tag = "1")]
    function: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "4")]
    file: i64,
}
