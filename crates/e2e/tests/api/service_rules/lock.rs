//! Tests of the lock service.

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_proto::mvccpb::event::EventType;
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use crate::service_rules::{
    connect, get, grant_lease, grpc_error, has_no_response_yet, next_response, put, revoke_lease,
    start_call, wait_for_key_event,
};

const LOCK: &str = "v3lockpb.Lock/Lock";
const UNLOCK: &str = "v3lockpb.Lock/Unlock";

on_each_server!(
    a_lock_is_a_key_named_after_its_lease,
    lock_is_granted_in_fifo_order,
    waiter_with_revoked_lease_gets_session_expired,
    canceled_lock_call_leaves_no_key,
    invalid_lock_requests_are_rejected,
);

fn lock_request(name: &'static str, lease: i64) -> LockRequest {
    let name = Bytes::from_static(name.as_bytes());
    LockRequest { name, lease }
}

async fn lock(
    connection: &RawGrpcConnection,
    name: &'static str,
    lease: i64,
) -> Result<LockResponse, RawGrpcError> {
    connection.call(LOCK, &lock_request(name, lease)).await
}

/// Releases the lock and returns the resulting revision.
async fn unlock(connection: &RawGrpcConnection, key: &'static str) -> Result<i64, RawGrpcError> {
    let key = Bytes::from_static(key.as_bytes());
    let response: UnlockResponse = connection.call(UNLOCK, &UnlockRequest { key }).await?;
    Ok(response.header.expect("header").revision)
}

/// Requests the lock `job` and waits until the call is queued.
async fn enqueue_lock_waiter(connection: &RawGrpcConnection, lease: i64) -> RawGrpcStream {
    let waiting = start_call(connection, LOCK, &lock_request("job", lease)).await;
    wait_for_key_event(connection, EventType::Put, format!("job/{lease:x}")).await;
    waiting
}

fn a_lock_is_a_key_named_after_its_lease(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        grant_lease(&connection, 0x1a2b).await;
        for (name, expected) in [("job", "job/1a2b"), ("", "/1a2b"), ("a/b", "a/b/1a2b")] {
            let locked = lock(&connection, name, 0x1a2b).await.expect("lock");
            assert_eq!(locked.key, expected);
            let pair = get(&connection, expected).await.expect("the key");
            assert_eq!((pair.value.len(), pair.lease, pair.version), (0, 0x1a2b, 1));
            let header = locked.header.expect("header");
            assert_eq!(header.revision, pair.create_revision);
            assert_ne!((header.cluster_id, header.member_id), (0, 0));
            // Locking again with the same lease writes nothing.
            let again = lock(&connection, name, 0x1a2b).await.expect("lock");
            assert_eq!((again.key, again.header), (locked.key, Some(header)));
        }

        // If a lock request has no lease, the server grants one with a 60 s TTL.
        let locked = lock(&connection, "other", 0).await.expect("lock");
        let pair = get(&connection, locked.key.clone()).await.expect("the key");
        assert_eq!(locked.key, format!("other/{:x}", pair.lease));
        let ttl_request = LeaseTimeToLiveRequest {
            id: pair.lease,
            keys: true,
        };
        let lease: LeaseTimeToLiveResponse = connection
            .call("etcdserverpb.Lease/LeaseTimeToLive", &ttl_request)
            .await
            .expect("time to live");
        assert_eq!((lease.granted_ttl, lease.keys), (60, vec![locked.key]));
    });
}

fn lock_is_granted_in_fifo_order(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        for lease in [1, 2, 3] {
            grant_lease(&connection, lease).await;
        }
        lock(&connection, "job", 1).await.expect("lock");
        let mut second = enqueue_lock_waiter(&connection, 2).await;
        let mut third = enqueue_lock_waiter(&connection, 3).await;
        // Keys that merely start with the lock's name are not part of its wait queue.
        put(&connection, "jobs", "").await;
        assert!(has_no_response_yet(&connection, &mut second).await);

        let unlocked = unlock(&connection, "job/1").await.expect("unlock");
        let locked: LockResponse = next_response(&mut second).await.expect("lock");
        assert_eq!(locked.key, "job/2");
        assert_eq!(locked.header.expect("header").revision, unlocked);
        assert!(has_no_response_yet(&connection, &mut third).await);

        let revoked = revoke_lease(&connection, 2).await;
        let locked: LockResponse = next_response(&mut third).await.expect("lock");
        assert_eq!(locked.key, "job/3");
        assert_eq!(locked.header.expect("header").revision, revoked);
    });
}

