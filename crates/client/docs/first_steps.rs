use kvorum_client::{Error, FluentClient};

/// Starts a watch, writes a key, reads it back and receives the event.
pub async fn put_get_and_watch(endpoints: &[&str]) -> Result<Vec<String>, Error> {
    let client = FluentClient::new(endpoints)?;
    let mut watcher = client.watch("config/").prefix().await?;
    client.put("config/color", "blue").await?;
    let mut seen = Vec::new();
    for kv in client.get("config/").prefix().await?.kvs {
        seen.push(format!("read {:?} = {:?}", kv.key, kv.value));
    }
    if let Some(response) = watcher.next().await? {
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            seen.push(format!("saw {:?} = {:?}", kv.key, kv.value));
        }
    }
    Ok(seen)
}
