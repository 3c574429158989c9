//! The ten tasks of `docs/client.md`, for comparison. They only have to compile.

#![expect(dead_code, reason = "the test own_client_fluent counts their lines")]

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, Error, GetOptions, GetResponse, LockOptions,
    PutOptions, PutResponse, ResignOptions, Txn, TxnOp, WatchOptions, WatchResponse,
};

async fn connect(endpoints: &[String]) -> Result<Client, Error> {
    Client::connect(endpoints, None).await
}

async fn write_key(client: &mut Client) -> Result<PutResponse, Error> {
    client.put("key", "value", None).await
}

async fn read_value(client: &mut Client) -> Result<Option<Vec<u8>>, Error> {
    let response = client.get("key", None).await?;
    Ok(response.kvs().first().map(|kv| kv.value().to_vec()))
}

async fn list_prefix(client: &mut Client) -> Result<GetResponse, Error> {
    let options = GetOptions::new().with_prefix().with_limit(10);
    client.get("dir/", Some(options)).await
}

async fn delete_prefix(client: &mut Client) -> Result<i64, Error> {
    let options = DeleteOptions::new().with_prefix();
    Ok(client.delete("dir/", Some(options)).await?.deleted())
}

async fn compare_and_swap(client: &mut Client) -> Result<bool, Error> {
    let txn = Txn::new().when([Compare::value("key", CompareOp::Equal, "value")]);
    let put = TxnOp::put("key", "new", None);
    Ok(client.txn(txn.and_then([put])).await?.succeeded())
}

async fn watch_prefix(client: &mut Client, start: i64) -> Result<Option<WatchResponse>, Error> {
    let options = WatchOptions::new().with_prefix().with_start_revision(start);
    let mut stream = client.watch("dir/", Some(options)).await?;
    stream.message().await
}

async fn write_expiring_key(client: &mut Client) -> Result<PutResponse, Error> {
    let options = PutOptions::new().with_lease(client.lease_grant(600, None).await?.id());
    client.put("temporary", "value", Some(options)).await
}

async fn hold_lock(client: &mut Client, work: impl Future) -> Result<(), Error> {
    let options = LockOptions::new().with_lease(client.lease_grant(60, None).await?.id());
    let lock = client.lock("lock", Some(options)).await?;
    work.await;
    client.unlock(lock.key()).await.map(drop)
}

async fn become_leader(client: &mut Client, work: impl Future) -> Result<(), Error> {
    let lease = client.lease_grant(60, None).await?.id();
    let mut won = client.campaign("election", "me", lease).await?;
    work.await;
    let options = ResignOptions::new().with_leader(won.take_leader().expect("a leader key"));
    client.resign(Some(options)).await.map(drop)
}
