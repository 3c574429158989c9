//! Dials real sockets on this machine.

use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

use super::*;

/// Only stops a hung test.
const LIMIT: Duration = Duration::from_secs(60);

/// A bound port that refuses connections.
fn closed_port(address: &str) -> io::Result<TcpSocket> {
    let address: SocketAddr = address.parse().expect("valid address");
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind(address)?;
    Ok(socket)
}

/// A port that drops connection attempts like a firewall, because its backlog is full.
async fn silent_port() -> io::Result<(SocketAddr, impl Sized)> {
    let listener = closed_port("127.0.0.1:0")?.listen(0)?;
    let address = listener.local_addr()?;
    Ok((address, (listener, TcpStream::connect(address).await?)))
}

fn tcp_destination(host: &str, address: SocketAddr) -> Destination {
    Destination::Tcp(host.to_owned(), address.port())
}

async fn dial_failure(destination: &Destination, options: &DialOptions) -> io::Error {
    let error = dial(destination, options).await.err().expect("dial fails");
    assert!(is_dial_error(&error), "{error}");
    error
}

#[tokio::test]
async fn silent_or_closed_address_does_not_hide_the_next_one() -> io::Result<()> {
    let (silent, _guard) = silent_port().await?;
    let closed = closed_port("127.0.0.1:0")?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let open = listener.local_addr()?;
    // To the race, this is an IPv6 address, and it needs no IPv6 route.
    let silent_ipv6 = format!("[::ffff:127.0.0.1]:{}", silent.port());
    let silent_ipv6 = silent_ipv6.parse().expect("valid address");
    // The time would be up long before the end of this list, if the other family had to wait for it.
    let mut dead_family = vec![silent_ipv6; 1000];
    dead_family.push(open);
    for addresses in [vec![closed.local_addr()?, silent, open], dead_family] {
        let (keepalive, deadline) = (TcpKeepalive::TO_SERVER, deadline_after(LIMIT / 4));
        let stream = tcp::connect(&addresses, None, keepalive, deadline).await?;
        assert_eq!(stream.peer_addr()?, open);
        assert!(stream.nodelay()? && sockopt::socket_keepalive(&stream)?);
    }
    Ok(())
}

#[tokio::test]
async fn empty_and_wildcard_hosts_reach_this_machine() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    for host in ["", "0.0.0.0", "::", "::ffff:127.0.0.1", "localhost"] {
        let destination = tcp_destination(host, listener.local_addr()?);
        dial(&destination, &DialOptions::new(Duration::MAX)).await?;
    }
    let addresses = look_up_host("fe80::1%lo", 7, LIMIT).await;
    assert_eq!(addresses.expect("a zone")[0].to_string(), "[fe80::1%1]:7");
    Ok(())
}

#[tokio::test]
async fn connection_comes_from_the_source_address() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let options = DialOptions {
        source: Some([127, 0, 0, 7].into()),
        ..DialOptions::new(LIMIT)
    };
    let _socket = dial(
        &tcp_destination("localhost", listener.local_addr()?),
        &options,
    )
    .await?;
    assert_eq!(Some(listener.accept().await?.1.ip()), options.source);
    Ok(())
}

#[tokio::test]
async fn dial_errors_name_the_step_like_go() -> io::Result<()> {
    use io::ErrorKind::{AddrNotAvailable, ConnectionRefused, NotFound, Other, TimedOut};
    let (silent, _guard) = silent_port().await?;
    let socket = closed_port("127.0.0.1:0")?;
    let closed = socket.local_addr()?;
    let local = |address| tcp_destination("127.0.0.1", address);
    let direct = DialOptions::new(LIMIT);
    let from = |source: &str| DialOptions {
        source: source.parse().ok(),
        ..direct.clone()
    };
    let proxied = DialOptions {
        proxy: ForwardProxy::parse(closed.to_string().as_bytes(), ProxiedProtocol::Grpc).ok(),
        ..direct.clone()
    };
    let refused = format!("dial tcp {closed}: connect: connection refused");
    #[rustfmt::skip]
    let cases = [
        (local(closed), direct.clone(), ConnectionRefused, refused.clone()),
        (local(silent), proxied, ConnectionRefused, format!("proxyconnect tcp: {refused}")),
        (local(silent), DialOptions::new(Duration::from_millis(10)), TimedOut, format!("dial tcp {silent}: i/o timeout")),
        // The resolver rejects this name without asking a name server.
        (tcp_destination("a..b", closed), direct.clone(), Other, "dial tcp: lookup a..b: no such host".to_owned()),
        (local(closed), from("::1"), Other, "dial tcp: address [::1]:0: no suitable address found".to_owned()),
        (local(closed), from("192.0.2.1"), AddrNotAvailable, format!("dial tcp 192.0.2.1:0->{closed}: bind: cannot assign requested address")),
        (Destination::Unix("/no/socket".to_owned()), direct.clone(), NotFound, "dial unix /no/socket: connect: no such file or directory".to_owned()),
    ];
    for (destination, options, kind, text) in cases {
        let error = dial_failure(&destination, &options).await;
        assert_eq!((error.kind(), error.to_string()), (kind, text));
    }
    Ok(())
}

