//! How the backup reaches S3 and its credential service. One mock is both, and has an empty bucket.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Mutex;
use std::{mem, thread};

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::name_server::NameServer;
use kvorum_e2e::peers::kvorum_etcdutl_binary;
use kvorum_e2e::process::run_to_completion;

use super::forward_proxy::MockForwardProxy;
use super::own_host::OwnHost;

const CREDENTIALS: &str = r#"{"AccessKeyId":"mock","SecretAccessKey":"b","Token":"c","Expiration":"2999-01-01T00:00:00Z"}"#;
const SIGNED: &str = "Credential=mock/";

/// The heads of the requests. Each test is a process of its own.
static REQUESTS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn start_mock() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || serve(&client, port));
        }
    });
    port
}

fn serve(mut client: &TcpStream, port: u16) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    loop {
        let mut head = String::new();
        while reader.read_line(&mut head)? > "\r\n".len() {}
        let path = head.split(' ').nth(1).ok_or(io::ErrorKind::UnexpectedEof)?;
        REQUESTS.lock().expect("no panic").push(head.clone());
        let moved = format!("307 Moved\r\nlocation: http://127.0.0.1:{port}/b");
        let (status, body) = match path {
            _ if path.ends_with("/role") => ("200 OK", CREDENTIALS),
            _ if path.contains("/latest/") => ("200 OK", "role"),
            _ if path.starts_with("/moved") => (moved.as_str(), ""),
            _ => ("200 OK", "<ListBucketResult></ListBucketResult>"),
        };
        let length = body.len() + usize::from(path.starts_with("/stalled"));
        write!(
            client,
            "HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}"
        )?;
    }
}

/// Returns the last request that listing the bucket has sent, and the tool's errors.
fn list(port: u16, bucket: &str, variables: &[(&str, &str)]) -> (String, String) {
    let mut command = Command::new(kvorum_etcdutl_binary());
    command
        .args(["backup", "list", &format!("s3://{bucket}/p")])
        .env("AWS_ENDPOINT_URL", format!("http://s3.corp.test:{port}"))
        .env(
            "AWS_METADATA_ENDPOINT",
            format!("http://keys.corp.test:{port}"),
        )
        .envs(variables.iter().copied());
    let errors = run_to_completion(&mut command, "", LIMIT).stderr;
    let mut requests = mem::take(&mut *REQUESTS.lock().expect("no panic"));
    (requests.pop().unwrap_or_default(), errors)
}

/// Each lookup takes longer than a connection may.
#[test]
fn s3_and_its_credentials_are_reached_while_the_first_name_server_is_silent() {
    let Some(host) = OwnHost::enter() else {
        return;
    };
    host.write(
        "resolv.conf",
        "nameserver 127.0.0.2\nnameserver 127.0.0.3\noptions timeout:2",
    );
    let _silent = UdpSocket::bind("127.0.0.2:53").expect("a free port");
    let name_server = NameServer {
        local_hosts: vec!["s3.corp.test".to_owned(), "keys.corp.test".to_owned()],
        ..NameServer::default()
    };
    let _running = name_server.start_at("127.0.0.3");
    let (request, errors) = list(start_mock(), "b", &[("AWS_CONNECT_TIMEOUT", "1s")]);
    assert!(request.contains(SIGNED), "{errors}");
}

#[test]
fn s3_and_its_credentials_follow_the_proxy_rules_of_members() {
    let Some(host) = OwnHost::enter() else {
        return;
    };
    host.write("hosts", "127.0.0.1 s3.corp.test keys.corp.test");
    let port = start_mock();
    for (variable, exemption, proxied) in [
        ("HTTP_PROXY", ("NO_PROXY", "*.corp.test"), [false, false]),
        ("HTTP_PROXY", ("NO_PROXY", "s3.corp.test:1"), [true, true]),
        (
            "http_proxy",
            ("no_proxy", "s3.corp.test # ours,*"),
            [false, true],
        ),
        ("HTTPS_PROXY", ("NO_PROXY", ""), [false, false]),
        (
            "AWS_PROXY_URL",
            ("AWS_PROXY_EXCLUDES", "keys.corp.test # ours"),
            [true, false],
        ),
    ] {
        let proxy = MockForwardProxy::start(&[(port, port)]);
        let (request, errors) = list(
            port,
            "b",
            &[(variable, &proxy.url_with_password()), exemption],
        );
        assert!(request.contains(SIGNED), "{exemption:?}: {errors}");
        let lines = proxy.request_lines().concat();
        assert_eq!(
            ["http://s3.", "http://keys."].map(|it| lines.contains(it)),
            proxied,
            "{exemption:?}"
        );
    }
    let (proxy, url) = (
        MockForwardProxy::start(&[]),
        format!("https://s3.corp.test:{port}"),
    );
    let (_, errors) = list(
        port,
        "b",
        &[
            ("HTTPS_PROXY", &proxy.url_with_password()),
            ("AWS_ENDPOINT_URL", &url),
        ],
    );
    assert!(errors.contains("proxyconnect tcp"), "{errors}");
    assert!(proxy.request_lines()[0].starts_with("CONNECT s3.corp.test:"));
}

#[test]
fn s3_reads_follow_redirects_without_secrets_and_time_out_in_the_body() {
    let Some(host) = OwnHost::enter() else {
        return;
    };
    host.write("hosts", "127.0.0.1 s3.corp.test keys.corp.test");
    let port = start_mock();
    let (request, errors) = list(port, "moved", &[]);
    assert!(request.starts_with("GET /b "), "{errors}");
    assert!(
        !request.contains(SIGNED) && !request.contains("token"),
        "{request}"
    );
    let (_, errors) = list(port, "stalled", &[("AWS_TIMEOUT", "1s")]);
    assert!(errors.contains("operation timed out"), "{errors}");
}
