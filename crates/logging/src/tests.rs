//! Tests of log filtering and settings.

use std::collections::BTreeSet;

use tracing_subscriber::layer::SubscriberExt as _;

use super::events::Events;
use super::{Level, Line, LogError, LogSettings, Logger, open_outputs};
use tempfile::TempDir;

fn settings(outputs: &[&str], level: &str) -> LogSettings {
    LogSettings {
        outputs: outputs.iter().map(Into::into).collect(),
        level: level.to_owned(),
        format: "json".to_owned(),
        ..LogSettings::default()
    }
}

#[test]
fn a_file_gets_lines_from_the_level_on() {
    let scratch = TempDir::new().expect("create temporary directory");
    let path = scratch.path().join("etcd.log").display().to_string();
    let logger = Logger::open(&settings(&[&path], "warn")).expect("open logger");
    logger.write(&Line::info("too low"));
    logger.write(&Line::warn("kept").field("count", 1));
    // A fatal line also flushes the earlier ones.
    logger.write(&Line::fatal("kept too"));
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
fn dev_null_discards_everything() {
    let outputs = open_outputs(&BTreeSet::from(["/dev/null".into(), "stderr".into()]), None);
    assert!(outputs.expect("nothing to open").is_empty());
}

#[test]
fn wrong_settings_are_named() {
    let check = |settings: &LogSettings, text: &str| {
        let error = Logger::open(settings).expect_err("the settings should be rejected");
        assert!(error.to_string().starts_with(text), "{error}");
    };
    check(
        &settings(&["stderr"], "loud"),
        "unrecognized level: \"loud\"",
    );
    check(
        &settings(&["/no/such/folder/log"], "info"),
        "couldn't open sink \"/no/such/folder/log\"",
    );
    let mut config = settings(&["stderr"], "info");
    config.format = "xml".to_owned();
    check(
        &config,
        "unknown log format: xml, supported values json, console",
    );
    assert!(matches!(Logger::open(&config), Err(LogError::Format(_))));
}

#[test]
fn foreign_events_below_warn_are_left_out() {
    let subscriber = tracing_subscriber::registry().with(Events {
        lowest: Level::Debug,
    });
    tracing::subscriber::with_default(subscriber, || {
        assert!(tracing::enabled!(target: "kvorum_member::apply", tracing::Level::DEBUG));
        assert!(!tracing::enabled!(target: "kvorum_member::apply", tracing::Level::TRACE));
        assert!(!tracing::enabled!(target: "h2::codec", tracing::Level::DEBUG));
        assert!(tracing::enabled!(target: "h2::codec", tracing::Level::WARN));
    });
}
