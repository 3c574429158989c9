//! Chooses a forward proxy from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
//!
//! Source: Go 1.26 `net/http`, `ProxyFromEnvironment`.

use std::ffi::OsString;
use std::{fmt, io};

use super::destination::Destination;
use super::error::dial_error;
use super::forward_proxy::{ForwardProxy, ProxiedProtocol, split_scheme};
use super::no_proxy::bypasses_proxy;

/// A proxy as the environment names it.
pub struct ProxySetting {
    /// The variable that has the URL, for errors.
    pub variable: &'static str,
    /// The proxy's URL, perhaps with a password.
    pub url: OsString,
    /// The exempt destinations, as in `NO_PROXY`.
    pub no_proxy: String,
}

impl fmt::Debug for ProxySetting {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.variable)
    }
}

impl ProxySetting {
    /// Returns the proxy, or `None` to dial directly.
    ///
    /// # Errors
    /// The proxy's URL cannot be used.
    pub fn proxy_for(
        &self,
        destination: &Destination,
        protocol: ProxiedProtocol,
    ) -> io::Result<Option<ForwardProxy>> {
        match destination {
            Destination::Tcp(host, port) if !bypasses_proxy(&self.no_proxy, host, *port) => {}
            _ => return Ok(None),
        }
        let url = self.url.as_encoded_bytes();
        match ForwardProxy::parse(url, protocol) {
            Ok(proxy) => Ok(Some(proxy)),
            // Go ignores a value that is no URL at all, such as a blank.
            Err(_) if split_scheme(url).is_none() => Ok(None),
            Err(reason) => Err(self.unusable(reason)),
        }
    }

    fn unusable(&self, reason: &str) -> io::Error {
        let text = format!("proxyconnect tcp: {}: {reason}", self.variable);
        dial_error(io::ErrorKind::InvalidInput, text)
    }
}

/// Returns the proxy that the environment sets for a connection, or `None` to dial directly.
///
/// # Errors
/// The proxy's URL cannot be used.
pub fn proxy_from_environment(
    destination: &Destination,
    protocol: ProxiedProtocol,
) -> io::Result<Option<ForwardProxy>> {
    choose_proxy(destination, protocol, kvorum_proto::comment::read_variable)
}

fn choose_proxy(
    destination: &Destination,
    protocol: ProxiedProtocol,
    environment: impl Fn(&str) -> Option<OsString>,
) -> io::Result<Option<ForwardProxy>> {
    let non_empty = |name: &str| environment(name).filter(|value| !value.is_empty());
    let either_case = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_lowercase()));
    let variable = match protocol {
        ProxiedProtocol::Grpc | ProxiedProtocol::Https => "HTTPS_PROXY",
        ProxiedProtocol::Http => "HTTP_PROXY",
    };
    let Some(url) = either_case(variable) else {
        return Ok(None);
    };
    let no_proxy = either_case("NO_PROXY").unwrap_or_default();
    let setting = ProxySetting {
        variable,
        url,
        no_proxy: no_proxy.to_string_lossy().into_owned(),
    };
    let proxy = setting.proxy_for(destination, protocol)?;
    // In a CGI program, the request's `Proxy` header sets this variable.
    if proxy.is_some() && protocol == ProxiedProtocol::Http && non_empty("REQUEST_METHOD").is_some()
    {
        return Err(setting.unusable("refusing to use its value in a CGI environment"));
    }
    Ok(proxy)
}

#[cfg(test)]
mod tests {
    use super::ProxiedProtocol::{Grpc, Http, Https};
    use super::*;

    #[test]
    fn variables_choose_the_proxy_and_errors_hide_its_password() {
        let invalid = "proxyconnect tcp: HTTPS_PROXY: invalid proxy address";
        for (variables, protocol, expected) in [
            ("HTTPS_PROXY=a:1;HTTP_PROXY=b:2", Grpc, "a:1"),
            ("HTTPS_PROXY=a:1;HTTP_PROXY=b:2", Https, "a:1"),
            ("HTTPS_PROXY=a:1;HTTP_PROXY=b:2", Http, "b:2"),
            ("HTTP_PROXY=b:2;ALL_PROXY=c:3", Grpc, "direct"),
            ("HTTPS_PROXY=a:1;https_proxy=b:2", Grpc, "a:1"),
            ("HTTPS_PROXY=;https_proxy=b:2", Grpc, "b:2"),
            ("HTTPS_PROXY=a:1;no_proxy=db", Grpc, "direct"),
            ("HTTPS_PROXY=http://a", Grpc, "a:443"),
            ("HTTPS_PROXY=HTTP://a/", Https, "a:80"),
            ("HTTPS_PROXY=https://u:se@cret@[::1]:1/", Grpc, "::1:1"),
            ("HTTPS_PROXY= ", Grpc, "direct"),
            ("HTTPS_PROXY=http://u:1/secret@a", Grpc, invalid),
            ("HTTPS_PROXY=http://u:secret%zz@a", Grpc, invalid),
            ("HTTPS_PROXY=http://u:secret", Grpc, invalid),
            (
                "HTTPS_PROXY=socks5://a:1",
                Https,
                "only http:// proxies are supported",
            ),
            (
                "HTTP_PROXY=a:1;REQUEST_METHOD=GET",
                Http,
                "in a CGI environment",
            ),
        ] {
            let environment = |name: &str| {
                let mut pairs = variables.split(';').filter_map(|it| it.split_once('='));
                pairs.find(|(it, _)| *it == name).map(|(_, it)| it.into())
            };
            let destination = Destination::Tcp("db".to_owned(), 2379);
            let chosen = match choose_proxy(&destination, protocol, environment) {
                Ok(Some(proxy)) => format!("{}:{}", proxy.host, proxy.port),
                Ok(None) => "direct".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(chosen.ends_with(expected), "{variables}: {chosen}");
        }
    }
}
