//! Liveness: each node renews a lease, and a monitor reports the nodes that come and go.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use kvorum_client::{FluentClient, LeaseId};
use kvorum_examples::{connect, follow, lease_ttl_seconds, retry};

#[tokio::main]
async fn main() -> Result<()> {
    let (client, ttl) = (connect()?, lease_ttl_seconds()?);
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [role, name] if role == "beat" => retry(async || beat(&client, name, ttl).await).await,
        [role] if role == "monitor" => monitor(&client).await,
        _ => bail!("usage: heartbeat beat NAME | monitor"),
    }
    Ok(())
}

async fn beat(client: &FluentClient, name: &str, ttl_seconds: i64) -> Result<()> {
    let lease = LeaseId(client.lease_grant(ttl_seconds).await?.id);
    client.put(format!("alive/{name}"), "").lease(lease).await?;
    let mut keeper = client.lease_keep_alive(lease);
    // Do the node's work in this loop: if the work hangs, the heartbeats stop.
    while keeper.next().await?.is_some() {
        println!("beat");
    }
    bail!("lost the heartbeat lease: it expired or was revoked")
}

async fn monitor(client: &FluentClient) {
    let mut previous = BTreeSet::new();
    follow(client, "alive/", |nodes| {
        let current: BTreeSet<_> = nodes.keys().cloned().collect();
        for name in current.difference(&previous) {
            println!("{name} is up");
        }
        for name in previous.difference(&current) {
            println!("{name} is down");
        }
        previous = current;
    })
    .await;
}
