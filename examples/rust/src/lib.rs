//! Code that the examples share: connecting, retrying and following a prefix.

pub mod fifo;

use std::collections::BTreeMap;
use std::env;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kvorum_client::{EventType, FluentClient};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Creates a client for `ETCD_ENDPOINTS`. Its calls wait out a failover, and it may send a write twice, so every
/// write in the examples is safe to repeat.
pub fn connect() -> Result<FluentClient> {
    let endpoints = env::var("ETCD_ENDPOINTS").unwrap_or("127.0.0.1:2379".into());
    Ok(FluentClient::new(endpoints.split(','))?.with_write_retries())
}

/// Returns `LEASE_TTL`: how long a silent process counts as alive.
pub fn lease_ttl_seconds() -> Result<i64> {
    let seconds = env::var("LEASE_TTL").unwrap_or("5".into());
    seconds
        .parse()
        .context("LEASE_TTL must be a whole number of seconds")
}

/// Runs `attempt` until it succeeds.
pub async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> T {
    loop {
        match attempt().await {
            Ok(output) => return output,
            Err(error) => eprintln!("{error:#}; retrying"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Calls `on_change` with all keys under `prefix` (without the prefix), now and after each change. Never returns.
pub async fn follow(
    client: &FluentClient,
    prefix: &str,
    mut on_change: impl FnMut(&BTreeMap<String, String>),
) {
    // A member that is cut off from the leader ends the watch instead of staying silent.
    let client = client.with_require_leader();
    // Reading everything again also recovers from a compaction of missed events.
    retry(async || {
        let response = client.get(prefix).prefix().await?;
        let mut entries = BTreeMap::new();
        for kv in response.kvs {
            entries.insert(text(&kv.key[prefix.len()..]), text(&kv.value));
        }
        on_change(&entries);

        let next = response.header.unwrap_or_default().revision + 1;
        let mut watcher = client.watch(prefix).prefix().from_revision(next).await?;
        while let Some(response) = watcher.next().await? {
            for event in response.events {
                let Some(kv) = &event.kv else { continue };
                let name = text(&kv.key[prefix.len()..]);
                match event.r#type() {
                    EventType::Put => entries.insert(name, text(&kv.value)),
                    EventType::Delete => entries.remove(&name),
                };
            }
            on_change(&entries);
        }
        bail!("the watch on the key prefix ended unexpectedly")
    })
    .await
}

/// Waits until a key under `prefix` may have changed after `revision`. The caller must read the keys again.
pub async fn wait_for_change(client: &FluentClient, prefix: &str, revision: i64) {
    let watch = client.with_require_leader().watch(prefix).prefix();
    let change = async { watch.from_revision(revision + 1).await?.next().await };
    if change.await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Decodes a key or value for display.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
