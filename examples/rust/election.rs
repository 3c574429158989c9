//! Leader election: one candidate leads until it loses its lease, and then campaigns again.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use kvorum_client::{Election, Session};
use kvorum_examples::{connect, lease_ttl_seconds, retry};

#[tokio::main]
async fn main() -> Result<()> {
    let name = std::env::args().nth(1).context("usage: election NAME")?;
    let (client, ttl) = (connect()?, lease_ttl_seconds()?);
    retry(async || {
        let mut session = Session::open(&client, ttl).await?;
        println!("campaigning");
        let election = Election::campaign(&session, "election", name.clone()).await?;
        tokio::select! {
            result = lead(&election, &name) => result.context("lost the leadership"),
            () = session.expired() => bail!("lost the leadership"),
        }
    })
    .await;
    Ok(())
}

async fn lead(election: &Election, name: &str) -> Result<()> {
    loop {
        // The lease may have expired unnoticed. The cluster accepts this write only from the current leader.
        election.proclaim(name.to_owned()).await?;
        println!("{name} leads");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
