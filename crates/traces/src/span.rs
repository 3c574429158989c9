//! A span that is being recorded.

use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::exporter::Exporter;
use crate::otlp::{self, Attribute, OtlpSpan};

/// A span in progress, which ends and is exported when dropped.
pub(crate) struct OpenSpan {
    pub(crate) data: OtlpSpan,
    /// The span's start on the monotonic clock, for measuring durations.
    started: Instant,
    exporter: Arc<Exporter>,
}

impl OpenSpan {
    /// Starts the tracing span of a gRPC call. `context` has its trace, parent and trace state.
    pub(crate) fn start_server_span(
        exporter: &Arc<Exporter>,
        context: OtlpSpan,
        name: &str,
        attributes: Vec<Attribute>,
    ) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let data = OtlpSpan {
            id: fastrand::u64(1..).to_be_bytes().into(),
            name: name.to_owned(),
            kind: otlp::KIND_SERVER,
            start_nanos: now.unwrap_or_default().as_nanos() as u64,
            attributes,
            ..context
        };
        Self {
            data,
            started: Instant::now(),
            exporter: Arc::clone(exporter),
        }
    }

    /// Starts an internal span as a child of this one.
    pub(crate) fn start_child_span(&self, name: &str, attributes: Vec<Attribute>) -> Self {
        let context = OtlpSpan {
            trace_id: self.data.trace_id.clone(),
            parent_id: self.data.id.clone(),
            trace_state: self.data.trace_state.clone(),
            ..OtlpSpan::default()
        };
        let mut child = Self::start_server_span(&self.exporter, context, name, attributes);
        child.data.kind = otlp::KIND_INTERNAL;
        child.data.start_nanos = self.unix_nanos_at(child.started);
        child
    }

    pub(crate) fn unix_nanos_at(&self, moment: Instant) -> u64 {
        self.data.start_nanos + (moment - self.started).as_nanos() as u64
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        self.data.end_nanos = self.unix_nanos_at(Instant::now());
        self.exporter.push(std::mem::take(&mut self.data));
    }
}
