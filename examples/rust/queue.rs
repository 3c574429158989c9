//! A FIFO queue: each item goes to one consumer, oldest first. The algorithm is in `src/fifo.rs`.

use anyhow::{Result, bail};
use kvorum_examples::{connect, fifo};

#[tokio::main]
async fn main() -> Result<()> {
    let client = connect()?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [role, items @ ..] if role == "push" => {
            for item in items {
                fifo::push(&client, item).await?;
            }
            Ok(())
        }
        [role] if role == "consume" => loop {
            println!("popped {}", fifo::pop(&client).await?);
        },
        _ => bail!("usage: queue push ITEM... | consume"),
    }
}
