//! Shared configuration: prints the settings under `config/` at the start and after each change.

use anyhow::Result;
use kvorum_examples::{connect, follow};

#[tokio::main]
async fn main() -> Result<()> {
    follow(&connect()?, "config/", |settings| {
        let pairs: Vec<_> = settings
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        println!("config: [{}]", pairs.join(" "));
    })
    .await;
    Ok(())
}
