//! Lookup tests against mock name servers on localhost.

use std::cell::RefCell;
use std::time::Duration;

use tokio::net::TcpListener;

use super::super::message::tests::answer;
use super::super::message::{SRV, Service, name};
use super::*;

#[derive(Clone, Copy)]
enum Manner {
    /// Resolves only this name.
    Knows(&'static str),
    /// Like `Resolves`, but UDP responses are truncated.
    KnowsMuch(&'static str),
    /// Responds with this RCODE.
    Refuses(u8),
    Silent,
}

struct Server {
    manner: Manner,
    udp: UdpSocket,
    tcp: TcpListener,
    /// Queried names, prefixed with `tcp ` for TCP queries.
    asked: RefCell<Vec<String>>,
}

impl Server {
    async fn new(behavior: Manner) -> Self {
        loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
            let address = tcp.local_addr().expect("socket is bound");
            // The UDP port with the same number may be in use.
            if let Ok(udp) = UdpSocket::bind(address).await {
                let asked = RefCell::default();
                return Self {
                    manner: behavior,
                    udp,
                    tcp,
                    asked,
                };
            }
        }
    }

    fn note(&self, prefix: &str, query: &[u8]) {
        let (name, _) = name(query, 12).expect("valid name");
        self.asked.borrow_mut().push(format!("{prefix}{name}"));
    }

    fn answer(&self, query: &[u8], by_tcp: bool) -> Option<Vec<u8>> {
        let (queried, _) = name(query, 12).expect("valid name");
        let empty_response = |flags: [u8; 2]| {
            let mut answer = answer(query, &[]);
            answer[2..4].copy_from_slice(&flags);
            Some(answer)
        };
        match self.manner {
            Manner::Silent => None,
            Manner::Refuses(code) => empty_response([0x81, 0x80 | code]),
            Manner::KnowsMuch(known) if queried == known && !by_tcp => empty_response([0x83, 0x80]),
            Manner::Knows(known) | Manner::KnowsMuch(known) if queried == known => {
                Some(answer(query, &[(1, 1, 2379, "a")]))
            }
            Manner::Knows(_) | Manner::KnowsMuch(_) => empty_response([0x81, 0x83]),
        }
    }

    async fn serve(&self) {
        let mut query = [0; 512];
        loop {
            tokio::select! {
                received = self.udp.recv_from(&mut query) => {
                    let (length, from) = received.expect("failed to read query");
                    self.note("", &query[..length]);
                    if let Some(response) = self.answer(&query[..length], false) {
                        self.udp.send_to(&response, from).await.expect("failed to send");
                    }
                }
                accepted = self.tcp.accept() => {
                    let (mut stream, _) = accepted.expect("failed to accept");
                    let length = stream.read_u16().await.expect("failed to read length");
                    let query = &mut query[..length.into()];
                    stream.read_exact(query).await.expect("failed to read query");
                    self.note("tcp ", query);
                    let response = self.answer(query, true).expect("failed to respond");
                    stream.write_u16(response.len() as u16).await.expect("failed to send");
                    stream.write_all(&response).await.expect("failed to send");
                }
            }
        }
    }

    /// Includes queries that are still unread in the socket.
    fn asked(self) -> Vec<String> {
        let socket = self.udp.into_std().expect("failed to set up socket");
        let mut query = [0; 512];
        let mut asked = self.asked.into_inner();
        while let Ok(length) = socket.recv(&mut query) {
            asked.push(name(&query[..length], 12).expect("valid name").0);
        }
        asked
    }
}

/// Looks up `_etcd._tcp.x` on two servers. `expected` is the first record's target, or the error with the
/// second server's address replaced by SECOND.
fn check(behaviors: [Manner; 2], resolv_conf: &str, expected: Result<&str, &str>, expected_queries: [&[&str]; 2]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to build runtime");
    runtime.block_on(async {
        let [first, second] = behaviors;
        let [first, second] = [Server::new(first).await, Server::new(second).await];
        let mut configuration = Configuration::parse(resolv_conf, "");
        let addresses = [&first, &second].map(|it| it.udp.local_addr().expect("valid address"));
        configuration.servers = addresses.to_vec();
        if matches!(behaviors[0], Manner::Silent) {
            configuration.timeout = Duration::from_millis(20);
        }
        let outcome = tokio::select! {
            outcome = look_up(&configuration, "_etcd._tcp.x", SRV, Service::read) => outcome,
            _ = async { tokio::join!(first.serve(), second.serve()) } => unreachable!(),
        };
        let name = addresses[1].to_string();
        let outcome = outcome
            .map(|services| services[0].target.clone())
            .map_err(|error| error.replace(&name, "SECOND"));
        assert_eq!(outcome.as_deref().map_err(String::as_str), expected, "{resolv_conf}");
        assert_eq!([first.asked(), second.asked()], expected_queries, "{resolv_conf}");
    });
}

const IN_NAMESPACE: &str = "_etcd._tcp.x.ns.svc.";
const IN_CLUSTER: &str = "_etcd._tcp.x.svc.";
const WHOLE: &str = "_etcd._tcp.x.";
const KUBERNETES: &str = "search ns.svc svc\noptions ndots:5";

#[test]
fn domains_are_searched_until_a_server_knows_the_name() {
    let knows = [Manner::Knows(IN_CLUSTER); 2];
    check(
        knows,
        KUBERNETES,
        Ok("a."),
        [&[IN_NAMESPACE, IN_CLUSTER], &[]],
    );
    let knows = [Manner::Knows(WHOLE); 2];
    check(knows, "search ns.svc svc", Ok("a."), [&[WHOLE], &[]]);
    let nobody_knows = [Manner::Refuses(5), Manner::Knows("")];
    let missing = Err("lookup _etcd._tcp.x on SECOND: no such host");
    let all: &[&str] = &[IN_NAMESPACE, IN_CLUSTER, WHOLE];
    check(nobody_knows, KUBERNETES, missing, [all, all]);
}

#[test]
fn an_answer_that_does_not_fit_comes_by_tcp() {
    let knows = [Manner::KnowsMuch(WHOLE); 2];
    let by_tcp = "tcp _etcd._tcp.x.";
    check(knows, "", Ok("a."), [&[WHOLE, by_tcp], &[]]);
    check(knows, "options use-vc", Ok("a."), [&[by_tcp], &[]]);
}

#[test]
fn the_next_server_is_asked_when_one_fails() {
    for code in [1, 2, 4, 5] {
        let behaviors = [Manner::Refuses(code), Manner::Knows(WHOLE)];
        check(behaviors, "", Ok("a."), [&[WHOLE], &[WHOLE]]);
    }
    let failed = Err("lookup _etcd._tcp.x on SECOND: server misbehaving");
    let twice: &[&str] = &[WHOLE, WHOLE];
    check([Manner::Refuses(2); 2], "", failed, [twice, twice]);
}

#[test]
fn a_silent_server_is_asked_as_often_as_configured() {
    let late = Err("lookup _etcd._tcp.x on SECOND: i/o timeout");
    let asked: &[&str] = &[WHOLE, WHOLE, WHOLE];
    check(
        [Manner::Silent; 2],
        "options attempts:3",
        late,
        [asked, asked],
    );
}

#[test]
fn rotation_begins_each_question_with_the_next_server() {
    // The round-robin counter is global, so check the counts, not which server goes first.
    let behaviors = [Manner::Refuses(3), Manner::Refuses(3)];
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("failed to build runtime").block_on(async {
        let [first, second] = behaviors;
        let [first, second] = [Server::new(first).await, Server::new(second).await];
        let mut configuration = Configuration::parse("search a b c\noptions rotate", "");
        let addresses = [&first, &second].map(|it| it.udp.local_addr().expect("valid address"));
        configuration.servers = addresses.to_vec();
        tokio::select! {
            outcome = look_up(&configuration, "x", SRV, Service::read) => assert!(outcome.is_err()),
            _ = async { tokio::join!(first.serve(), second.serve()) } => unreachable!(),
        }
        assert_eq!((first.asked().len(), second.asked().len()), (2, 2));
    });
}
