use kvorum_client::{Client, Error};

/// Downloads a snapshot from the client's single endpoint. `on_progress` receives the number of bytes
/// remaining.
pub async fn download_snapshot(
    client: &Client,
    mut on_progress: impl FnMut(u64),
) -> Result<Vec<u8>, Error> {
    let mut snapshot = client.snapshot().await?;
    let mut file = Vec::new();
    while let Some(bytes) = snapshot.next().await? {
        file.extend_from_slice(&bytes);
        on_progress(snapshot.remaining_bytes());
    }
    Ok(file)
}
