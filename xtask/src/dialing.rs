//! Keeps the product to one dialer and one resolver, those of `kvorum_net`.
//!
//! Any other would have its own rules for names, proxies and timeouts. The standard library and tokio resolve a name
//! wherever they take an address, so their socket types count too.

use crate::source::Source;

/// These crates test the product from outside.
const EXEMPT_CRATES: [&str; 2] = ["bench/", "e2e/"];

/// Ways to connect or resolve, each with the paths in `crates` that may use them.
#[rustfmt::skip]
const RESTRICTED: [(&[&str], &[&str]); 7] = [
    (&["ToSocketAddrs", "socket_addrs"], &["net/src/dns/name_services.rs"]),
    (&["TcpStream::connect", "UnixStream::connect"], &["net/src/dial/", "net/src/dns/lookup.rs"]),
    (&["TcpSocket"], &["net/src/dial/tcp.rs", "net/src/listen.rs"]),
    // The last two ask the kernel about an address, and send nothing.
    (&["UdpSocket"], &["net/src/dns/", "config/src/startup.rs", "proxy/src/endpoints.rs"]),
    (&["block_on_lookups"], &["net/src/dns/", "etcdutl/", "server/src/preflight.rs"]),
    // It brings its own HTTP client, unless it is given ours.
    (&["AmazonS3Builder"], &["backup-store/src/s3/settings.rs"]),
    (&[
        "TcpListener::bind", "TcpListener as", "TcpStream as", "UnixStream as", "lookup_host", "getaddrinfo",
        "gethostbyname", "net::connect", "SocketType", "socket2::Socket", "reqwest", "ReqwestConnector", "client::legacy",
        "connect_async", "tungstenite::connect", "hickory", "ureq::", "tonic::transport",
    ], &[]),
];

pub(crate) fn find_other_dialer(Source { path, text }: &Source) -> Option<String> {
    let file = path.strip_prefix("crates/")?;
    let is_in = |places: &[&str]| places.iter().any(|place| file.starts_with(place));
    if is_in(&EXEMPT_CRATES) || file.contains("/tests") {
        return None;
    }
    let forbidden = RESTRICTED.iter().filter(|(_, places)| !is_in(places));
    let forbidden = Vec::from_iter(forbidden.flat_map(|(names, _)| names.iter().copied()));
    let lines = text
        .lines()
        .take_while(|line| *line != "mod tests {")
        .zip(1..);
    let mut code = lines.filter(|(line, _)| !line.trim_start().starts_with("//"));
    code.find_map(|(line, number)| {
        let name = forbidden.iter().find(|name| line.contains(**name))?;
        Some(format!(
            "{path}:{number}: `{name}` is another way to connect or resolve; use `dial`, `listen` or `dns` of `kvorum_net`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::{Source, find_other_dialer};

    #[test]
    fn only_the_dialer_and_tests_may_connect_or_resolve() {
        for (file, text, is_refused) in [
            ("runtime/src/a.rs", "TcpStream::connect_timeout(a, b)", true),
            ("runtime/src/a.rs", "use std::net::TcpStream as Link;", true),
            ("net/src/listen.rs", "mod tests;\na.to_socket_addrs()", true),
            ("net/src/dial/tcp.rs", "TcpStream::connect(a)", false),
            (
                "runtime/src/a.rs",
                "// reqwest\nmod tests {\nreqwest",
                false,
            ),
        ] {
            let (path, text) = (format!("crates/{file}"), text.to_owned());
            let found = find_other_dialer(&Source { path, text });
            assert_eq!(found.is_some(), is_refused, "{file}: {found:?}");
        }
    }
}
