//! Access checks for the dashboard: client address and `Host` header.

use kvorum_config::Config;
use kvorum_transport::browser_policy::BrowserPolicy;
use kvorum_transport::{HttpRequest, HttpResponse, browser, http_responses};

#[derive(Clone)]
pub(crate) struct HostAndSourceGuard {
    pub(crate) is_local: bool,
    has_json_gateway: bool,
    hosts: BrowserPolicy,
}

impl HostAndSourceGuard {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            is_local: config.kvorum_dashboard != "on",
            has_json_gateway: config.enable_grpc_gateway,
            hosts: BrowserPolicy {
                origins: Vec::new(),
                host_names: config.client_host_names(),
            },
        }
    }

    /// A proxy on this machine can make any client look local. So, unless the operator has turned it on, the
    /// dashboard shows a caller without a login nothing that `/v3/` on the same port would not.
    pub(crate) fn check_login_or_gateway(&self, has_users: bool) -> Result<(), HttpResponse> {
        if !self.is_local || self.has_json_gateway || has_users {
            return Ok(());
        }
        Err(http_responses::error(
            404,
            "this member serves no keys over HTTP (--enable-grpc-gateway=false); use `etcdctl dashboard`, \
             or set --kvorum-dashboard=on",
        ))
    }

    /// Checks where a request comes from and which host it names. The latter stops DNS rebinding.
    pub(crate) fn check_host_and_source(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        if self.is_local {
            return browser::is_local(request)
                .then_some(())
                .ok_or_else(http_responses::not_found);
        }
        if self.hosts.knows_host(request) {
            return Ok(());
        }
        Err(http_responses::error(
            421,
            "to open the dashboard under this host name, add it to --host-whitelist",
        ))
    }
}

#[cfg(test)]
mod tests;