fn waiter_with_revoked_lease_gets_session_expired(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        grant_lease(&connection, 1).await;
        grant_lease(&connection, 2).await;
        lock(&connection, "job", 1).await.expect("lock");
        let mut waiting = enqueue_lock_waiter(&connection, 2).await;
        revoke_lease(&connection, 2).await;
        // The error comes only when the waiter reaches the front of the queue.
        assert!(has_no_response_yet(&connection, &mut waiting).await);
        unlock(&connection, "job/1").await.expect("unlock");
        let response: Result<LockResponse, RawGrpcError> = next_response(&mut waiting).await;
        assert_eq!(response, grpc_error(2, "mutex: session is expired"));
    });
}

fn canceled_lock_call_leaves_no_key(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        for lease in [1, 2, 3, 4] {
            grant_lease(&connection, lease).await;
        }
        lock(&connection, "job", 1).await.expect("lock");

        enqueue_lock_waiter(&connection, 2).await.reset();
        wait_for_key_event(&connection, EventType::Delete, "job/2").await;

        // A waiter's key is also deleted when its connection closes.
        let other = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let port = server.port();
        let gone = std::thread::spawn(move || {
            other.block_on(async {
                let connection = RawGrpcConnection::open(port)
                    .await
                    .expect("the server accepts connections");
                enqueue_lock_waiter(&connection, 3).await;
            });
        });
        gone.join().expect("the other client");
        wait_for_key_event(&connection, EventType::Delete, "job/3").await;

        // A waiter's key is also deleted when its deadline expires. The deadline is long enough for the key
        // to be written on a busy machine.
        let headers = [("grpc-timeout", "5S")];
        let mut late = connection
            .start_call(LOCK, &headers)
            .await
            .expect("a stream");
        let bytes = prost::Message::encode_to_vec(&lock_request("job", 4));
        late.send_raw(kvorum_e2e::grpc::frame(&bytes), true)
            .expect("sent");
        wait_for_key_event(&connection, EventType::Delete, "job/4").await;
        // Official etcd either returns an error or resets the stream.
        let response: Result<LockResponse, RawGrpcError> = next_response(&mut late).await;
        assert!(response.is_err());

        unlock(&connection, "job/1").await.expect("unlock");
        lock(&connection, "job", 2).await.expect("the lock is free");
    });
}

/// A canceled call must neither leave its key queued nor win the lock, even if the reset races with its put
/// or with an unlock. Official etcd leaks such keys, so this runs only on Kvorum.
///
/// The lock is held meanwhile, because a call that acquired it before the cancellation would keep it.
#[test]
fn immediately_canceled_lock_call_leaves_no_key() {
    const CALLS: i64 = 200;
    const HOLDER: i64 = CALLS + 1;
    const LAST: i64 = CALLS + 2;
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    block_on(async {
        let connection = connect(&server).await;
        for lease in 1..=LAST {
            grant_lease(&connection, lease).await;
        }
        let held = lock(&connection, "job", HOLDER).await.expect("lock");
        for lease in 1..=CALLS {
            let mut call = start_call(&connection, LOCK, &lock_request("job", lease)).await;
            // Cancel at different stages: unsent, in flight and waiting.
            for _ in 0..lease % 4 {
                tokio::task::yield_now().await;
            }
            call.reset();
        }
        let unlock_request = UnlockRequest { key: held.key };
        let unlocked: Result<UnlockResponse, RawGrpcError> =
            connection.call(UNLOCK, &unlock_request).await;
        unlocked.expect("unlock");
        let last = lock(&connection, "job", LAST).await.expect("lock");
        assert_eq!(last.key, format!("job/{LAST:x}"));
    });
}

fn invalid_lock_requests_are_rejected(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let revision = put(&connection, "k", "").await;
        let unlocked = unlock(&connection, "no such key").await;
        assert_eq!(unlocked, Ok(revision));
        let unlocked = unlock(&connection, "").await;
        assert_eq!(unlocked, grpc_error(2, "etcdserver: key is not provided"));
        let locked = lock(&connection, "job", 99).await;
        let expected = grpc_error(2, "etcdserver: requested lease not found");
        assert_eq!(locked, expected);
    });
}
