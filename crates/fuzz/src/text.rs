//! Targets and seeds for text: settings, command lines, tokens and v2 requests.

use chrono::DateTime;
use kvorum_cli::time::parse_time;
use kvorum_cli::words::{split_comparison, split_quoted_words};
use kvorum_cli::{FlagSpec, FlagType, ParsedArgs};
use kvorum_client::Endpoint;
use kvorum_findings::MetricsPage;
use kvorum_go::{self as go, GoDuration, url};
use kvorum_proto::address::Url;

pub(crate) const FLAGS: &[&str] = &[
    "--name=a\n--data-dir\n/fuzz/data\n--initial-cluster=a=http://a:2380,b=https://[::1]:2380",
    "--listen-client-urls=http://127.0.0.1:2379,unix://socket:0\nETCD_ADVERTISE_CLIENT_URLS=http://a:2379",
    "-heartbeat-interval=0x64\n--election-timeout=1_000\n--grpc-keepalive-timeout=1m2.5s\nGOMAXPROCS=2",
    "--auto-compaction-mode=periodic\nETCD_AUTO_COMPACTION_RETENTION=24\n--log-outputs=stderr",
    "--feature-gates=InitialCorruptCheck=true\n--tls-min-version=TLS1.2\n--cors=*\n--enable-v2",
    "--enable-log-rotation\n--log-outputs=/fuzz/log\n--log-rotation-config-json={\"maxsize\":1}",
];

pub(crate) const YAML: &[&str] = &[
    "name: &name a # comment\ninitial-cluster-token: *name\nheartbeat-interval: 0x64\nenable-pprof: yes\n",
    "---\nclient-transport-security:\n  auto-tls: false\nlog-outputs: [stderr]\ndata-dir: >-\n  /fuzz/data\n",
    "<<: {name: !!str 1}\nlisten-peer-urls: 'http://127.0.0.1:2380'\ngrpc-keepalive-timeout: 20000000000\n",
    r#"{"name": "\u0061", "quota-backend-bytes": 1e9, "cors": null}"#,
];

pub(crate) const URLS: &[&str] = &[
    "http://etcd-0.etcd.example.:2380",
    "https://[fe80::1%25eth0]:2379",
    "\"http://10.0.0.1:2379, https://bücher.example:1\"",
    "http://b%C3%BCcher:1",
    "unix:///run/etcd.sock",
    "unixs://localhost:2379",
];

pub(crate) const GO_VALUES: &[&str] = &[
    "-1h2m3.5s",
    "2562047h47m16.854775807s",
    "1µs",
    "0x_7f",
    "-9223372036854775808",
    r#""a\x62\143\u0064\n%2F+""#,
    "`raw`",
];

pub(crate) const COMMAND_LINES: &[&str] = &[
    "key\n-bi5\n--text\nvalue\n--list=a,\"b,c\"\n--\n--rest",
    "--bool=false\n--int=-0x10\n--uint\n7\n--duration=1m\n--bytes=value",
    "put \"a \\x41\\\"\" 'b c' d\n\"key\") != \"1f\"",
    "2027-01-10T11:58:30.25Z\n2027/1/9 1:30 pm GMT+2\n01:58:00 -0800 PST\n1.5 days 1h ago\n@86401\nnow",
    "kvorum_certificate_expiry_days{use=\"a\",file=\"b c\"} 1.5e1",
];

pub(crate) const RESOLVER_FILES: &[&str] = &[
    "nameserver 127.0.0.1\nnameserver fe80::1%1\nsearch a.example b.\noptions ndots:5 timeout:1 attempts:3 rotate use-vc\n",
    "; comment\ndomain example\n127.0.0.1 localhost a # b\n",
];

pub(crate) const JWTS: &[&str] = &[
    "{\"alg\":\"HS256\",\"typ\":\"JWT\"}\n{\"username\":\"root\",\"revision\":7,\"exp\":1001,\"nbf\":1e3}",
    "jwt,sign-method=RS256,pub-key=public.pem,priv-key=private.pem,ttl=5m",
];

