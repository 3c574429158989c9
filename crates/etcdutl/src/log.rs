//! Logs to stderr in the console format of etcd's tools: time, level, caller, message and fields, separated
//! by tabs.

use std::time::SystemTime;

use kvorum_cli::{go, print_stderr};

pub(crate) enum LogFieldValue<'a> {
    Text(&'a str),
    Texts(&'a [String]),
    Number(u64),
    Signed(i64),
    Flag(bool),
}

pub(crate) fn info(caller: &str, message: &str, fields: &[(&str, LogFieldValue<'_>)]) {
    write_log_line("info", caller, message, fields);
}

pub(crate) fn error(caller: &str, message: &str, fields: &[(&str, LogFieldValue<'_>)]) {
    write_log_line("error", caller, message, fields);
}

pub(crate) fn warn(caller: &str, message: &str, fields: &[(&str, LogFieldValue<'_>)]) {
    write_log_line("warn", caller, message, fields);
}

fn write_log_line(level: &str, caller: &str, message: &str, fields: &[(&str, LogFieldValue<'_>)]) {
    let time = go::format_timestamp(SystemTime::now());
    // Drop the fractional seconds.
    let seconds = time.split('.').next().unwrap_or_default();
    let fields: Vec<String> = fields
        .iter()
        .map(|(name, value)| format!("\"{name}\": {}", to_json(value)))
        .collect();
    let mut text = format!("{seconds}Z\t{level}\tetcdutl/{caller}\t{message}");
    if !fields.is_empty() {
        text += &format!("\t{{{}}}", fields.join(", "));
    }
    print_stderr(&text);
}

fn to_json(value: &LogFieldValue<'_>) -> String {
    match value {
        LogFieldValue::Text(text) => go::json_string(text),
        LogFieldValue::Texts(texts) => {
            let texts: Vec<String> = texts.iter().map(|text| go::json_string(text)).collect();
            format!("[{}]", texts.join(", "))
        }
        LogFieldValue::Number(number) => number.to_string(),
        LogFieldValue::Signed(number) => number.to_string(),
        LogFieldValue::Flag(flag) => flag.to_string(),
    }
}
