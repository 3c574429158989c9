//! Tests `kvorum-client` against real servers, including across restarts.

use std::time::Duration;

use kvorum_client::{
    Client, Config, Election, Error, KeyRange, Mirror, Mutex, Namespace, Session, Txn,
    compare_version,
};
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::{SingleMemberServer, free_port};
use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};

on_each_server!(
    watch_resumes_after_server_restart,
    client_skips_dead_endpoint,
    client_mutex_passes_to_waiter_after_unlock,
    client_election_passes_to_next_candidate_when_session_closes,
    namespace_sees_only_its_own_keys,
    mirror_yields_existing_keys_then_changes,
    writes_are_retried_only_on_opt_in
);

const TIMEOUT: Duration = Duration::from_secs(120);

fn new_client(endpoints: &[String]) -> Client {
    let client = Client::new(&Config::new(endpoints)).expect("valid endpoints");
    client.with_timeout(TIMEOUT)
}

async fn put(client: &Client, key: &str) -> Result<i64, Error> {
    let request = PutRequest {
        key: key.to_owned().into(),
        ..PutRequest::default()
    };
    let header = client.put(&request).await?.header;
    Ok(header.expect("a response header").revision)
}

fn range_request(key: &'static str) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    }
}

fn watch_resumes_after_server_restart(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&[server.endpoint()]);
    block_on(async {
        let range = KeyRange::prefix("k");
        let request = WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            ..WatchCreateRequest::default()
        };
        let mut watcher = client.watch(request).await.expect("a watch");
        let mut written = Vec::new();
        let mut observed = Vec::new();
        for round in 0..3 {
            written.push(put(&client, "k").await.expect("a put"));
            if round == 1 {
                // Restart before the watcher has read the last event.
                server.restart();
                // Detect the dead connection with a read, which is safe to retry. A put would fail.
                client
                    .range(&range_request("k"))
                    .await
                    .expect("a range after a restart");
                written.push(put(&client, "k").await.expect("a put after a restart"));
            }
            while observed.len() < written.len() {
                let next = tokio::time::timeout(TIMEOUT, watcher.next()).await;
                let response = next.expect("no timeout").expect("no error");
                let events = response.expect("the watch is open").events;
                let revision =
                    |kv: Option<kvorum_proto::mvccpb::KeyValue>| kv.map(|kv| kv.mod_revision);
                observed.extend(events.into_iter().filter_map(|event| revision(event.kv)));
            }
        }
        assert_eq!(observed, written);
    });
}

fn client_skips_dead_endpoint(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let dead = format!("127.0.0.1:{}", free_port());
    let client = new_client(&[dead, server.endpoint()]);
    block_on(async {
        for _ in 0..4 {
            put(&client, "k").await.expect("a put");
            let response = client.range(&range_request("k")).await.expect("a range");
            assert_eq!(response.count, 1);
        }
    });
}

fn client_mutex_passes_to_waiter_after_unlock(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&[server.endpoint()]);
    block_on(async {
        let first = Session::open(&client, 60).await.expect("a session");
        let second = Session::open(&client, 60).await.expect("a session");
        let held = Mutex::lock(&first, "m").await.expect("the lock");
        // A canceled lock waiter leaves no key behind.
        let stop = put(&client, "other");
        let given_up = Mutex::lock_or_cancel(&second, "m", stop)
            .await
            .expect("a response");
        assert!(given_up.is_err());
        let (unlocked, taken) = tokio::join!(held.unlock(), Mutex::lock(&second, "m"));
        unlocked.expect("unlock succeeds");
        let taken = taken.expect("the lock");
        assert_eq!(taken.key(), format!("m/{:x}", second.lease().0));
    });
}

fn client_election_passes_to_next_candidate_when_session_closes(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&[server.endpoint()]);
    block_on(async {
        let first = Session::open(&client, 60).await.expect("a session");
        let second = Session::open(&client, 60).await.expect("a session");
        let leader = Election::campaign(&first, "e", "one")
            .await
            .expect("the campaign succeeds");
        leader.proclaim("uno").await.expect("proclaim succeeds");
        let mut observer = kvorum_client::ElectionObserver::new(&client, "e");
        let observed = observer.next().await.expect("a leader");
        assert_eq!(observed.kvs[0].value, "uno");
        let (closed, next) = tokio::join!(first.close(), Election::campaign(&second, "e", "two"));
        closed.expect("the session ends");
        let next = next.expect("the campaign succeeds");
        assert_eq!(leader.proclaim("again").await, Err(Error::NotLeader));
        let observed = observer.next().await.expect("a leader");
        assert_eq!(observed.kvs[0].value, "two");
        next.resign().await.expect("resign succeeds");
    });
}

