//! Compares the resolver with Go's on generated files: the addresses and their order, the errors, and the queries.
//!
//! Silent servers and `rotate` are left to unit tests: the first are slow, and the second is a race in Go.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, mem, thread};

use fastrand::Rng;
use kvorum_e2e::name_server::parse_query;
use kvorum_e2e::peers::third_party_file;
use kvorum_net::dns::{block_on_lookups, look_up_host};

use super::own_host::OwnHost;

// Choices are separated by `|`.
const NAMES: &str = "db|DB|s3|_x|db.a|db.a.|Db.a.test|db.b.test.|a.b.c.d|x.Onion";
/// Not put into `hosts`, where Go finds them only if `files` comes before `dns`.
const MALFORMED_NAMES: &str = "-db|db-.a|a..b|1.2.3|d$b";
const DOMAINS: &str = "a.test|b.test.|test|A|c.test|.|onion|x..y|a.test,b.test";
/// All of IPv4 have a route. Go leaves addresses without one in the order in which the A and AAAA responses arrive.
const ADDRESSES: &str = "127.0.0.9|10.1.0.7|10.1.0.8|10.2.0.1|::1|2001:db8::7|2001:DB8:1::7|fd00::7|fd01::7|fec0::7|\
                         ::ffff:10.1.0.9|fe80::1%lo|fe80::1%|010.1.0.1|10.1|[::1]";
/// Nothing listens on `.4`.
const SERVERS: &str = "127.0.0.1|127.0.0.2|127.0.0.3|127.0.0.4|127.0.0.2:53|127.0.0.2,|ns";
const OPTIONS: &str = "ndots:0|ndots:2|ndots:99|ndots:x|ndots=3|attempts:0|attempts:3|timeout:30|use-vc|single-request|edns0|no-aaaa";
const SERVICES: &str = "|hosts:|hosts: files dns|hosts:\tfiles [NOTFOUND=return] dns|hosts: dns files\r|hosts: files # dns|hosts: dns";

/// Decides the servers' responses, together with the question.
static SEED: AtomicU64 = AtomicU64::new(0);
/// Each query's record type and description.
static QUERIES: Mutex<Vec<(u8, String)>> = Mutex::new(Vec::new());

#[test]
fn generated_resolver_files_give_the_answers_of_go() {
    let Some(go) = third_party_file("client-go", "lookup") else {
        return;
    };
    let Some(host) = OwnHost::enter() else {
        return;
    };
    SERVERS.split('|').take(3).for_each(start_name_server);
    let count: u64 =
        env::var("KVORUM_E2E_RESOLVERS").map_or(200, |it| it.parse().expect("a number"));
    let names = NAMES.split('|').chain(MALFORMED_NAMES.split('|'));
    let (mut found, mut failed) = (0, 0);
    for seed in 0..count {
        SEED.store(seed, Ordering::SeqCst);
        let files = generate_files(&mut Rng::with_seed(seed));
        for (name, text) in &files {
            // Latin-1, so that some comments are not UTF-8.
            host.write(name, Vec::from_iter(text.chars().map(|it| it as u8)));
        }
        let output = Command::new(&go)
            .args(names.clone())
            .output()
            .expect("the program starts");
        let (answers, queries) = (String::from_utf8_lossy(&output.stdout), take_queries());
        let mut answers = answers.lines();
        for name in names.clone() {
            let expected = without_socket(answers.next().expect("a line for each name"));
            assert_eq!(look_up(name), expected, "{name}, seed {seed}: {files:?}");
            match expected.starts_with("lookup") {
                true => failed += 1,
                false => found += 1,
            }
        }
        assert_eq!(take_queries(), queries, "seed {seed}: {files:?}");
    }
    println!("{found} lookups succeeded, {failed} failed");
    assert!(found > count && failed > count);
}

#[test]
#[cfg(not(target_feature = "crt-static"))]
fn dynamic_build_finds_the_names_of_other_name_services() {
    /// Gives every name the address 10.1.0.99.
    const MODULE: &str = r#"#include <netdb.h>
        int _nss_mock_gethostbyname2_r(char *name, int family, struct hostent *host) {
            static char address[] = {10, 1, 0, 99}, *list[] = {address, 0};
            *host = (struct hostent){name, list + 1, AF_INET, 4, list};
            return family == AF_INET;
        }"#;
    let Some(host) = OwnHost::enter() else {
        return;
    };
    host.write("mock.c", MODULE);
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "mock.c", "-o", "libnss_mock.so.2"])
        .status();
    assert!(built.expect("cc starts").success());
    host.write("hosts", "10.1.0.7 db\n10.1.0.8 db\n");
    host.write("nsswitch.conf", "hosts: files dns mock\n");
    assert_eq!(look_up("printer"), "10.1.0.99");
    assert_eq!(look_up("db."), "10.1.0.7 10.1.0.8");
    host.write("nsswitch.conf", "hosts: mock files\n");
    assert_eq!(look_up("db"), "10.1.0.99");
}

fn look_up(name: &str) -> String {
    match block_on_lookups(look_up_host(name, 0, Duration::MAX)).flatten() {
        Ok(found) => Vec::from_iter(found.iter().map(|it| it.ip().to_string())).join(" "),
        Err(error) => error,
    }
}

/// Go's errors also name the system call and the ports of a failed socket.
fn without_socket(line: &str) -> String {
    match Vec::from_iter(line.split(": "))[..] {
        [lookup, .., cause] => format!("{lookup}: {cause}"),
        _ => line.to_owned(),
    }
}

