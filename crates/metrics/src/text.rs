//! Prometheus' text format 0.0.4, byte for byte as Go's client library writes it.

use super::family::MetricFamily;
use super::value::{Counter, Gauge, Histogram};

/// Value of the Content-Type header for the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// Collects metrics and outputs them sorted by name.
#[derive(Debug, Default)]
pub(super) struct PrometheusTextWriter {
    metrics: Vec<(&'static str, String)>,
}

/// A metric that can be written in the Prometheus text format.
pub(super) trait Metric {
    /// The value of the `# TYPE` line.
    const TYPE: &'static str;

    /// Writes the metric's samples, without HELP and TYPE.
    fn write_samples(&self, text: &mut String, name: &str, labels: &[(&str, &str)]);
}

impl PrometheusTextWriter {
    /// Adds a metric to the output, unless it has no samples.
    pub(super) fn add_metric<M: Metric>(&mut self, name: &'static str, help: &str, metric: &M) {
        self.add_metric_with(name, help, M::TYPE, |text| {
            metric.write_samples(text, name, &[]);
        });
    }

    /// Adds a metric whose samples are produced by `write`.
    pub(super) fn add_metric_with(
        &mut self,
        name: &'static str,
        help: &str,
        kind: &str,
        write: impl FnOnce(&mut String),
    ) {
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        let mut text = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        let header = text.len();
        write(&mut text);
        if text.len() > header {
            self.metrics.push((name, text));
        }
    }

    /// The Prometheus text of all metrics.
    pub(super) fn finish(mut self) -> String {
        self.metrics.sort_by_key(|(name, _)| *name);
        self.metrics.into_iter().map(|(_, text)| text).collect()
    }
}

pub(super) fn write_sample(text: &mut String, name: &str, labels: &[(&str, &str)], value: f64) {
    text.push_str(name);
    for (index, (label, value)) in labels.iter().enumerate() {
        let value = value
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n");
        text.push(if index == 0 { '{' } else { ',' });
        text.push_str(label);
        text.push_str("=\"");
        text.push_str(&value);
        text.push('"');
    }
    if !labels.is_empty() {
        text.push('}');
    }
    text.push(' ');
    text.push_str(&format_go_float(value));
    text.push('\n');
}

/// Formats like Go's `%g`: the shortest digits that round-trip, with an exponent from 1e6 upward.
pub(super) fn format_go_float(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{value:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (SMALLEST_PLAIN_EXPONENT..LARGEST_PLAIN_EXPONENT).contains(&exponent) {
        return format!("{value}");
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

/// The half-open range of decimal exponents that are written without scientific notation.
/// Source: Go `strconv/ftoa.go`, `%g` with the shortest precision; Prometheus' text encoder uses it.
const SMALLEST_PLAIN_EXPONENT: i32 = -4;
const LARGEST_PLAIN_EXPONENT: i32 = 6;

impl Metric for Histogram {
    const TYPE: &'static str = "histogram";

    fn write_samples(&self, text: &mut String, name: &str, labels: &[(&str, &str)]) {
        let bucket = format!("{name}_bucket");
        let cumulative = self.cumulative_counts();
        for (bound, count) in &cumulative {
            let bound = format_go_float(*bound);
            let labels: Vec<_> = labels
                .iter()
                .copied()
                .chain([("le", bound.as_str())])
                .collect();
            write_sample(text, &bucket, &labels, *count as f64);
        }
        let count = cumulative.last().map_or(0, |(_, count)| *count);
        write_sample(text, &format!("{name}_sum"), labels, self.sum());
        write_sample(text, &format!("{name}_count"), labels, count as f64);
    }
}

impl Metric for Counter {
    const TYPE: &'static str = "counter";
    fn write_samples(&self, text: &mut String, name: &str, labels: &[(&str, &str)]) {
        write_sample(text, name, labels, self.value() as f64);
    }
}

impl Metric for Gauge {
    const TYPE: &'static str = "gauge";
    fn write_samples(&self, text: &mut String, name: &str, labels: &[(&str, &str)]) {
        write_sample(text, name, labels, self.value());
    }
}

impl<T: Metric> Metric for MetricFamily<T> {
    const TYPE: &'static str = T::TYPE;

    fn write_samples(&self, text: &mut String, name: &str, _: &[(&str, &str)]) {
        self.for_each_series(|labels, value| value.write_samples(text, name, labels));
    }
}
