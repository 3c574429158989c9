//! A queue that starts when a condition is met: waits until COUNT items are queued, then consumes them in order.

use anyhow::{Context, Result};
use kvorum_examples::{connect, fifo, wait_for_change};

#[tokio::main]
async fn main() -> Result<()> {
    let count = std::env::args().nth(1).and_then(|count| count.parse().ok());
    let count: i64 = count.context("usage: gated_queue COUNT")?;
    let client = connect()?;
    loop {
        let queued = client.get(fifo::ITEMS).prefix().count_only().await?;
        if queued.count >= count {
            break;
        }
        println!("waiting: {} of {count}", queued.count);
        let revision = queued.header.unwrap_or_default().revision;
        wait_for_change(&client, fifo::ITEMS, revision).await;
    }
    for _ in 0..count {
        println!("popped {}", fifo::pop(&client).await?);
    }
    Ok(())
}
