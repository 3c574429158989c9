use kvorum_client::{Client, Election, Error, Session};

/// Runs `work` as the leader. Returns `false` if leadership was lost before it finished.
pub async fn run_as_leader(client: &Client, work: impl Future<Output = ()>) -> Result<bool, Error> {
    let mut session = Session::open(client, 10).await?;
    let leader = Election::campaign(&session, "scheduler", "host-1").await?;
    tokio::select! {
        () = work => leader.resign().await?,
        () = session.expired() => return Ok(false),
    }
    session.close().await?;
    Ok(true)
}