pub(crate) const V2_FORMS: &[&str] = &[
    "PUT /a/b ttl=5 value=x+%FF\nPUT /a/b prevValue=x+%FF&prevIndex=4 value=y\nDELETE /a recursive=true",
    "PUT /d/../%2e%2E/e dir=1&prevExist=false\nPOST /e noValueOnSuccess=t value=1\nPUT /e refresh=true&ttl=9&prevExist=T",
    "PUT /a value=1\nGET /a wait=true&waitIndex=4&stream=1&quorum=0&sorted=f\nDELETE /a prevValue=1",
];

pub(crate) fn to_seeds(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Members store and exchange URLs as text, so the text of a URL must parse to the same URL.
pub(crate) fn fuzz_urls(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let _ = text.parse::<Endpoint>();
    let _ = kvorum_config::parse_initial_cluster(&text);
    let mut urls = Url::parse_list(&text).unwrap_or_default();
    urls.extend(Url::parse_member(&text));
    for url in &urls {
        assert_eq!(Url::parse(&url.to_string()).as_ref(), Ok(url));
    }
    !urls.is_empty()
}

/// Each parser must undo its formatter.
pub(crate) fn fuzz_go_values(bytes: &[u8]) -> bool {
    assert_eq!(
        go::scan_quoted(go::quote(bytes).as_bytes()),
        Some((bytes.to_vec(), &b""[..]))
    );
    assert_eq!(
        url::unescape_path(url::escape_path(bytes).as_bytes()),
        Ok(bytes.into())
    );
    assert_eq!(
        url::unescape_query(url::escape_query(bytes).as_bytes()),
        Ok(bytes.into())
    );
    assert_eq!(
        url::unescape_path(bytes).err(),
        url::unescape_query(bytes).err()
    );
    let text = String::from_utf8_lossy(bytes);
    assert_eq!(
        serde_json::from_str::<String>(&go::json_string(&text))
            .ok()
            .as_deref(),
        Some(&*text)
    );
    assert_eq!(go::to_i64(bytes, 10).ok(), text.parse().ok());
    if let Some(duration) = GoDuration::parse(&text) {
        assert_eq!(GoDuration::parse(&duration.to_string()), Some(duration));
    }
    go::parse_duration(bytes).is_ok()
        || go::parse_int(bytes, 0).is_ok()
        || go::scan_quoted(bytes).is_some()
}

/// Parses one argument of a tool per line. Each line is also read as a command on stdin and as a time, and all of
/// them as a page of metrics.
pub(crate) fn fuzz_command_line(bytes: &[u8]) -> bool {
    static KNOWN: [FlagSpec; 7] = [
        FlagSpec::new("bool", FlagType::Bool, "false", "").short('b'),
        FlagSpec::new("text", FlagType::Text, "", "").short('t'),
        FlagSpec::new("bytes", FlagType::Bytes, "", ""),
        FlagSpec::new("list", FlagType::List, "", ""),
        FlagSpec::new("int", FlagType::Int, "0", "").short('i'),
        FlagSpec::new("uint", FlagType::Uint, "0", ""),
        FlagSpec::new("duration", FlagType::Duration, "0s", ""),
    ];
    let words: Vec<_> = bytes
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::to_vec)
        .collect();
    for line in &words {
        check_stdin_line(line);
        check_time(&String::from_utf8_lossy(line));
    }
    let _ = MetricsPage(String::from_utf8_lossy(bytes).into_owned()).first_expiry();
    ParsedArgs::parse(KNOWN.iter().collect(), &words).is_ok()
}

/// Any bytes must pass unchanged through a command or a comparison once they are quoted.
fn check_stdin_line(line: &[u8]) {
    let _ = split_quoted_words(line);
    let _ = split_comparison(line);
    let quoted = go::quote(line);
    assert_eq!(
        split_quoted_words(format!("put {quoted}").as_bytes()),
        Ok(vec![b"put".to_vec(), line.to_vec()])
    );
    let comparison = format!("{quoted}) = {quoted}");
    assert_eq!(
        split_comparison(comparison.as_bytes()),
        (Some(line.to_vec()), &b"="[..], Some(line.to_vec()))
    );
}

fn check_time(text: &str) {
    let now = DateTime::parse_from_rfc3339("2027-01-10T15:00:00+01:00").expect("a valid time");
    if let Ok(time) = parse_time(text, &now) {
        assert!(time <= now, "{text:?} is in the future");
    }
}