/// Only queries of one type have an order.
fn take_queries() -> Vec<(u8, String)> {
    let mut queries = mem::take(&mut *QUERIES.lock().expect("no panic"));
    queries.sort_by_key(|(kind, _)| *kind);
    queries
}

fn pick(random: &mut Rng, choices: &'static str) -> &'static str {
    random
        .choice(Vec::from_iter(choices.split('|')))
        .expect("a choice")
}

fn generate_files(random: &mut Rng) -> [(&'static str, String); 3] {
    let (mut resolv_conf, mut hosts) = (String::new(), String::new());
    for _ in 0..random.u8(..12) {
        resolv_conf += &match random.u8(..4) {
            0 => generate_line(random, "search|search|domain|Search", DOMAINS),
            1 => generate_line(random, "options", OPTIONS),
            _ => generate_line(random, "nameserver", SERVERS),
        };
    }
    for _ in 0..random.u8(..12) {
        hosts += &generate_line(random, ADDRESSES, NAMES);
    }
    let services = pick(random, SERVICES).to_owned();
    [
        ("resolv.conf", resolv_conf),
        ("hosts", hosts),
        ("nsswitch.conf", services),
    ]
}

fn generate_line(random: &mut Rng, first: &'static str, others: &'static str) -> String {
    let mut line = [pick(random, "|||||| |\t|#|;"), pick(random, first)].concat();
    for _ in 0..random.u8(..5) {
        line += pick(random, " | |\t|   ");
        line += pick(random, others);
    }
    line + pick(
        random,
        "\n|\n|\n|\r\n| \n\n| # db\n|#s3\n| ; a\n|\n# Büro\n|\r| ",
    )
}

fn start_name_server(server: &'static str) {
    let udp = UdpSocket::bind((server, 53)).expect("a free port");
    let tcp = TcpListener::bind((server, 53)).expect("a free port");
    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = udp.recv_from(&mut query) {
            udp.send_to(&respond(server, "udp", &query[..length]), from)
                .expect("loopback works");
        }
    });
    let serve = move |mut stream: TcpStream| -> io::Result<()> {
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut query = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut query)?;
        let response = respond(server, "tcp", &query);
        stream.write_all(&[&(response.len() as u16).to_be_bytes(), &response[..]].concat())
    };
    thread::spawn(move || tcp.incoming().flatten().try_for_each(serve));
}

/// If both record types fail, they fail alike, because Go reports whichever failure comes last.
fn respond(server: &str, protocol: &str, query: &[u8]) -> Vec<u8> {
    const A: u8 = 1;
    const CNAME: u8 = 5;
    const AAAA: u8 = 28;
    const SUCCESS: u16 = 0x8180;
    const NOT_RECURSIVE: u16 = 0x8100;
    const TRUNCATED: u16 = 0x8380;
    const QUESTION: &[u8] = &[0xc0, 12];
    const ALIAS: &[u8] = b"\x03a/b\xc0\x0c";
    let (name, kind, end) = parse_query(query).expect("a valid query");
    QUERIES
        .lock()
        .expect("no panic")
        .push((kind, format!("{server} {protocol} {name}")));
    let mut hasher = DefaultHasher::new();
    (SEED.load(Ordering::SeqCst), server, name).hash(&mut hasher);
    let random = &mut Rng::with_seed(hasher.finish());
    let response = |flags: u16, records: &[Vec<u8>]| {
        let counts = [0, 1, 0, records.len() as u8, 0, 0, 0, 0];
        [
            &query[..2],
            &flags.to_be_bytes(),
            &counts,
            &query[12..end],
            &records.concat(),
        ]
        .concat()
    };
    let record = |owner: &[u8], kind: u8, data: &[u8]| {
        [
            owner,
            &[0, kind, 0, 1, 0, 0, 0, 0, 0, data.len() as u8],
            data,
        ]
        .concat()
    };
    let (mut owner, mut records) = (QUESTION, Vec::new());
    match random.u16(..16) {
        error_code @ 1..=5 => return response(SUCCESS | error_code, &[]),
        6 => return response(NOT_RECURSIVE, &[]),
        // The same with an additional record: that of the query.
        7 => return [&query[..2], &NOT_RECURSIVE.to_be_bytes(), &query[4..]].concat(),
        8 if protocol == "udp" => return response(TRUNCATED, &[]),
        9 if kind == AAAA => return response(SUCCESS | 2, &[]),
        9 => records.push(record(owner, A, &[10, 1, 0, 2])),
        10 => records.push(record(mem::replace(&mut owner, ALIAS), CNAME, ALIAS)),
        // The OPT record of the query, with the upper bits of BADVERS (16) or BADMODE (19).
        11 => {
            let flags = SUCCESS | (3 * random.u16(..2));
            let mut failure = [&query[..2], &flags.to_be_bytes(), &query[4..]].concat();
            failure[end + 5] = 1;
            return failure;
        }
        _ => {}
    }
    for _ in 0..random.u8(..7) {
        match (pick(random, ADDRESSES).parse(), kind) {
            (Ok(IpAddr::V4(it)), A) => records.push(record(owner, kind, &it.octets())),
            // Its place among the A records would depend on which response reaches Go first.
            (Ok(IpAddr::V6(it)), _) if it.to_ipv4_mapped().is_some() => {}
            (Ok(IpAddr::V6(it)), AAAA) => records.push(record(owner, kind, &it.octets())),
            _ => {}
        }
    }
    response(SUCCESS, &records)
}
