//! Access checks for the dashboard: client address and `Host` header.

use std::net::IpAddr;

use kvorum_config::Config;
use kvorum_transport::{HttpRequest, HttpResponse, browser, http_responses};

#[derive(Clone)]
pub(crate) struct HostAndSourceGuard {
    pub(crate) is_local: bool,
    host_names: Vec<String>,
}

impl HostAndSourceGuard {
    pub(crate) fn new(config: &Config) -> Self {
        let urls = config
            .advertise_client_urls
            .iter()
            .chain(&config.listen_client_urls)
            .chain(&config.listen_client_http_urls);
        let listed = config.host_whitelist.iter().filter(|name| *name != "*");
        Self {
            is_local: config.kvorum_dashboard != "on",
            host_names: urls
                .map(|url| url.host().to_owned())
                .chain(listed.cloned())
                .filter(|name| !name.is_empty())
                .collect(),
        }
    }

    /// Checks where a request comes from and which host it names. The latter stops DNS rebinding.
    pub(crate) fn check_host_and_source(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        if self.is_local {
            return browser::is_local(request)
                .then_some(())
                .ok_or_else(http_responses::not_found);
        }
        let host = browser::only_host_name(request);
        if host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok()
            || self
                .host_names
                .iter()
                .any(|name| name.eq_ignore_ascii_case(host))
        {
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
