//! OpenTelemetry traces of gRPC calls, with the span names and attributes of etcd.
//!
//! [`Tracer::wrap_service`] puts a service in front of the real one. Without `--enable-distributed-tracing` nothing is wrapped,
//! so tracing costs nothing. A sampled call (`sampling`) gets a server span (`service`) and, for key-value, lease and
//! watch requests, a child span (`operation`). Finished spans wait in a bounded queue for the `exporter`.
//!
//! Spans hold only the fields that `operation` lists. Values, error texts, authentication requests and metadata other than
//! the trace context are never read, so no password or token can reach the collector.
//!
//! OpenTelemetry's own exporter would bring a second gRPC stack for one unary call, so this one uses our client.
//!
//! Source: etcd v3.7.1 `server/embed/config_tracing.go`.

mod exporter;
pub mod fuzzing;
mod operation;
mod otlp;
mod sampling;
mod service;
mod span;

use std::sync::Arc;

use kvorum_config::TracingConfig;
use kvorum_transport::{Service, SocketAddress};

use exporter::Exporter;
use service::TracedService;

/// Records spans and sends them to a collector.
pub struct Tracer {
    exporter: Arc<Exporter>,
    samples_per_million: u64,
}

impl Tracer {
    /// Starts the export task on `runtime`. Returns `None` if tracing is off. The collector need not be running yet.
    ///
    /// # Errors
    /// The collector's address is invalid.
    pub fn start(
        settings: &TracingConfig,
        runtime: &tokio::runtime::Handle,
    ) -> Result<Option<Self>, kvorum_client::Error> {
        if !settings.enabled {
            return Ok(None);
        }
        let exporter = Arc::new(Exporter::new(settings)?);
        runtime.spawn(Arc::clone(&exporter).export_loop());
        tracing::info!(
            address = settings.address,
            "distributed tracing setup enabled"
        );
        Ok(Some(Self {
            exporter,
            samples_per_million: settings.sampling_rate.unsigned_abs(),
        }))
    }

    /// Returns a service that traces the calls of `service` on the listener at `address`.
    #[must_use]
    pub fn wrap_service(
        &self,
        service: Arc<dyn Service>,
        address: &SocketAddress,
    ) -> Arc<dyn Service> {
        Arc::new(TracedService {
            service,
            exporter: Arc::clone(&self.exporter),
            samples_per_million: self.samples_per_million,
            listener: service::listener_attributes(address),
        })
    }

    /// Sends the remaining spans, waiting a bounded time for the collector.
    pub async fn finish(self) {
        self.exporter.flush().await;
    }
}
