//! Checks the exact HTTP responses.

use std::sync::Arc;

use crate::{
    ActiveAlarm, HealthSource, HttpOptions, HttpPortKind, ProbeConsistency, ProbeResultSender,
    StatusPagesHandler,
};
use kvorum_member::condition::{Condition, Disk, Quorum, Role, Supply};
use kvorum_metrics::Metrics;
use kvorum_transport::{HttpRequest, HttpResponse, PageHandler};

/// A mock member that is healthy by default.
struct FakeMember {
    alarms: Vec<ActiveAlarm>,
    condition: Condition,
    leader: bool,
    learner: bool,
    linearizable: Result<(), &'static str>,
    serializable: Result<(), &'static str>,
    cluster_version: Option<&'static str>,
}

impl Default for FakeMember {
    fn default() -> Self {
        Self {
            alarms: Vec::new(),
            condition: Condition::default(),
            leader: true,
            learner: false,
            linearizable: Ok(()),
            serializable: Ok(()),
            cluster_version: Some("3.7.0"),
        }
    }
}

impl HealthSource for FakeMember {
    fn alarms(&self) -> Vec<ActiveAlarm> {
        self.alarms.clone()
    }

    fn condition(&self) -> Condition {
        Condition {
            role: if self.learner {
                Role::Learner
            } else {
                Role::Voter
            },
            quorum: if self.leader {
                Quorum::Working
            } else {
                Quorum::Lost
            },
            ..self.condition
        }
    }

    fn start_probe_read(&self, read: ProbeConsistency, done: ProbeResultSender) {
        let outcome = match read {
            ProbeConsistency::Linearizable => self.linearizable,
            ProbeConsistency::Serializable => self.serializable,
        };
        match outcome {
            // Simulates a member that stops without responding.
            Err("") => drop(done),
            other => done.send(other.map_err(str::to_owned)),
        }
    }

    fn cluster_version(&self) -> Option<String> {
        self.cluster_version.map(str::to_owned)
    }

    fn report_raft_status(&self, _reply: tokio::sync::oneshot::Sender<String>) {}

    fn storage_version(&self) -> Option<String> {
        self.cluster_version.map(str::to_owned)
    }
}

struct RequestSetup {
    paths: HttpPortKind,
    cors: &'static [&'static str],
    whitelist: &'static [&'static str],
    headers: &'static [(&'static str, &'static str)],
    is_secure: bool,
}

const CLIENT: RequestSetup = RequestSetup {
    paths: HttpPortKind::Client,
    cors: &["*"],
    whitelist: &["*"],
    headers: &[],
    is_secure: false,
};

