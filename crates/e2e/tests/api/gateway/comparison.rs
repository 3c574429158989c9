//! Sends the requests of a script to official etcd and to ours, and compares status, headers, parsed bodies and
//! the order of their fields.
//!
//! A request is a line `STATUS METHOD PATH BODY`, followed by indented options:
//!
//! | option | meaning |
//! |---|---|
//! | `header Name: value` | a request header |
//! | `lines N` | read only N lines of an endless stream |
//! | `ignore FIELD...` | the values of these fields may differ |
//! | `save NAME POINTER` | `$NAME` in later requests is this field of the response |
//! | `ours TEXT` | a difference listed in docs/compatibility.md: only our server is asked, and its body contains TEXT |

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings::{self, causes};
use serde_json::Value;

use crate::gateway::openapi::OpenApiDocuments;
use crate::gateway::setup::{GatewayFixture, HttpProtocol};

const COMPARED_HEADERS: [&str; 7] = [
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "allow",
    "content-type",
    "location",
    "www-authenticate",
];

#[test]
fn gateway_responses_over_http1_match_etcd() {
    compare_script_with_etcd("requests.txt", HttpProtocol::Http1);
}

#[test]
fn gateway_responses_over_http2_match_etcd() {
    compare_script_with_etcd("requests.txt", HttpProtocol::Http2Tls);
}

#[test]
fn gateway_responses_with_authentication_match_etcd() {
    for protocol in [
        HttpProtocol::Http1,
        HttpProtocol::Http1Tls,
        HttpProtocol::Http2Tls,
    ] {
        compare_script_with_etcd("users.txt", protocol);
    }
}

#[test]
fn gateway_test_scripts_cover_every_openapi_path() {
    let scripts = read_script("requests.txt") + &read_script("users.txt");
    let cases = parse_script(&scripts);
    let openapi =
        OpenApiDocuments::fetch(&GatewayFixture::start_kvorum(HttpProtocol::Http1, &[]).client);
    assert_eq!(openapi.paths().count(), 52);
    for path in openapi.paths() {
        assert!(cases.iter().any(|case| case.path == path), "{path}");
    }
}

fn compare_script_with_etcd(script: &str, protocol: HttpProtocol) {
    warnings::allow(causes::ALARM);
    warnings::allow(causes::BAD_PEER_URL);
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    warnings::allow(causes::USERS);
    // The peer URL of the learner that the script adds.
    let peer = TcpListener::bind("127.0.0.1:0").expect("a port");
    let start = |subject| {
        let flags = ["--max-request-bytes=4096", "--bcrypt-cost=4"];
        let variables = [
            (
                "$PEER",
                format!("http://{}", peer.local_addr().expect("an address")),
            ),
            ("$6KB", "AAAA".repeat(2_000)),
            ("$600KB", "AAAA".repeat(200_000)),
        ];
        Some(ScriptRunner {
            setup: GatewayFixture::start(subject, protocol, &flags)?,
            variables: variables
                .map(|(name, value)| (name.to_owned(), value))
                .into(),
        })
    };
    let (Some(mut official), Some(mut ours)) = (
        start(ServerUnderTest::Official371),
        start(ServerUnderTest::Kvorum),
    ) else {
        return;
    };
    let openapi = OpenApiDocuments::fetch(&ours.setup.client);
    let mut failures = Vec::new();
    for case in parse_script(&read_script(script)) {
        let mut found = ours.send_request_and_save_variables(&case);
        let is_described = |(line, _): &(Value, bool)| openapi.is_valid_response(case.path, line);
        if found.status == 200 && !found.lines.iter().all(is_described) {
            failures.push(format!("{case:?}\n  violates its schema: {found}"));
        }
        let (matches, expected) = if let Some(text) = case.option_values("ours").next() {
            (found.to_string().contains(text), text.to_owned())
        } else {
            let mut expected = official.send_request_and_save_variables(&case);
            // Kvorum repeats the text of an error in `error`, which comes first, as in etcd 3.5.
            if let [(body, _)] = &mut expected.lines[..]
                && let Some(text) = body.get("message").cloned()
            {
                body["error"] = text;
                expected.field_order.insert(0, "error".to_owned());
            }
            // Kvorum reports 3.7.1, whichever patch release it is compared with.
            for (line, _) in &mut expected.lines {
                if line["version"]
                    .as_str()
                    .is_some_and(|it| it.starts_with("3.7."))
                {
                    line["version"] = "3.7.1".into();
                }
            }
            for (line, _) in expected.lines.iter_mut().chain(&mut found.lines) {
                case.option_values("ignore")
                    .flat_map(str::split_whitespace)
                    .for_each(|name| remove_field_recursively(line, name));
            }
            if case.option_values("ignore").next().is_some() {
                let (ours, theirs) = (found.field_order.clone(), expected.field_order.clone());
                found.field_order = first_shared_names(&ours, &theirs);
                expected.field_order = first_shared_names(&theirs, &ours);
            }
            (found == expected, expected.to_string())
        };
        if !matches || found.status != case.status {
            failures.push(format!(
                "{case:?}\n  expected {expected}\n  found    {found}"
            ));
        }
    }
    assert!(
        failures.is_empty(),
        "{protocol:?}:\n{}",
        failures.join("\n")
    );
}

