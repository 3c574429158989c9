//! Compares the tables that the handlers serve from with the table in `docs/design/access.md`.

use std::collections::BTreeSet;

use kvorum_dashboard::Dashboard;
use kvorum_gateway::JsonGateway;
use kvorum_pages::HttpPortKind;
use kvorum_v2::V2Service;

/// A gRPC method as the page writes it: without the leading slash and the package `etcdserverpb`.
fn short_name(method: &str) -> &str {
    method
        .trim_start_matches('/')
        .trim_start_matches("etcdserverpb.")
}

/// Every route with its port. A path of the JSON gateway follows its gRPC method.
fn served_routes() -> BTreeSet<String> {
    let mut routes = BTreeSet::new();
    for (port, paths) in [
        ("client", HttpPortKind::Client.routes()),
        ("client", V2Service::ROUTES),
        ("metrics", HttpPortKind::Metrics.routes()),
        ("peer", HttpPortKind::Peers.routes()),
        ("peer", kvorum_runtime::peer_port::ROUTES),
        ("gRPC proxy", kvorum_proxy::GRPC_PROXY_ROUTES),
        ("v2 proxy", kvorum_proxy::v2::ROUTES),
    ] {
        routes.extend(paths.iter().map(|path| format!("{port} {path}")));
    }
    routes.extend(Dashboard::client_routes().map(|path| format!("client {path}")));
    routes.extend(Dashboard::peer_routes().map(|path| format!("peer {path}")));
    let methods = kvorum_api::v3::METHODS.iter();
    routes.extend(methods.map(|method| format!("client {}", short_name(method.path))));
    routes.extend(JsonGateway::routes().map(|(path, method)| match method {
        Some(method) => format!("client {} {path}", short_name(method)),
        None => format!("client {path}"),
    }));
    routes
}

fn documented_routes() -> BTreeSet<String> {
    let page = include_str!("../../../../docs/design/access.md");
    let (_, table) = page
        .split_once("## Routes")
        .expect("the page has the table");
    let mut routes = BTreeSet::new();
    for row in table.lines().filter_map(|line| line.strip_prefix("| ")) {
        let cells: Vec<_> = row.split(" | ").collect();
        let (port, mut method) = (cells[0], String::new());
        for route in cells[1].split('`').skip(1).step_by(2) {
            assert!(
                routes.insert(format!("{port} {method}{route}")),
                "{route} has two rows"
            );
            if !route.starts_with('/') {
                method = format!("{route} ");
            }
        }
    }
    routes
}

#[test]
fn access_table_has_exactly_the_routes_that_are_served() {
    let (served, documented) = (served_routes(), documented_routes());
    let missing: Vec<_> = served.difference(&documented).collect();
    assert!(
        missing.is_empty(),
        "docs/design/access.md lacks {missing:#?}"
    );
    let stale: Vec<_> = documented.difference(&served).collect();
    assert!(
        stale.is_empty(),
        "docs/design/access.md lists routes that do not exist: {stale:#?}"
    );
}
