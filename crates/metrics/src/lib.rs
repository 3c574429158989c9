//! Prometheus metrics with the same names as etcd's.
//!
//! Hot-path metrics are relaxed atomics in the flat [`Table`], to which [`Metrics`] dereferences. Metrics
//! with labels form a [`MetricFamily`]; frequent callers should look up their series once and keep it.

mod family;
mod first_key;
mod grpc;
mod method;
mod process;
#[cfg(test)]
mod reference;
mod slow_calls;
mod stages;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod value;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

pub use family::MetricFamily;
pub use grpc::{CallStartTime, GrpcMetrics};
pub use kvorum_proto::grpc::Code;
pub use method::{GrpcMethod, MethodKind};
pub use process::descriptor_limit;
pub use slow_calls::{SlowCall, SlowCalls};
pub use stages::{CallProgress, LogPositions, LogTimeline, Stages};
pub use table::Table;
pub use text::CONTENT_TYPE;
pub use value::{Counter, ExponentialBuckets, Gauge, Histogram};

use text::PrometheusTextWriter;

/// Every metric of the process.
#[derive(Debug)]
pub struct Metrics {
    table: Table,
    extensive: bool,
    grpc: OnceLock<Arc<GrpcMetrics>>,
    received_bytes: Arc<Counter>,
    sent_bytes: Arc<Counter>,
    scrapes: Counter,
    /// The latest slow calls, which are not part of `/metrics`.
    pub slow_calls: SlowCalls,
    /// When the log advanced, from which slow calls get their stages.
    pub log_timeline: LogTimeline,
}

impl Metrics {
    /// Creates zeroed metrics. `extensive` adds per-method latency histograms (`--metrics=extensive`).
    #[must_use]
    pub fn new(extensive: bool) -> Self {
        Self {
            table: Table::new(),
            extensive,
            grpc: OnceLock::new(),
            received_bytes: Arc::default(),
            sent_bytes: Arc::default(),
            scrapes: Counter::default(),
            slow_calls: SlowCalls::default(),
            log_timeline: LogTimeline::default(),
        }
    }

    /// Returns the gRPC metrics, indexed like `methods`. Only the first call's `methods` are used.
    pub fn get_or_init_grpc(&self, methods: &[GrpcMethod]) -> Arc<GrpcMetrics> {
        let make = || {
            let (received, sent) = (
                Arc::clone(&self.received_bytes),
                Arc::clone(&self.sent_bytes),
            );
            Arc::new(GrpcMetrics::new(methods, self.extensive, received, sent))
        };
        Arc::clone(self.grpc.get_or_init(make))
    }

    /// The number of gRPC requests received so far.
    #[must_use]
    pub fn requests_received(&self) -> u64 {
        self.grpc.get().map_or(0, |grpc| grpc.requests_received())
    }

    /// The text of the metrics in the [`Table`]. Reads no file and does not count as a scrape.
    #[must_use]
    pub fn render_table(&self) -> String {
        let mut writer = PrometheusTextWriter::default();
        self.table.write(&mut writer);
        writer.finish()
    }

    /// The text of all metrics, for `/metrics`. Counts as one scrape.
    #[must_use]
    pub fn render(&self) -> String {
        let mut writer = PrometheusTextWriter::default();
        self.table.write(&mut writer);
        if let Some(grpc) = self.grpc.get() {
            grpc.write(&mut writer);
        }
        process::write_process_metrics(&mut writer);
        writer.add_metric(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes of request messages received from clients.",
            &*self.received_bytes,
        );
        writer.add_metric(
            "etcd_network_client_grpc_sent_bytes_total",
            "Bytes of reply messages sent to clients.",
            &*self.sent_bytes,
        );
        let scrapes = self.scrapes.value() as f64;
        let name = "promhttp_metric_handler_requests_total";
        writer.add_metric_with(name, "Scrapes, by HTTP status.", "counter", |text| {
            for (code, count) in [("200", scrapes), ("500", 0.0), ("503", 0.0)] {
                text::write_sample(text, name, &[("code", code)], count);
            }
        });
        let name = "promhttp_metric_handler_requests_in_flight";
        // Always 1: the current scrape is the one in flight.
        writer.add_metric_with(name, "Scrapes in flight.", "gauge", |text| {
            text::write_sample(text, name, &[], 1.0);
        });
        self.scrapes.increment();
        writer.finish()
    }
}

impl Deref for Metrics {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.table
    }
}
