//! Tests of log filtering and settings.

use std::collections::BTreeSet;

use tracing_subscriber::layer::SubscriberExt as _;

use super::events::LogLayer;
use super::{LogError, LogLevel, LogLine, LogSettings, Logger, open_outputs};
use tempfile::TempDir;

fn json_log_settings(outputs: &[&str], level: &str) -> LogSettings {
    LogSettings {
        outputs: outputs.iter().map(Into::into).collect(),
        level: level.to_owned(),
        format: "json".to_owned(),
        ..LogSettings::default()
    }
}

#[test]
fn lines_below_the_log_level_are_dropped() {
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("etcd.log").display().to_string();
    let logger = Logger::open(&json_log_settings(&[&path], "warn")).expect("open logger");
    logger.write(&LogLine::info("too low"));
    logger.write(&LogLine::warn("kept").field("count", 1));
    // A fatal line also flushes the earlier ones.
    logger.write(&LogLine::fatal("kept too"));
    let text = std::fs::read_to_string(path).expect("read log file");
    let lines: Vec<serde_json::Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).expect("a JSON line"))
        .collect();
    let messages: Vec<_> = lines.iter().map(|line| line["msg"].as_str()).collect();
    assert_eq!(messages, [Some("kept"), Some("kept too")]);
    assert_eq!(lines[0]["level"], "warn");
    assert_eq!(lines[0]["count"], 1);
    let caller = lines[0]["caller"].as_str().expect("caller field");
    assert!(caller.starts_with("logging/tests.rs:"), "{caller}");
}

#[test]
fn dev_null_among_log_outputs_disables_all_outputs() {
    let outputs = open_outputs(&BTreeSet::from(["/dev/null".into(), "stderr".into()]), None);
    assert!(outputs.expect("nothing to open").is_empty());
}

#[test]
fn invalid_log_settings_get_descriptive_errors() {
    let check = |settings: &LogSettings, text: &str| {
        let error = Logger::open(settings).expect_err("the settings should be rejected");
        assert!(error.to_string().starts_with(text), "{error}");
    };
    check(
        &json_log_settings(&["stderr"], "loud"),
        "unrecognized level: \"loud\"",
    );
    check(
        &json_log_settings(&["/no/such/folder/log"], "info"),
        "couldn't open sink \"/no/such/folder/log\"",
    );
    let mut config = json_log_settings(&["stderr"], "info");
    config.format = "xml".to_owned();
    check(
        &config,
        "unknown log format: xml, supported values json, console",
    );
    assert!(matches!(Logger::open(&config), Err(LogError::Format(_))));
}

#[test]
fn third_party_events_below_warn_are_filtered() {
    let subscriber = tracing_subscriber::registry().with(LogLayer {
        min_level: LogLevel::Debug,
    });
    tracing::subscriber::with_default(subscriber, || {
        assert!(tracing::enabled!(target: "kvorum_member::apply", tracing::Level::DEBUG));
        assert!(!tracing::enabled!(target: "kvorum_member::apply", tracing::Level::TRACE));
        assert!(!tracing::enabled!(target: "h2::codec", tracing::Level::DEBUG));
        assert!(tracing::enabled!(target: "h2::codec", tracing::Level::WARN));
    });
}
