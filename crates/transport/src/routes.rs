//! Maps request paths to gRPC methods.

use std::collections::{HashMap, HashSet};

use super::{Code, GrpcMethod, Service, Status};

/// The gRPC methods of one service, by path.
#[derive(Debug)]
pub(super) struct GrpcRouteTable {
    methods: HashMap<&'static str, (usize, GrpcMethod)>,
    services: HashSet<&'static str>,
}

impl GrpcRouteTable {
    pub(super) fn new(service: &dyn Service) -> Self {
        let methods = service.methods().iter().copied().enumerate();
        Self {
            services: service
                .methods()
                .iter()
                .map(|method| method.service_and_method_name().0)
                .collect(),
            methods: methods
                .map(|(index, method)| (method.path, (index, method)))
                .collect(),
        }
    }

    /// Returns the method at `path` and its index.
    ///
    /// # Errors
    /// Unimplemented with the text of the gRPC library. Source: grpc-go `server.go`, `handleStream`.
    pub(super) fn find(&self, path: &str) -> Result<(usize, GrpcMethod), Status> {
        if let Some(found) = self.methods.get(path) {
            return Ok(*found);
        }
        let name = path.strip_prefix('/').unwrap_or(path);
        let text = match name.rsplit_once('/') {
            None => format!("malformed method name: {path:?}"),
            Some((service, method)) if self.services.contains(service) => {
                format!("unknown method {method} for service {service}")
            }
            Some((service, _)) => format!("unknown service {service}"),
        };
        Err(Status::new(Code::Unimplemented, text))
    }
}
