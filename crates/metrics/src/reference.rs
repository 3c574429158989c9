//! Generates the manual's reference of the `kvorum_*` metrics.

use std::{env, fs};

use crate::process::DROPPED_LINES;
use crate::table::DESCRIPTIONS;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/manual/metrics.md");
const UPDATE_COMMAND: &str = "KVORUM_UPDATE_DOCS=1 cargo test -p kvorum-metrics reference";

#[test]
fn metric_reference_is_up_to_date() {
    let page = render_page();
    if env::var_os("KVORUM_UPDATE_DOCS").is_some() {
        fs::write(PAGE, &page).expect("the page is writable");
    }
    assert!(
        fs::read_to_string(PAGE).is_ok_and(|committed| committed == page),
        "docs/manual/metrics.md is out of date; run `{UPDATE_COMMAND}`"
    );
}

fn render_page() -> String {
    let mut page = format!(
        "# Metrics\n\n<!-- Generated from the metric table by `{UPDATE_COMMAND}`. Do not edit. -->\n\n\
         A member has these beside [etcd's metrics](../compatibility.md#metrics). Names that end in `_total` are \
         counters, and the others gauges unless marked.\n\n"
    );
    let mut metrics = DESCRIPTIONS.to_vec();
    metrics.push((DROPPED_LINES.0, "Counter", &[], DROPPED_LINES.1));
    metrics.retain(|(name, ..)| name.starts_with("kvorum_"));
    metrics.sort_unstable();
    for (name, kind, labels, help) in metrics {
        assert_eq!(kind == "Counter", name.ends_with("_total"), "{name}");
        let labels = match labels {
            [] => String::new(),
            _ => format!("{{{}}}", labels.join(",")),
        };
        let mark = if kind == "Histogram" {
            " (histogram)"
        } else {
            ""
        };
        page += &format!("- `{name}{labels}`{mark}: {help}\n");
    }
    page
}