fn namespace_sees_only_its_own_keys(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&[server.endpoint()]);
    let (app, other) = (
        Namespace::new(&client, "app/"),
        Namespace::new(&client, "b/"),
    );
    block_on(async {
        let all = KeyRange::prefix("");
        let everything = RangeRequest {
            key: all.key.clone(),
            range_end: all.range_end.clone(),
            ..RangeRequest::default()
        };
        let request = WatchCreateRequest {
            key: all.key,
            range_end: all.range_end,
            ..WatchCreateRequest::default()
        };
        let mut watcher = app.watch(request).await.expect("a watch");
        let write = |key: &'static str| PutRequest {
            key: key.into(),
            value: key.into(),
            prev_kv: true,
            ..PutRequest::default()
        };
        other.put(&write("hidden")).await.expect("a put");
        app.put(&write("k")).await.expect("a put");
        let again = app.put(&write("k")).await.expect("a put");
        assert_eq!(again.prev_kv.expect("a previous value").key, "k");
        let absent = compare_version("k", kvorum_client::CompareResult::Equal, 2);
        let txn = Txn::new().when(absent).and_then(everything.clone()).build();
        let result = app.txn(&txn).await.expect("a transaction");
        assert!(result.succeeded && format!("{result:?}").contains("key: b\"k\""));
        let observed = app.range(&everything).await.expect("a range");
        let keys: Vec<_> = observed.kvs.iter().map(|kv| kv.key.clone()).collect();
        assert_eq!(keys, ["k"]);
        let whole = client.range(&everything).await.expect("a range");
        let keys: Vec<_> = whole.kvs.iter().map(|kv| kv.key.clone()).collect();
        assert_eq!(keys, ["app/k", "b/hidden"]);
        for _ in 0..2 {
            let next = tokio::time::timeout(TIMEOUT, watcher.next()).await;
            let response = next
                .expect("no timeout")
                .expect("no error")
                .expect("the stream is open");
            let kv = response.events[0].kv.clone().expect("a pair");
            assert_eq!(kv.key, "k");
        }
    });
}

fn mirror_yields_existing_keys_then_changes(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&[server.endpoint()]);
    block_on(async {
        // Write more keys than fit in one page.
        for number in 0..1_200 {
            put(&client, &format!("k/{number:04}"))
                .await
                .expect("a put");
        }
        put(&client, "other").await.expect("a put");
        let mut mirror = Mirror::new(&client, "k/");
        let mut pages = Vec::new();
        while let Some(page) = mirror.next_page().await.expect("a page of keys") {
            pages.push(page.len());
            // Writes made during a paginated read do not appear in its pages.
            put(&client, "k/later").await.expect("a put");
        }
        assert_eq!((pages, mirror.count()), (vec![1000, 200], 1_200));
        let expected = mirror.revision() + 1;
        let mut changes = mirror.changes().await.expect("a watch");
        let next = tokio::time::timeout(TIMEOUT, changes.next()).await;
        let response = next
            .expect("no timeout")
            .expect("no error")
            .expect("the stream is open");
        let first = response.events[0].kv.clone().expect("a pair");
        assert_eq!(
            (first.key.as_ref(), first.mod_revision),
            (&b"k/later"[..], expected)
        );
    });
}

/// On a connection that died unnoticed, the client cannot know whether a write was applied.
fn writes_are_retried_only_on_opt_in(subject: ServerUnderTest) {
    let Some(mut server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&[server.endpoint()]);
    block_on(async {
        put(&client, "k").await.expect("a put");
        server.restart();
        let unsure = put(&client, "k").await;
        let written = match unsure {
            // The client may already have noticed the disconnect.
            Ok(_) => 2,
            Err(error) => {
                assert!(error.to_string().contains("Unavailable"), "{error}");
                1
            }
        };
        let response = client.range(&range_request("k")).await.expect("a range");
        assert_eq!(response.kvs[0].version, written);
        server.restart();
        let repeated = put(&client.with_write_retries(), "k").await;
        repeated.expect("the put is retried");
    });
}
