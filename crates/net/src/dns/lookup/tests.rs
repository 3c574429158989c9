//! Lookup tests against mock name servers on localhost.

use std::cell::RefCell;
use std::time::Duration;

use tokio::net::TcpListener;

use super::super::message::tests::{srv_response, with_code};
use super::super::message::{SRV, SrvRecord, parse_name};
use super::*;

#[derive(Clone, Copy)]
enum ServerBehavior {
    /// The mock server resolves only this name.
    Resolves(&'static str),
    /// The mock server resolves this name over TCP and truncates its UDP responses.
    ResolvesOverTcp(&'static str),
    /// The mock name server responds with this RCODE.
    Refuses(u16),
    /// The mock server resolves any name with a UDP response that is larger than the query allows.
    IgnoresSizeLimit,
    Silent,
}

struct MockNameServer {
    behavior: ServerBehavior,
    udp: UdpSocket,
    tcp: TcpListener,
    /// Queried names, prefixed with `tcp ` for TCP queries.
    queries: RefCell<Vec<String>>,
}

impl MockNameServer {
    async fn new(behavior: ServerBehavior) -> Self {
        loop {
            let tcp = TcpListener::bind("127.0.0.1:0")
                .await
                .expect("failed to bind");
            let address = tcp.local_addr().expect("socket is bound");
            // The UDP port with the same number may be in use.
            if let Ok(udp) = UdpSocket::bind(address).await {
                let asked = RefCell::default();
                return Self {
                    behavior,
                    udp,
                    tcp,
                    queries: asked,
                };
            }
        }
    }

    fn record_query(&self, prefix: &str, query: &[u8]) {
        let name = parse_name(query, 12).expect("valid name");
        self.queries.borrow_mut().push(format!("{prefix}{name}"));
    }

    fn response_for(&self, query: &[u8], by_tcp: bool) -> Option<Vec<u8>> {
        let queried = parse_name(query, 12).expect("valid name");
        let empty_response = |flags: [u8; 2]| {
            let mut answer = srv_response(query, &[]);
            answer[2..4].copy_from_slice(&flags);
            Some(answer)
        };
        match self.behavior {
            ServerBehavior::Silent => None,
            ServerBehavior::Refuses(code) => Some(with_code(srv_response(query, &[]), code)),
            ServerBehavior::IgnoresSizeLimit => {
                Some(srv_response(query, &[(1, 1, 2379, "a"); 200]))
            }
            ServerBehavior::ResolvesOverTcp(known) if queried == known && !by_tcp => {
                empty_response([0x83, 0x80])
            }
            ServerBehavior::Resolves(known) | ServerBehavior::ResolvesOverTcp(known)
                if queried == known =>
            {
                Some(srv_response(query, &[(1, 1, 2379, "a")]))
            }
            ServerBehavior::Resolves(_) | ServerBehavior::ResolvesOverTcp(_) => {
                empty_response([0x81, 0x83])
            }
        }
    }

    async fn serve_queries(&self) {
        let mut query = [0; 512];
        loop {
            tokio::select! {
                received = self.udp.recv_from(&mut query) => {
                    let (length, from) = received.expect("failed to read query");
                    self.record_query("", &query[..length]);
                    if let Some(response) = self.response_for(&query[..length], false) {
                        self.udp.send_to(&response, from).await.expect("failed to send");
                    }
                }
                accepted = self.tcp.accept() => {
                    let (mut stream, _) = accepted.expect("failed to accept");
                    let length = stream.read_u16().await.expect("failed to read length");
                    let query = &mut query[..length.into()];
                    stream.read_exact(query).await.expect("failed to read query");
                    self.record_query("tcp ", query);
                    let response = self.response_for(query, true).expect("failed to respond");
                    stream.write_u16(response.len() as u16).await.expect("failed to send");
                    stream.write_all(&response).await.expect("failed to send");
                }
            }
        }
    }

    /// Returns the names that the mock server was asked for. Includes queries that are still unread in the
    /// socket.
    fn into_queried_names(self) -> Vec<String> {
        let socket = self.udp.into_std().expect("failed to set up socket");
        let mut query = [0; 512];
        let mut asked = self.queries.into_inner();
        while let Ok(length) = socket.recv(&mut query) {
            asked.push(parse_name(&query[..length], 12).expect("valid name"));
        }
        asked
    }
}

/// Looks up `_etcd._tcp.x` on two servers. `expected` is the first record's target, or the error with the
/// second server's address replaced by SECOND.
fn assert_lookup(
    behaviors: [ServerBehavior; 2],
    resolv_conf: &str,
    expected: Result<&str, &str>,
    expected_queries: [&[&str]; 2],
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to build runtime");
    runtime.block_on(async {
        let [first, second] = behaviors;
        let [first, second] = [MockNameServer::new(first).await, MockNameServer::new(second).await];
        let mut configuration = ResolverConfig::parse(resolv_conf, "");
        let addresses = [&first, &second].map(|it| it.udp.local_addr().expect("valid address"));
        configuration.servers = addresses.to_vec();
        if matches!(behaviors[0], ServerBehavior::Silent) {
            configuration.timeout = Duration::from_millis(20);
        }
        let outcome = tokio::select! {
            outcome = look_up_records(&configuration, "_etcd._tcp.x", SRV, SrvRecord::parse_at) => outcome,
            _ = async { tokio::join!(first.serve_queries(), second.serve_queries()) } => unreachable!(),
        };
        let name = addresses[1].to_string();
        let outcome = outcome
            .map(|services| services[0].target.clone())
            .map_err(|error| error.replace(&name, "SECOND"));
        assert_eq!(outcome.as_deref().map_err(String::as_str), expected, "{resolv_conf}");
        assert_eq!([first.into_queried_names(), second.into_queried_names()], expected_queries, "{resolv_conf}");
    });
}

const IN_NAMESPACE: &str = "_etcd._tcp.x.ns.svc.";
const IN_CLUSTER: &str = "_etcd._tcp.x.svc.";
const ABSOLUTE: &str = "_etcd._tcp.x.";
const KUBERNETES: &str = "search ns.svc svc\noptions ndots:5";

#[test]
fn search_domains_are_tried_until_one_resolves() {
    let knows = [ServerBehavior::Resolves(IN_CLUSTER); 2];
    assert_lookup(
        knows,
        KUBERNETES,
        Ok("a."),
        [&[IN_NAMESPACE, IN_CLUSTER], &[]],
    );
    let knows = [ServerBehavior::Resolves(ABSOLUTE); 2];
    assert_lookup(knows, "search ns.svc svc", Ok("a."), [&[ABSOLUTE], &[]]);
    let nobody_knows = [ServerBehavior::Refuses(5), ServerBehavior::Resolves("")];
    let missing = Err("lookup _etcd._tcp.x on SECOND: no such host");
    let all: &[&str] = &[IN_NAMESPACE, IN_CLUSTER, ABSOLUTE];
    assert_lookup(nobody_knows, KUBERNETES, missing, [all, all]);
}

#[test]
fn truncated_dns_response_is_retried_over_tcp() {
    let knows = [ServerBehavior::ResolvesOverTcp(ABSOLUTE); 2];
    let by_tcp = "tcp _etcd._tcp.x.";
    assert_lookup(knows, "", Ok("a."), [&[ABSOLUTE, by_tcp], &[]]);
    assert_lookup(knows, "options use-vc", Ok("a."), [&[by_tcp], &[]]);
}

#[test]
fn oversized_udp_response_without_the_truncation_flag_is_accepted() {
    let behaviors = [ServerBehavior::IgnoresSizeLimit; 2];
    assert_lookup(behaviors, "", Ok("a."), [&[ABSOLUTE], &[]]);
}

#[test]
fn dns_failure_falls_back_to_next_name_server() {
    for code in [1, 2, 4, 5, 16, 19, 23] {
        let behaviors = [
            ServerBehavior::Refuses(code),
            ServerBehavior::Resolves(ABSOLUTE),
        ];
        assert_lookup(behaviors, "", Ok("a."), [&[ABSOLUTE], &[ABSOLUTE]]);
    }
    let failed = Err("lookup _etcd._tcp.x on SECOND: server misbehaving");
    let twice: &[&str] = &[ABSOLUTE, ABSOLUTE];
    assert_lookup([ServerBehavior::Refuses(2); 2], "", failed, [twice, twice]);
}

#[test]
fn unresponsive_name_server_gets_configured_number_of_attempts() {
    let late = Err("lookup _etcd._tcp.x on SECOND: i/o timeout");
    let asked: &[&str] = &[ABSOLUTE, ABSOLUTE, ABSOLUTE];
    assert_lookup(
        [ServerBehavior::Silent; 2],
        "options attempts:3",
        late,
        [asked, asked],
    );
}

#[test]
fn rotate_option_spreads_queries_across_name_servers() {
    // The round-robin counter is global, so check the counts, not which server goes first.
    let behaviors = [ServerBehavior::Refuses(3), ServerBehavior::Refuses(3)];
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("failed to build runtime").block_on(async {
        let [first, second] = behaviors;
        let [first, second] = [MockNameServer::new(first).await, MockNameServer::new(second).await];
        let mut configuration = ResolverConfig::parse("search a b c\noptions rotate", "");
        let addresses = [&first, &second].map(|it| it.udp.local_addr().expect("valid address"));
        configuration.servers = addresses.to_vec();
        tokio::select! {
            outcome = look_up_records(&configuration, "x", SRV, SrvRecord::parse_at) => assert!(outcome.is_err()),
            _ = async { tokio::join!(first.serve_queries(), second.serve_queries()) } => unreachable!(),
        }
        assert_eq!((first.into_queried_names().len(), second.into_queried_names().len()), (2, 2));
    });
}
