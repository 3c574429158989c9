//! S3 servers that lack a feature, or are set up in an unusual way. A relay in front of a real server imitates them.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;

use super::setup::{S3Kind, S3Server, Site};

/// Given the head of a request in lower case, returns the status and the error code with which to refuse it.
type Rule = fn(&str) -> Option<(u16, String)>;

/// Returns the relay's URL, and the heads of all requests.
fn start_relay(rule: Rule) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let heads = Arc::<Mutex<Vec<String>>>::default();
    let shared = Arc::clone(&heads);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let heads = Arc::clone(&shared);
            thread::spawn(move || relay_request(client, rule, &heads));
        }
    });
    (url, heads)
}

fn relay_request(mut client: TcpStream, rule: Rule, heads: &Mutex<Vec<String>>) -> io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(client.try_clone()?), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let lower = head.to_ascii_lowercase();
    let length = lower
        .lines()
        .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    heads.lock().expect("no thread panics").push(lower.clone());
    if let Some((status, code)) = rule(&lower) {
        let text = format!("<Error><Code>{code}</Code></Error>");
        let length = text.len();
        return write!(
            client,
            "HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{text}"
        );
    }
    let mut server = TcpStream::connect("127.0.0.1:8333")?;
    write!(server, "{}\r\nconnection: close\r\n\r\n", head.trim_end())?;
    server.write_all(&body)?;
    io::copy(&mut server, &mut client).map(drop)
}

pub(super) fn start_site() -> Option<(S3Server, Site)> {
    let s3 = S3Server::start(S3Kind::Rclone)?;
    Site::new(&[Kvorum], Some(&s3)).map(|site| (s3, site))
}

#[test]
fn server_without_checksums_and_bulk_delete_gets_neither() {
    let Some((_s3, mut site)) = start_site() else {
        return;
    };
    let (url, heads) = start_relay(|head| {
        let is_summed_part = head.contains("partnumber=") && head.contains("x-amz-checksum-");
        (is_summed_part || head.contains("?delete")).then(|| (400, "InvalidArgument".to_owned()))
    });
    // As the consoles of some providers show it.
    site.cluster
        .set_variable(0, "AWS_ENDPOINT_URL", format!("{url}/backups/"));
    site.launch(&["--kvorum-backup-keep=2s"]);
    site.put_random_megabytes(6);
    let revision = site.put_and_ship("a");
    site.wait_for("the first base to expire", || {
        let listed = site.backup("list -w json").stdout;
        listed.contains(&format!(r#""fromRevision":{revision}"#))
    });
    site.cluster.kill(0);
    site.assert_restores("verify", revision);
    let heads = heads.lock().expect("no thread panics");
    assert_eq!(heads.iter().filter(|it| it.contains("?delete")).count(), 1);
}

#[test]
fn checksums_can_be_left_out_from_the_start() {
    let Some((_s3, mut site)) = start_site() else {
        return;
    };
    let (url, heads) = start_relay(|_| None);
    site.cluster.set_variable(0, "AWS_ENDPOINT_URL", url);
    site.cluster
        .set_variable(0, "AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED");
    site.launch(&[]);
    site.assert_restores("verify", site.put_and_ship("a"));
    let heads = heads.lock().expect("no thread panics");
    assert!(!heads.is_empty() && !heads.concat().contains("x-amz-checksum-"));
}

#[test]
fn refusal_is_reported_without_the_token_that_it_repeats() {
    let Some((_s3, mut site)) = start_site() else {
        return;
    };
    let (url, _) = start_relay(|head| {
        Some((
            400,
            format!("InvalidToken</Code><Request>{head}</Request><Code>"),
        ))
    });
    site.cluster.set_variable(0, "AWS_ENDPOINT_URL", url);
    site.cluster.set_variable(0, "AWS_SESSION_TOKEN", "hunter2");
    site.cluster.restart(0);
    site.expect_log_line("AWS_SESSION_TOKEN is wrong");
    site.wait_for("a finding", || {
        site.doctor().contains("the credentials are rejected")
    });
    site.cluster.kill(0);
    site.cluster.add_flags(0, &["--kvorum-check"]);
    site.cluster.launch(0);
    site.expect_log_line("--kvorum-backup-url cannot be used: AWS_SESSION_TOKEN is wrong");
    assert!(!site.cluster.log_lines(0).concat().contains("hunter2"));
}

#[test]
fn certificate_of_the_server_is_verified_by_our_rules() {
    let Some((_s3, mut site)) = start_site() else {
        return;
    };
    // Any HTTPS server will do. Other verifiers reject a certificate that has the CA flag.
    TestCa::new(site.cluster.folder(), "ca").issue_leaf_with_ca_flag("s3", "s3", &["127.0.0.1"]);
    site.cluster
        .enable_client_tls(vec!["--cacert=ca.pem".into()]);
    site.cluster
        .add_flags(0, &["--cert-file=s3.pem", "--key-file=s3.key"]);
    site.cluster.restart(0);
    site.variables
        .push(("AWS_ENDPOINT_URL".into(), site.cluster.endpoint(0)));
    site.assert_fails("list", &["AWS_CA_BUNDLE can name its CA"]);
    for (name, file, text) in [
        ("SSL_CERT_FILE", "s3.pem", "404"),
        ("AWS_CA_BUNDLE", "ca.pem", "404"),
        ("AWS_CA_BUNDLE", "missing.pem", "AWS_CA_BUNDLE: "),
    ] {
        site.variables.push((name.into(), file.into()));
        site.assert_fails("list", &[text]);
        site.variables.pop();
    }
}
