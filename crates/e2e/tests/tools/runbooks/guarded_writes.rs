//! Only the holder of a lock can make a guarded write.

use kvorum_client::{Election, FenceError, FluentClient, Mutex, Session};
use kvorum_e2e::grpc::{LIMIT, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use rustix::process::Signal;

use crate::runbooks::tools::{assert_fails_with, etcdctl, start_kvorum, succeed, wait_for_line};

on_each_server!(
    only_the_holder_writes_with_if_lock,
    fence_ends_with_its_acquisition
);

fn only_the_holder_writes_with_if_lock(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let ctl = |words: &str| etcdctl(&server.endpoint(), words);
    let assert_refused = |key: &str| {
        for write in ["put k stale", "del k"] {
            assert_fails_with(&mut ctl(&format!("{write} --if-lock {key}")), "not held");
            assert_fails_with(ctl(write).env("ETCDCTL_IF_LOCK", key), "not held");
        }
    };
    let holder = BackgroundProcess::spawn(&mut ctl("lock jobs/a --ttl 600"));
    wait_for_line(&holder, "jobs/a/");
    let waiter = BackgroundProcess::spawn(&mut ctl("lock jobs/a --ttl 600"));
    let [first, second]: [String; 2] = server.poll_until("both contenders", || {
        let keys = succeed(&mut ctl("get jobs/ --prefix --sort-by CREATE"));
        Vec::from_iter(keys.split_whitespace().map(str::to_owned))
            .try_into()
            .ok()
    });
    let put = succeed(&mut ctl(&format!("put k first -w json --if-lock {first}")));
    assert!(put.contains("cluster_id"), "{put}");
    assert_refused(&second);

    holder.signal(Signal::STOP);
    succeed(&mut ctl(&first.replace("jobs/a/", "lease revoke ")));
    wait_for_line(&waiter, &second);
    assert_refused(&first);
    let deleted = succeed(&mut ctl(&format!("del k --prev-kv --if-lock {second}")));
    assert_eq!(deleted, "1\nk\nfirst\n");
}

fn fence_ends_with_its_acquisition(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let put = |value: &'static str| PutRequest {
        key: "k".into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let checks = async {
        let client = FluentClient::new([server.endpoint()])?;
        let session = Session::open(&client, 600).await?;
        let lock = Mutex::lock(&session, "lock").await?;
        let earlier = lock.fence();
        lock.unlock().await?;
        // The same session gets the same key again.
        let later = Mutex::lock(&session, "lock").await?.fence();
        assert_eq!(
            earlier.put(&client, put("stale")).await,
            Err(FenceError::NotHeld)
        );
        let leader = Election::campaign(&session, "election", "me")
            .await?
            .fence();
        later.put(&client, put("holder")).await?;
        leader.put(&client, put("leader")).await?;

        client.lease_revoke(session.lease()).await?;
        for fence in [later, leader] {
            let delete = DeleteRangeRequest {
                key: "k".into(),
                ..DeleteRangeRequest::default()
            };
            assert_eq!(
                fence.put(&client, put("stale")).await,
                Err(FenceError::NotHeld)
            );
            assert_eq!(
                fence.delete(&client, delete).await,
                Err(FenceError::NotHeld)
            );
        }
        assert_eq!(client.get("k").value().await?, Some("leader".into()));
        anyhow::Ok(())
    };
    block_on(checks).expect("the calls succeed");
}

#[test]
fn misused_if_lock_never_writes() {
    let server = start_kvorum(&[]);
    let ctl = |words: &str| etcdctl(&server.endpoint(), words);
    for words in ["put k v --if-lock=", "put k v --if-lock jobs/nightly"] {
        assert_fails_with(&mut ctl(words), "$ETCD_LOCK_KEY");
    }
    assert_fails_with(ctl("put k v").env("ETCDCTL_IF_LOCK", ""), "$ETCD_LOCK_KEY");
    let txn = run_to_completion(&mut ctl("txn"), "\nput k v --if-lock a/1\n\n\n", LIMIT);
    assert!(
        txn.stderr.contains("--if-lock does not work in txn"),
        "{txn:?}"
    );
    assert_eq!(succeed(&mut ctl("get k")), "");
}
