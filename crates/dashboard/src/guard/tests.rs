use kvorum_config::{Config, Url};
use kvorum_transport::browser::is_same_origin;
use kvorum_transport::{HttpRequest, RemoteClient};

use super::HostAndSourceGuard;

const LOOPBACK: &str = "127.0.0.1:1";

/// `headers` are lines `name: value`, separated by `|`.
fn request(source: &str, headers: &str) -> HttpRequest {
    let lines = headers.split('|').filter_map(|line| line.split_once(": "));
    HttpRequest {
        headers: lines
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        peer: RemoteClient {
            address: source.to_owned(),
            ..RemoteClient::default()
        }
        .into(),
        ..HttpRequest::default()
    }
}

fn status(config: &Config, source: &str, headers: &str) -> u16 {
    let checked = HostAndSourceGuard::new(config).check_host_and_source(&request(source, headers));
    checked.map_or_else(|refusal| refusal.status, |()| 200)
}

#[test]
fn local_dashboard_accepts_only_loopback_clients() {
    for (source, expected) in [
        (LOOPBACK, 200),
        ("[::1]:1", 200),
        ("[::ffff:127.0.0.1]:1", 200),
        ("192.0.2.1:1", 404),
        ("@", 404),
    ] {
        let found = status(&Config::defaults(), source, "host: localhost:2379");
        assert_eq!(found, expected, "{source}");
    }
}

#[test]
fn local_dashboard_needs_one_loopback_host_and_no_proxy() {
    for (headers, expected) in [
        ("host: LOCALHOST", 200),
        ("host: 127.0.0.2:1|accept: */*", 200),
        ("host: [::1]:1|host: [::1]:1", 200),
        ("", 404),
        ("host: 192.0.2.1", 404),
        ("host: localhost.example", 404),
        ("host: [::1].example", 404),
        ("host: localhost|host: a.example", 404),
        ("host: a.example|host: localhost", 404),
        ("host: localhost|forwarded: ", 404),
        ("host: localhost|via: a", 404),
        ("host: localhost|x-real-ip: 127.0.0.1", 404),
        ("host: localhost|x-forwarded-for: \u{fffd}", 404),
        ("host: localhost|x-forwarded-host: localhost", 404),
    ] {
        assert_eq!(
            status(&Config::defaults(), LOOPBACK, headers),
            expected,
            "{headers}"
        );
    }
}

/// Guards against keys that leak through an HTTP proxy on the member's machine.
#[test]
fn default_dashboard_needs_users_if_the_json_gateway_is_off() {
    for (mode, enable_grpc_gateway, has_users, is_served) in [
        ("local", false, false, false),
        ("local", false, true, true),
        ("local", true, false, true),
        ("on", false, false, true),
    ] {
        let guard = HostAndSourceGuard::new(&Config {
            kvorum_dashboard: mode.to_owned(),
            enable_grpc_gateway,
            ..Config::defaults()
        });
        assert_eq!(guard.check_login_or_gateway(has_users).is_ok(), is_served);
    }
}

#[test]
fn remote_dashboard_accepts_only_addresses_and_known_names() {
    let config = Config {
        kvorum_dashboard: "on".to_owned(),
        advertise_client_urls: Url::parse_list("http://advertised.example:1").unwrap(),
        host_whitelist: ["*", "", "listed.example"].map(str::to_owned).into(),
        listen_client_urls: Vec::new(),
        ..Config::defaults()
    };
    for (headers, expected) in [
        ("host: localhost|via: a", 200),
        ("host: 192.0.2.1:1", 200),
        ("host: Advertised.example:2", 200),
        ("host: listed.example", 200),
        ("", 421),
        ("host: *", 421),
        ("host: other.example", 421),
        ("host: listed.example|host: other.example", 421),
    ] {
        assert_eq!(
            status(&config, "192.0.2.9:1", headers),
            expected,
            "{headers}"
        );
    }
}

#[test]
fn calls_need_the_dashboard_header_and_no_foreign_origin() {
    for (origins, is_secure, expected) in [
        ("", false, true),
        ("origin: http://a:1", false, true),
        ("origin: https://a:1", false, true),
        ("origin: https://a:1", true, true),
        ("origin: http://a:1", true, false),
        ("origin: http://a:2", false, false),
        ("origin: null", false, false),
        ("origin: http://\u{fffd}", false, false),
        ("origin: http://a:1|origin: http://b:1", false, false),
    ] {
        for (marker, is_marked) in [
            ("x-kvorum-dashboard: 1", true),
            ("x-kvorum-dashboard: 0", false),
            ("", false),
        ] {
            let request = HttpRequest {
                is_secure,
                ..request(LOOPBACK, &format!("host: a:1|{marker}|{origins}"))
            };
            assert_eq!(
                is_same_origin(&request),
                expected && is_marked,
                "{request:?}"
            );
        }
    }
}
