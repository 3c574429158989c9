//! Success means that it happened: leadership transfers, elections and locks.

use kvorum_client::{Client, Election, Error, FluentClient, LeaseId, Mutex, Session};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{LIMIT, block_on};
use kvorum_e2e::peers::{ServerUnderTest::Kvorum, kvorum_etcdctl_binary};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::v3electionpb::{CampaignRequest, CampaignResponse};
use kvorum_proto::v3lockpb::{LockRequest, LockResponse};
use tokio::task::JoinHandle;

use crate::runbooks::tools::{
    assert_exits_with_error, assert_fails_with, etcdctl, start_kvorum, succeed, wait_for_line,
};

#[test]
fn move_leader_fails_if_a_third_member_takes_over() {
    // The first transfer stays pending for an election timeout.
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &["--election-timeout=5000"]) else {
        return;
    };
    let leader = cluster.wait_for_leader();
    let (target, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let move_to = |member| format!("move-leader {}", cluster.member_id_hex(member));
    let (to_target, to_third) = (move_to(target), move_to(third));
    cluster.kill(target);
    let endpoint = cluster.endpoint(leader);
    let mut first = BackgroundProcess::spawn(&mut etcdctl(&endpoint, &to_target));
    assert!(cluster.wait_for_log_line(leader, "leadership transfer starting", LIMIT));
    succeed(&mut etcdctl(&endpoint, &to_third));
    assert_exits_with_error(&mut first, "Error: etcdserver: ");
}

fn client_of(server: &SingleMemberServer) -> FluentClient {
    let client = FluentClient::new([server.endpoint()]).expect("a valid endpoint");
    client.with_timeout(LIMIT)
}

async fn wait_for_contenders(client: &FluentClient, count: i64) {
    let mut changes = client.watch("n/").prefix().await.expect("a watch");
    while client.get("n/").prefix().await.expect("a read").count != count {
        changes.next().await.expect("an event");
    }
}

/// The four ways to queue for the name `n`.
#[derive(Clone, Copy, Debug)]
enum Recipe {
    LockService,
    ElectionService,
    LibraryMutex,
    LibraryElection,
}

const RECIPES: [Recipe; 4] = [
    Recipe::LockService,
    Recipe::ElectionService,
    Recipe::LibraryMutex,
    Recipe::LibraryElection,
];

impl Recipe {
    async fn acquire(self, client: &Client, session: &Session) -> Result<(), Error> {
        let (name, lease) = ("n".into(), session.lease().0);
        match self {
            Recipe::LockService => {
                let request = LockRequest { name, lease };
                let call = client.call_method::<LockResponse>("/v3lockpb.Lock/Lock", &request);
                call.await.map(drop)
            }
            Recipe::ElectionService => {
                let value = "v".into();
                let request = CampaignRequest { name, lease, value };
                let path = "/v3electionpb.Election/Campaign";
                client
                    .call_method::<CampaignResponse>(path, &request)
                    .await
                    .map(drop)
            }
            Recipe::LibraryMutex => Mutex::lock(session, "n").await.map(drop),
            Recipe::LibraryElection => Election::campaign(session, "n", "v").await.map(drop),
        }
    }

    /// Starts a contender, and waits until it is number `position` in the queue.
    async fn enqueue(self, client: &FluentClient, position: i64) -> (LeaseId, Contender) {
        let session = Session::open(client, 600).await.expect("a session");
        let (lease, own_client) = (session.lease(), client.raw().clone());
        let contender = tokio::spawn(async move { self.acquire(&own_client, &session).await });
        wait_for_contenders(client, position).await;
        (lease, contender)
    }
}

type Contender = JoinHandle<Result<(), Error>>;

async fn assert_session_expired(contender: Contender, recipe: Recipe) {
    let result = contender.await.expect("the task ends");
    let is_expired = |error: &Error| error.to_string().ends_with("session is expired");
    assert!(
        result.as_ref().is_err_and(is_expired),
        "{recipe:?}: {result:?}"
    );
}

#[test]
fn waiter_whose_lease_has_ended_does_not_win() {
    let server = start_kvorum(&[]);
    let client = client_of(&server);
    block_on(async {
        for recipe in RECIPES {
            let (first, _) = recipe.enqueue(&client, 1).await;
            let (second, expired) = recipe.enqueue(&client, 2).await;
            let (third, alive) = recipe.enqueue(&client, 3).await;
            client.lease_revoke(second).await.unwrap();
            client.lease_revoke(first).await.unwrap();
            assert_eq!(alive.await.unwrap(), Ok(()), "{recipe:?}");
            assert_session_expired(expired, recipe).await;
            client.lease_revoke(third).await.unwrap();
        }
    });
}

/// The recreated key stands for a later call with the same lease.
#[test]
fn waiter_whose_key_was_recreated_neither_wins_nor_deletes_it() {
    let server = start_kvorum(&[]);
    let client = client_of(&server);
    block_on(async {
        for recipe in RECIPES {
            let (first, _) = recipe.enqueue(&client, 1).await;
            let (second, displaced) = recipe.enqueue(&client, 2).await;
            let key = format!("n/{:x}", second.0);
            client.delete(key.clone()).await.unwrap();
            client
                .put(key.clone(), "later")
                .lease(second)
                .await
                .unwrap();
            client.lease_revoke(first).await.unwrap();
            assert_session_expired(displaced, recipe).await;
            // This write is applied after any cleanup that the failed call has proposed.
            client.put("barrier", "").await.unwrap();
            assert_eq!(client.get(key).await.unwrap().count, 1, "{recipe:?}");
            client.lease_revoke(second).await.unwrap();
        }
    });
}

#[test]
fn etcdctl_elect_and_lock_fail_when_their_key_is_gone() {
    let server = start_kvorum(&[]);
    let (client, endpoint) = (client_of(&server), server.endpoint());
    for words in ["elect n me", "lock n --ttl=600"] {
        let mut holder = BackgroundProcess::spawn(&mut etcdctl(&endpoint, words));
        wait_for_line(&holder, "n/");
        let mut waiter = BackgroundProcess::spawn(&mut etcdctl(&endpoint, words));
        block_on(wait_for_contenders(&client, 2));
        succeed(&mut etcdctl(&endpoint, "del n/ --prefix"));
        assert_exits_with_error(&mut holder, "expired");
        assert_exits_with_error(&mut waiter, "expired");
        assert_eq!(waiter.output_lines().len(), 1, "{words}");
    }
}

#[test]
fn etcdctl_lock_fails_if_the_lock_was_lost_while_its_command_ran() {
    let server = start_kvorum(&[]);
    let (tool, endpoint) = (kvorum_etcdctl_binary(), server.endpoint());
    let words = format!(
        "lock n -- {} --endpoints={endpoint} del n/ --prefix",
        tool.display()
    );
    assert_fails_with(&mut etcdctl(&endpoint, &words), "the lock is lost");
}

#[test]
fn table_rows_with_wide_characters_line_up() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum], &[]) else {
        return;
    };
    let members = format!("--initial-cluster=北京节点一={}", cluster.peer_url(0));
    cluster.replace_flags(0, &["--name=北京节点一", &members]);
    cluster.launch_all();
    let table = succeed(&mut etcdctl(&cluster.endpoint(0), "member list -w table"));
    let width = |line: &str| {
        line.chars().count()
            + if line.contains("北京节点一") {
                5
            } else {
                0
            }
    };
    let widths: Vec<_> = table.lines().map(width).collect();
    assert!(
        table.contains("北京节点一") && widths == [widths[0]; 5],
        "{table}"
    );
}