#[derive(Debug)]
struct ScriptedRequest<'a> {
    status: u16,
    method: &'a str,
    path: &'a str,
    body: &'a str,
    options: Vec<(&'a str, &'a str)>,
}

impl ScriptedRequest<'_> {
    fn option_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.options
            .iter()
            .filter(move |(key, _)| *key == name)
            .map(|(_, value)| *value)
    }
}

fn read_script(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/api/gateway");
    std::fs::read_to_string(folder.join(name)).expect("a script")
}

fn parse_script(script: &str) -> Vec<ScriptedRequest<'_>> {
    let mut cases: Vec<ScriptedRequest<'_>> = Vec::new();
    for line in script.lines() {
        if let Some(option) = line.strip_prefix("  ") {
            let case = cases.last_mut().expect("a request before its options");
            case.options.push(option.split_once(' ').expect("a value"));
        } else if !line.is_empty() && !line.starts_with('#') {
            let mut words = line.splitn(4, ' ');
            let [status, method, path, body] = [(); 4].map(|()| words.next().unwrap_or(""));
            cases.push(ScriptedRequest {
                status: status.parse().expect("a status"),
                method,
                path,
                body,
                options: Vec::new(),
            });
        }
    }
    cases
}

struct ScriptRunner {
    setup: GatewayFixture,
    variables: BTreeMap<String, String>,
}

#[derive(PartialEq)]
struct RecordedResponse {
    status: u16,
    headers: Vec<String>,
    /// Each line of the body, and whether it ends with a line feed.
    lines: Vec<(Value, bool)>,
    /// The names of all JSON fields, as they follow each other in the text.
    field_order: Vec<String>,
}

impl std::fmt::Display for RecordedResponse {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} {:?}", self.status, self.headers)?;
        write!(formatter, " {}", self.field_order.join(","))?;
        self.lines.iter().try_for_each(|(line, has_feed)| {
            write!(formatter, " {line}{}", if *has_feed { "\\n" } else { "" })
        })
    }
}

impl ScriptRunner {
    fn send_request_and_save_variables(&mut self, case: &ScriptedRequest<'_>) -> RecordedResponse {
        let headers: Vec<_> = case
            .option_values("header")
            .map(|line| self.expand_variables(line))
            .collect();
        let mut headers: Vec<_> = headers
            .iter()
            .filter_map(|line| line.split_once(": "))
            .collect();
        headers.insert(0, ("Accept", "*/*"));
        let mut response = self.setup.client.request(
            case.method,
            case.path,
            &headers,
            &self.expand_variables(case.body),
        );
        let count = case
            .option_values("lines")
            .next()
            .map_or(usize::MAX, |count| count.parse().expect("a number"));
        let mut field_order = Vec::new();
        let lines = std::iter::from_fn(|| response.next_line())
            .take(count)
            .inspect(|line| {
                let pieces: Vec<_> = line.split('"').collect();
                let names = pieces
                    .windows(3)
                    .filter(|it| it[0].trim_end().ends_with(['{', ',']) && it[2].starts_with(':'));
                field_order.extend(names.map(|it| it[1].to_owned()));
            })
            .map(|line| {
                // Go's protobuf library varies the spaces in its errors from build to build.
                let json = serde_json::from_str(&line.replace('\u{a0}', " "));
                (
                    json.unwrap_or_else(|_| Value::from(line.as_str())),
                    line.ends_with('\n'),
                )
            });
        let lines: Vec<_> = lines.collect();
        for (name, pointer) in case
            .option_values("save")
            .filter_map(|save| save.split_once(' '))
        {
            let value = lines[0].0.pointer(pointer).and_then(Value::as_str);
            self.variables
                .insert(format!("${name}"), value.unwrap_or("").to_owned());
        }
        let has_reply = response.status == 200 && !lines.is_empty();
        let names = COMPARED_HEADERS
            .into_iter()
            .chain(has_reply.then_some("grpc-metadata-content-type"));
        let headers = names.filter_map(|name| Some(format!("{name}: {}", response.header(name)?)));
        RecordedResponse {
            status: response.status,
            headers: headers.collect(),
            lines,
            field_order,
        }
    }

    fn expand_variables(&self, text: &str) -> String {
        self.variables
            .iter()
            .fold(text.replace("$LF", "\n"), |text, (name, value)| {
                text.replace(name, value)
            })
    }
}

/// The first occurrences of the `names` that `others` has too: an ignored field may be missing or longer on one side.
fn first_shared_names(names: &[String], others: &[String]) -> Vec<String> {
    let mut shared = Vec::new();
    for name in names {
        if others.contains(name) && !shared.contains(name) {
            shared.push(name.clone());
        }
    }
    shared
}

fn remove_field_recursively(value: &mut Value, name: &str) {
    match value {
        Value::Object(fields) => {
            fields.remove(name);
            fields
                .values_mut()
                .for_each(|field| remove_field_recursively(field, name));
        }
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| remove_field_recursively(item, name)),
        _ => {}
    }
}
