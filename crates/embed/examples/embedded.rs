//! Counts its own runs in a member that it embeds. The argument is the data directory.

#![allow(clippy::print_stdout)] // An example.

use kvorum_client::FluentClient;
use kvorum_embed::Server;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args_os().nth(1).ok_or("usage: embedded DIR")?;
    let server = Server::builder().data_dir(directory).free_ports().start()?;
    server.ready().await?;

    let client = FluentClient::new(server.client_urls())?;
    client.put("runs", "").await?;
    println!("run {}", client.get("runs").await?.kvs[0].version);

    server.shutdown();
    Ok(())
}