/// `request` has the form `METHOD target`.
fn send_request(member: FakeMember, setup: &RequestSetup, request: &str) -> HttpResponse {
    let texts = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
    let options = HttpOptions {
        cors: texts(setup.cors),
        host_whitelist: texts(setup.whitelist),
        server_version: "3.7.1",
        kvorum_version: "0.1.0",
        serves_profiles: false,
    };
    let port = StatusPagesHandler::new(
        setup.paths,
        options,
        Arc::new(member),
        Arc::new(Metrics::new(false)),
    );
    let (method, target) = request.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let headers = setup.headers.iter();
    let reply = port.handle(HttpRequest {
        method: method.to_owned(),
        path: path.to_owned(),
        query: query.to_owned(),
        headers: headers
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        is_secure: setup.is_secure,
        ..HttpRequest::default()
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(reply)
}

/// Checks the status and body returned by a client port.
fn assert_response(member: FakeMember, request: &str, status: u16, body: &str) {
    let reply = send_request(member, &CLIENT, request);
    assert_eq!(
        (reply.status, std::str::from_utf8(&reply.body).unwrap()),
        (status, body),
        "{request}"
    );
}

fn member_with_alarms(alarms: &[ActiveAlarm]) -> FakeMember {
    FakeMember {
        alarms: alarms.to_vec(),
        ..FakeMember::default()
    }
}

const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

fn unhealthy_body(reason: &str) -> String {
    format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n")
}

#[test]
fn member_in_trouble_is_unhealthy_but_alive() {
    for (condition, reason, without_nospace) in [
        (
            Condition {
                disk: Disk::Stalled,
                ..Condition::default()
            },
            "RANGE ERROR:the disk of this member has stalled",
            503,
        ),
        (
            Condition {
                space: Supply::Aside,
                ..Condition::default()
            },
            "the disk of this member, or of one that the quorum needs, is full",
            200,
        ),
        (
            Condition {
                memory: Supply::PeerNeeded,
                ..Condition::default()
            },
            "the memory of this member, or of one that writes wait for, is full",
            200,
        ),
    ] {
        let member = || FakeMember {
            condition,
            linearizable: Err("there is no connection available"),
            ..FakeMember::default()
        };
        assert_response(member(), "GET /health", 503, &unhealthy_body(reason));
        assert_response(member(), "GET /health?serializable=true", 200, HEALTHY);
        assert_response(member(), "GET /livez", 200, "ok\n");
        let reply = send_request(member(), &CLIENT, "GET /health?exclude=NOSPACE");
        assert_eq!(reply.status, without_nospace, "{condition:?}");
    }
}

#[test]
fn health_reports_first_failure_reason() {
    use ActiveAlarm::{Corrupt, NoSpace};
    assert_response(FakeMember::default(), "GET /health", 200, HEALTHY);
    assert_response(
        member_with_alarms(&[NoSpace]),
        "GET /health",
        503,
        &unhealthy_body("ALARM NOSPACE"),
    );
    assert_response(
        member_with_alarms(&[Corrupt]),
        "GET /health",
        503,
        &unhealthy_body("ALARM CORRUPT"),
    );
    assert_response(
        member_with_alarms(&[NoSpace]),
        "GET /health?exclude=NOSPACE",
        200,
        HEALTHY,
    );
    assert_response(
        member_with_alarms(&[NoSpace]),
        "GET /health?exclude=nospace&exclude=",
        503,
        &unhealthy_body("ALARM NOSPACE"),
    );
    let both = || member_with_alarms(&[NoSpace, Corrupt]);
    assert_response(
        both(),
        "GET /health?exclude=NOSPACE",
        503,
        &unhealthy_body("ALARM CORRUPT"),
    );
    assert_response(
        both(),
        "GET /health?exclude=NOSPACE&exclude=CORRUPT",
        200,
        HEALTHY,
    );
    let leaderless = || FakeMember {
        leader: false,
        linearizable: Err("etcdserver: request timed out"),
        ..FakeMember::default()
    };
    assert_response(
        leaderless(),
        "GET /health",
        503,
        &unhealthy_body("RAFT NO LEADER"),
    );
    assert_response(leaderless(), "GET /health?serializable=true", 200, HEALTHY);
    assert_response(
        leaderless(),
        "GET /health?serializable=TRUE",
        503,
        &unhealthy_body("RAFT NO LEADER"),
    );
    let failing = FakeMember {
        linearizable: Err("etcdserver: \"timed out\""),
        ..FakeMember::default()
    };
    assert_response(
        failing,
        "GET /health",
        503,
        &unhealthy_body("RANGE ERROR:etcdserver: \\\"timed out\\\""),
    );
    let stopped = FakeMember {
        linearizable: Err(""),
        ..FakeMember::default()
    };
    assert_response(
        stopped,
        "GET /health",
        503,
        &unhealthy_body("RANGE ERROR:etcdserver: server stopped"),
    );
}

#[test]
fn livez_and_readyz_return_503_if_a_selected_check_fails() {
    assert_response(FakeMember::default(), "GET /livez", 200, "ok\n");
    assert_response(
        FakeMember::default(),
        "GET /livez?verbose",
        200,
        "[+]serializable_read ok\nok\n",
    );
    assert_response(FakeMember::default(), "GET /readyz", 200, "ok\n");
    let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n";
    assert_response(FakeMember::default(), "GET /readyz?verbose=0", 200, all);
    assert_response(
        member_with_alarms(&[ActiveAlarm::NoSpace]),
        "GET /readyz",
        200,
        "ok\n",
    );
    let corrupt = || member_with_alarms(&[ActiveAlarm::Corrupt]);
    let failed = "[-]data_corruption failed: alarm activated: CORRUPT\n\n";
    assert_response(corrupt(), "GET /readyz/data_corruption", 503, failed);
    assert_response(
        corrupt(),
        "GET /readyz?exclude=data_corruption&exclude=nothing",
        200,
        "ok\n",
    );
    assert_response(
        corrupt(),
        "GET /readyz/serializable_read?exclude=data_corruption",
        200,
        "ok\n",
    );
    assert_response(corrupt(), "GET /livez", 200, "ok\n");
    let learner = || FakeMember {
        learner: true,
        linearizable: Err("etcdserver: rpc not supported for learner"),
        ..FakeMember::default()
    };
    let failed = "[+]data_corruption ok\n[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: rpc not \
                  supported for learner\n[-]non_learner failed: not supported for learner\n\n";
    assert_response(learner(), "GET /readyz", 503, failed);
    assert_response(learner(), "GET /livez/serializable_read", 200, "ok\n");
    assert_response(
        learner(),
        "GET /livez/linearizable_read",
        404,
        "404 page not found\n",
    );
}

#[test]
fn version_debug_and_error_responses_match_etcd() {
    let version =
        r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0","kvorum":"0.1.0"}"#;
    assert_response(FakeMember::default(), "GET /version", 200, version);
    let undecided = FakeMember {
        cluster_version: None,
        ..FakeMember::default()
    };
    let version = r#"{"etcdserver":"3.7.1","etcdcluster":"not_decided","storage":"unknown","kvorum":"0.1.0"}"#;
    assert_response(undecided, "GET /version", 200, version);
    for request in [
        "GET /",
        "GET /nothing",
        "POST /nothing",
        "GET /healthz",
        "GET /livezz",
        "GET /health/",
    ] {
        assert_response(FakeMember::default(), request, 404, "404 page not found\n");
    }
    for request in [
        "POST /health",
        "PUT /version",
        "HEAD /livez",
        "DELETE /debug/vars",
    ] {
        let reply = send_request(FakeMember::default(), &CLIENT, request);
        assert_eq!(
            (reply.status, &reply.body[..]),
            (405, &b"Method Not Allowed\n"[..]),
            "{request}"
        );
        assert!(
            reply.headers.contains(&("Allow", "GET".to_owned())),
            "{request}"
        );
    }
    assert_response(FakeMember::default(), "OPTIONS /anything", 200, "");
    let variables = send_request(FakeMember::default(), &CLIENT, "GET /debug/vars");
    assert!(variables.body.starts_with(b"{\n\"cmdline\": [\""));
    let metrics = send_request(FakeMember::default(), &CLIENT, "GET /metrics");
    assert!(metrics.body.starts_with(b"# HELP "));
}

#[test]
fn metrics_port_serves_only_health_and_metrics() {
    let setup = RequestSetup {
        paths: HttpPortKind::Metrics,
        whitelist: &["nobody"],
        ..CLIENT
    };
    let cases = [
        ("GET /health", 200),
        ("GET /metrics", 200),
        ("GET /readyz", 200),
        ("GET /version", 404),
    ];
    for (request, status) in cases {
        let reply = send_request(FakeMember::default(), &setup, request);
        assert_eq!(reply.status, status, "{request}");
        assert!(
            !reply
                .headers
                .iter()
                .any(|(name, _)| name.starts_with("Access")),
            "{request}"
        );
    }
}

#[test]
fn cors_headers_are_sent_only_for_allowed_origins() {
    type CorsCase = (
        &'static [&'static str],
        &'static [(&'static str, &'static str)],
        Option<&'static str>,
    );
    let cases: [CorsCase; 6] = [
        (&["*"], &[], Some("*")),
        (&[], &[], Some("*")),
        (&[], &[("user-agent", "Mozilla/5.0")], None),
        (&["http://a"], &[("origin", "http://a")], Some("http://a")),
        (&["http://a"], &[("origin", "http://b")], None),
        (&["http://a"], &[], None),
    ];
    for (cors, headers, expected) in cases {
        let setup = RequestSetup {
            cors,
            headers,
            ..CLIENT
        };
        let reply = send_request(FakeMember::default(), &setup, "GET /health");
        let origin = reply
            .headers
            .iter()
            .find(|(name, _)| *name == "Access-Control-Allow-Origin");
        assert_eq!(
            origin.map(|(_, value)| value.as_str()),
            expected,
            "{cors:?} {headers:?}"
        );
    }
}

#[test]
fn host_outside_whitelist_gets_421_unless_tls() {
    type WhitelistCase = (
        &'static [&'static str],
        &'static [(&'static str, &'static str)],
        u16,
    );
    let cases: [WhitelistCase; 6] = [
        (&["*"], &[("host", "evil.example")], 200),
        (&["etcd.local"], &[("host", "etcd.local:2379")], 200),
        (&["etcd.local"], &[("host", "evil.example:2379")], 421),
        (&["::1"], &[("host", "[::1]:2379")], 200),
        (&["::1"], &[("host", "::1")], 200),
        (&["etcd.local"], &[], 421),
    ];
    for (whitelist, headers, status) in cases {
        let setup = RequestSetup {
            whitelist,
            headers,
            ..CLIENT
        };
        let reply = send_request(FakeMember::default(), &setup, "GET /health");
        assert_eq!(reply.status, status, "{whitelist:?} {headers:?}");
        let secure = RequestSetup {
            is_secure: true,
            ..setup
        };
        let reply_to_secure = send_request(FakeMember::default(), &secure, "GET /version");
        assert_eq!(reply_to_secure.status, 200, "{whitelist:?} {headers:?}");
        let body = String::from_utf8_lossy(&reply.body);
        assert_eq!(
            status == 421,
            body.contains("CVE-2018-5702") && body.contains("--host-whitelist")
        );
    }
}