#[tokio::test]
async fn socket_that_connects_to_itself_counts_as_refused() -> io::Result<()> {
    let socket = closed_port("127.0.0.1:0")?;
    let own = socket.local_addr()?;
    let error = tcp::refuse_self_connection(socket.connect(own).await?).expect_err("refused");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    Ok(())
}

/// Dials through a proxy that sends `response`. Returns the proxy's request, and what the tunnel delivers.
async fn dial_through_mock_proxy(response: &str) -> io::Result<(String, io::Result<String>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://ann:p%40ss@{}", listener.local_addr()?);
    let options = DialOptions {
        proxy: ForwardProxy::parse(url.as_bytes(), ProxiedProtocol::Grpc).ok(),
        ..DialOptions::new(LIMIT)
    };
    assert!(!format!("{options:?}").contains("Basic"));
    let client = async {
        let destination = Destination::Tcp("db.test".to_owned(), 2379);
        let (mut socket, mut received) = (dial(&destination, &options).await?, String::new());
        socket.read_to_string(&mut received).await?;
        Ok(received)
    };
    let proxy = async {
        let (mut socket, mut request) = (listener.accept().await?.0, String::new());
        while !request.ends_with("\r\n\r\n") {
            request.push(socket.read_u8().await?.into());
        }
        socket.write_all(response.as_bytes()).await?;
        io::Result::Ok(request)
    };
    let (request, received) = tokio::join!(proxy, client);
    Ok((request?, received))
}

#[tokio::test]
async fn tunnel_sends_credentials_and_keeps_the_first_bytes_of_the_server() -> io::Result<()> {
    let (request, received) = dial_through_mock_proxy("HTTP/1.0 200 OK\r\nA: b\r\n\r\nhi").await?;
    let expected = "CONNECT db.test:2379 HTTP/1.1\r\nHost: db.test:2379\r\n\
                    Proxy-Authorization: Basic YW5uOnBAc3M=\r\n\r\n";
    assert_eq!((&*request, &*received?), (expected, "hi"));
    let endless = "x".repeat((64 << 10) + 1);
    for (response, cause) in [
        ("HTTP/1.1 407 No\n\n", "407 Proxy Authentication Required"),
        ("SSH-2.0 200\r\n\r\n", "malformed HTTP response"),
        ("HTTP/1.1 200 OK\r\n", "unexpected end of file"),
        (&endless, "the headers are too long"),
    ] {
        let error = dial_through_mock_proxy(response).await?.1.expect_err(cause);
        let text = error.to_string();
        let names_step = text.starts_with("proxyconnect tcp: ");
        assert!(names_step && text.ends_with(cause), "{text}");
    }
    Ok(())
}

#[test]
fn proxy_credentials_go_only_into_requests_that_the_proxy_reads() {
    for (protocol, url, authorization) in [
        (
            ProxiedProtocol::Http,
            "http://db:1/a?b",
            Some("Basic YW5uOg=="),
        ),
        (ProxiedProtocol::Https, "/a?b", None),
    ] {
        let proxy = ForwardProxy::parse(b"ann@proxy", protocol).expect("valid URL");
        let request = http::Request::get("/a?b").header("host", "db:1").body(());
        let mut request = request.expect("valid request");
        proxy.address_request(&mut request).expect("valid URL");
        let sent = request.headers().get("proxy-authorization");
        assert_eq!(sent.and_then(|it| it.to_str().ok()), authorization);
        assert_eq!(request.uri(), url);
    }
}

#[test]
fn tls_name_of_a_unix_socket_is_its_file_name_without_the_port() {
    for (path, name) in [
        ("127.0.0.1:8002", "127.0.0.1"),
        ("/run/a:1/localhost:2379", "localhost"),
        ("run/[::1]:2379", "::1"),
        ("/run/etcd.sock", "etcd.sock"),
        ("a:b:c", "a:b:c"),
    ] {
        assert_eq!(Destination::Unix(path.to_owned()).tls_server_name(), name);
    }
}
