//! The gRPC services, as the binary passes them in.

use std::sync::Arc;

use kvorum_config::Config;
use kvorum_metrics::Metrics;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{GrpcMethod, Service};

/// The gRPC services to serve. They are passed in so that editing one recompiles neither this crate nor the
/// proxies.
#[derive(Clone, Copy)]
pub struct GrpcServices {
    /// The methods that the gRPC proxy forwards.
    pub methods: &'static [GrpcMethod],
    /// Creates the services of a member. Runs inside the tokio runtime.
    pub create: fn(&Config, MemberHandle, Arc<Metrics>) -> Arc<dyn Service>,
}
