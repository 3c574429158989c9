use kvorum_client::{Client, Error, Mutex, Session};

/// Runs `work` while holding a distributed lock.
pub async fn run_with_lock<T>(client: &Client, work: impl Future<Output = T>) -> Result<T, Error> {
    let session = Session::open(client, 10).await?;
    let lock = Mutex::lock(&session, "jobs/backup").await?;
    let output = work.await;
    lock.unlock().await?;
    session.close().await?;
    Ok(output)
}
