//! Sends the same v2 requests to etcd 3.4.23 and to our server, and compares the responses.

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::rng::TestRng;

use crate::v2::client::{V2Client, start_kvorum_v2, start_v2_server};

pub(crate) fn assert_same_responses(
    ours: V2Client,
    official: V2Client,
    requests: impl IntoIterator<Item: AsRef<str>>,
) {
    let differences = requests.into_iter().filter_map(|request| {
        let request = request.as_ref();
        let (found, expected) = (
            ours.send_and_normalize_response(request),
            official.send_and_normalize_response(request),
        );
        (found != expected).then(|| format!("{request}\n  ours {found}\n  etcd {expected}"))
    });
    let differences: Vec<_> = differences.take(8).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

pub(crate) fn random_request(rng: &mut TestRng) -> String {
    let method = rng.pick(&["PUT", "PUT", "PUT", "POST", "DELETE", "DELETE", "GET"]);
    let depth = rng.pick(&[0, 1, 1, 1, 2, 2, 2, 3]);
    let path: String = (0..depth)
        .map(|_| rng.pick(&["/a", "/a-b", "/_h"]))
        .collect();
    let options = "value=1 value=2 dir=true recursive=true recursive=1 prevExist=true prevExist=false \
                   prevValue=1 prevIndex=9 ttl=9000 refresh=true&ttl=8000 noValueOnSuccess=true quorum=true";
    let options: Vec<_> = options.split(' ').filter(|_| rng.once_in(6)).collect();
    format!("{method} /v2/keys{path}?sorted=true&{}", options.join("&"))
}

#[test]
fn scripted_v2_responses_match_etcd() {
    let Some((_official, official)) = start_v2_server(ServerUnderTest::Official3423) else {
        return;
    };
    let (_server, client) = start_kvorum_v2();
    assert_same_responses(client, official, include_str!("keys.txt").lines());
}

#[test]
fn random_v2_responses_match_etcd() {
    let Some((_official, official)) = start_v2_server(ServerUnderTest::Official3423) else {
        return;
    };
    let (mut server, client) = start_kvorum_v2();
    let mut rng = TestRng::new(1);
    assert_same_responses(
        client,
        official,
        (0..2000).map(|_| random_request(&mut rng)),
    );
    // These writes overflow the v2 event history.
    assert_same_responses(client, official, vec!["PUT /v2/keys/n"; 1000]);
    server.restart();
    let index: u64 = client.send("GET /v2/keys/n").headers["x-etcd-index"]
        .parse()
        .unwrap();
    let watches =
        [1000, 999, 0].map(|age| format!("GET /v2/keys/n?wait=true&waitIndex={}", index - age));
    assert_same_responses(client, official, watches);
}
