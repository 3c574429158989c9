//! Counters of gRPC calls, with the names of the standard gRPC interceptor.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::text::{Metric, PrometheusTextWriter, write_sample};
use super::value::{Counter, Histogram};
use crate::{Code, GrpcMethod};

/// Default histogram buckets of Prometheus' client library, in seconds.
const HANDLING_BOUNDS: [f64; 11] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// gRPC services whose metric series appear with their first call; all others show zeros from the start.
const LAZILY_EXPORTED_SERVICES: [&str; 2] = ["v3lockpb.Lock", "v3electionpb.Election"];

/// When a call started.
#[derive(Clone, Copy, Debug)]
pub struct CallStartTime(Instant);

impl CallStartTime {
    /// The time since the call started.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }

    /// The time from the start of the call until `now`.
    #[must_use]
    pub fn elapsed_at(self, now: Instant) -> Duration {
        now.saturating_duration_since(self.0)
    }
}

/// Per-method gRPC metrics, indexed like the service's method table.
#[derive(Debug)]
pub struct GrpcMetrics {
    methods: Vec<MethodMetrics>,
    received_bytes: Arc<Counter>,
    sent_bytes: Arc<Counter>,
}

/// Picks one counter of a gRPC method's metrics.
type CounterSelector = fn(&MethodMetrics) -> &Counter;

#[derive(Debug)]
struct MethodMetrics {
    method: GrpcMethod,
    started: Counter,
    handled: [Counter; Code::ALL.len()],
    received: Counter,
    sent: Counter,
    /// The call latency histogram; `None` unless `--metrics=extensive`.
    handling: Option<Histogram>,
}

impl GrpcMetrics {
    pub(super) fn new(
        methods: &[GrpcMethod],
        extensive: bool,
        received_bytes: Arc<Counter>,
        sent_bytes: Arc<Counter>,
    ) -> Self {
        let methods = methods.iter().map(|method| MethodMetrics {
            method: *method,
            started: Counter::default(),
            handled: std::array::from_fn(|_| Counter::default()),
            received: Counter::default(),
            sent: Counter::default(),
            handling: extensive.then(|| Histogram::with_bounds(HANDLING_BOUNDS.to_vec())),
        });
        Self {
            methods: methods.collect(),
            received_bytes,
            sent_bytes,
        }
    }

    /// Records the start of a gRPC call in the metrics.
    pub fn record_call_started(&self, index: usize) -> CallStartTime {
        self.record_call_started_at(index, Instant::now())
    }

    /// Like [`Self::record_call_started`], for callers that read the clock once for many calls.
    pub fn record_call_started_at(&self, index: usize, now: Instant) -> CallStartTime {
        self.methods[index].started.increment();
        CallStartTime(now)
    }

    /// Records a request message of `bytes` bytes.
    pub fn record_message_received(&self, index: usize, bytes: usize) {
        self.methods[index].received.increment();
        self.received_bytes.add(bytes as u64);
    }

    /// Records a reply message of `bytes` bytes.
    pub fn record_message_sent(&self, index: usize, bytes: usize) {
        self.methods[index].sent.increment();
        self.sent_bytes.add(bytes as u64);
    }

    /// Records a call's status code and duration.
    pub fn record_call_finished(&self, index: usize, code: Code, started: CallStartTime) {
        let method = &self.methods[index];
        method.handled[usize::from(code.number())].increment();
        if let Some(histogram) = &method.handling {
            histogram.observe_duration(started.elapsed());
        }
    }

    pub(super) fn requests_received(&self) -> u64 {
        self.methods
            .iter()
            .map(|method| method.received.value())
            .sum()
    }

    pub(super) fn write(&self, writer: &mut PrometheusTextWriter) {
        let simple: [(_, _, CounterSelector); 3] = [
            (
                "grpc_server_started_total",
                "Calls started, by method.",
                |method| &method.started,
            ),
            (
                "grpc_server_msg_received_total",
                "Request messages received, by method.",
                |method| &method.received,
            ),
            (
                "grpc_server_msg_sent_total",
                "Reply messages sent, by method.",
                |method| &method.sent,
            ),
        ];
        for (name, help, counter) in simple {
            writer.add_metric_with(name, help, "counter", |text| {
                self.for_each_exported_method(|method, labels| {
                    write_sample(text, name, &labels, counter(method).value() as f64);
                });
            });
        }
        let name = "grpc_server_handled_total";
        writer.add_metric_with(
            name,
            "Calls completed, by method and status code.",
            "counter",
            |text| {
                let mut codes = Code::ALL;
                codes.sort_by_key(|code| code.name());
                for code in codes {
                    self.for_each_exported_method(|method, labels| {
                        let [method_name, service, kind] = labels;
                        let labels = [("grpc_code", code.name()), method_name, service, kind];
                        let count = method.handled[usize::from(code.number())].value();
                        write_sample(text, name, &labels, count as f64);
                    });
                }
            },
        );
        let name = "grpc_server_handling_seconds";
        writer.add_metric_with(
            name,
            "Time from the start of a call to its end.",
            "histogram",
            |text| {
                self.for_each_exported_method(|method, labels| {
                    if let Some(histogram) = &method.handling {
                        histogram.write_samples(text, name, &labels);
                    }
                });
            },
        );
    }

    /// Visits the gRPC methods that have metric series, in the order of their labels.
    fn for_each_exported_method(
        &self,
        mut visit: impl FnMut(&MethodMetrics, [(&'static str, &'static str); 3]),
    ) {
        let mut shown: Vec<_> = self.methods.iter().collect();
        shown.retain(|method| {
            !LAZILY_EXPORTED_SERVICES.contains(&method.method.service_and_method_name().0)
                || method.started.value() > 0
        });
        shown.sort_by_key(|method| {
            let (service, name) = method.method.service_and_method_name();
            (name, service)
        });
        for method in shown {
            let (service, name) = method.method.service_and_method_name();
            let kind = method.method.kind.name();
            visit(
                method,
                [
                    ("grpc_method", name),
                    ("grpc_service", service),
                    ("grpc_type", kind),
                ],
            );
        }
    }
}
