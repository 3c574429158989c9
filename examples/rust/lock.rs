//! A fair lock with a fencing token: waits for its turn, then writes each line of its input to a shared resource.
//!
//! A holder can lose its lease without noticing, for example while it is paused. So the resource remembers the
//! greatest token that it has seen and rejects smaller ones. Here the resource is a key; it could be any database.

use anyhow::{Result, ensure};
use kvorum_client::{CompareResult, FluentClient, Mutex, Session, compare_value};
use kvorum_examples::{connect, lease_ttl_seconds, retry};

#[tokio::main]
async fn main() -> Result<()> {
    let (client, ttl) = (connect()?, lease_ttl_seconds()?);
    let (_session, mutex) = retry(async || {
        let session = Session::open(&client, ttl).await?;
        println!("waiting");
        let mutex = Mutex::lock(&session, "lock").await?;
        Ok((session, mutex))
    })
    .await;
    println!("locked with token {}", mutex.fencing_token());
    // Blocking is harmless here: the session renews its lease on another thread.
    for line in std::io::stdin().lines() {
        write_resource(&client, mutex.fencing_token(), &line?).await?;
    }
    Ok(mutex.unlock().await?)
}

async fn write_resource(client: &FluentClient, token: i64, value: &str) -> Result<()> {
    // Values are compared as bytes, so the numbers need a fixed width.
    let padded = format!("{token:020}");
    let is_stale = compare_value("resource/token", CompareResult::Greater, padded.clone());
    let response = client
        .txn()
        .when(is_stale)
        .or_else(client.put("resource/token", padded))
        .or_else(client.put("resource/value", value))
        .await?;
    ensure!(
        !response.succeeded,
        "write rejected: fencing token {token} is stale"
    );
    println!("wrote {value}");
    Ok(())
}
