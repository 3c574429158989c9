//! Logs to stderr in the console format of etcd's tools: time, level, caller, message and fields, separated
//! by tabs.

use std::time::SystemTime;

use kvorum_cli::{complain, go};

pub(crate) enum Value<'a> {
    Text(&'a str),
    Texts(&'a [String]),
    Number(u64),
    Signed(i64),
    Flag(bool),
}

pub(crate) fn info(caller: &str, message: &str, fields: &[(&str, Value<'_>)]) {
    line("info", caller, message, fields);
}

pub(crate) fn error(caller: &str, message: &str, fields: &[(&str, Value<'_>)]) {
    line("error", caller, message, fields);
}

pub(crate) fn warn(caller: &str, message: &str, fields: &[(&str, Value<'_>)]) {
    line("warn", caller, message, fields);
}

fn line(level: &str, caller: &str, message: &str, fields: &[(&str, Value<'_>)]) {
    let time = go::timestamp(SystemTime::now());
    // Drop the fractional seconds.
    let seconds = time.split('.').next().unwrap_or_default();
    let fields: Vec<String> = fields
        .iter()
        .map(|(name, value)| format!("\"{name}\": {}", json(value)))
        .collect();
    let mut text = format!("{seconds}Z\t{level}\tetcdutl/{caller}\t{message}");
    if !fields.is_empty() {
        text += &format!("\t{{{}}}", fields.join(", "));
    }
    complain(&text);
}

fn json(value: &Value<'_>) -> String {
    match value {
        Value::Text(text) => go::json_string(text),
        Value::Texts(texts) => {
            let texts: Vec<String> = texts.iter().map(|text| go::json_string(text)).collect();
            format!("[{}]", texts.join(", "))
        }
        Value::Number(number) => number.to_string(),
        Value::Signed(number) => number.to_string(),
        Value::Flag(flag) => flag.to_string(),
    }
}
