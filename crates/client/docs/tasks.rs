//! Example code for the ten common client tasks in `docs/client.md`.

use bytes::Bytes;
use kvorum_client::{
    CompareResult, Election, Error, FluentClient, LeaseId, Mutex, Session, compare_value,
};
use kvorum_proto::etcdserverpb::{PutResponse, RangeResponse, WatchResponse};

pub fn connect(endpoints: &[String]) -> Result<FluentClient, Error> {
    FluentClient::new(endpoints)
}

pub async fn write_key(client: &FluentClient) -> Result<PutResponse, Error> {
    client.put("key", "value").await
}

pub async fn read_value(client: &FluentClient) -> Result<Option<Bytes>, Error> {
    client.get("key").value().await
}

pub async fn list_prefix(client: &FluentClient) -> Result<RangeResponse, Error> {
    client.get("dir/").prefix().limit(10).await
}

pub async fn delete_prefix(client: &FluentClient) -> Result<i64, Error> {
    Ok(client.delete("dir/").prefix().await?.deleted)
}

pub async fn compare_and_swap(client: &FluentClient) -> Result<bool, Error> {
    let unchanged = compare_value("key", CompareResult::Equal, "value");
    let put = client.put("key", "new");
    Ok(client.txn().when(unchanged).and_then(put).await?.succeeded)
}

pub async fn watch_prefix(
    client: &FluentClient,
    start: i64,
) -> Result<Option<WatchResponse>, Error> {
    let mut watcher = client.watch("dir/").prefix().from_revision(start).await?;
    watcher.next().await
}

pub async fn write_expiring_key(client: &FluentClient) -> Result<PutResponse, Error> {
    let lease = LeaseId(client.lease_grant(600).await?.id);
    client.put("temporary", "value").lease(lease).await
}

pub async fn hold_lock(client: &FluentClient, work: impl Future) -> Result<(), Error> {
    let session = Session::open(client, 60).await?;
    let mutex = Mutex::lock(&session, "lock").await?;
    work.await;
    mutex.unlock().await
}

pub async fn become_leader(client: &FluentClient, work: impl Future) -> Result<(), Error> {
    let session = Session::open(client, 60).await?;
    let election = Election::campaign(&session, "election", "me").await?;
    work.await;
    election.resign().await
}
