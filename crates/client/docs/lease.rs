use kvorum_client::{Client, Error};
use kvorum_proto::etcdserverpb::PutRequest;
use kvorum_proto::ids::LeaseId;

/// Writes a key attached to a lease, then renews the lease `renewals` times.
pub async fn register_worker(client: &Client, renewals: usize) -> Result<i64, Error> {
    let lease = client.lease_grant(3).await?.id;
    let put = PutRequest {
        key: "workers/host-1".into(),
        lease,
        ..PutRequest::default()
    };
    client.put(&put).await?;
    let mut keeper = client.lease_keep_alive(LeaseId(lease));
    for _ in 0..renewals {
        // `None` means that the lease has expired and the key has been deleted.
        if keeper.next().await?.is_none() {
            break;
        }
    }
    Ok(lease)
}
