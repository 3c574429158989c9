//! Service discovery: backends register under a lease, and a balancer calls the live ones in turn.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::{Result, bail};
use kvorum_client::{FluentClient, Session};
use kvorum_examples::{connect, follow, lease_ttl_seconds, retry};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [role, name] if role == "serve" => serve(&connect()?, name).await?,
        [role] if role == "balance" => balance(&connect()?).await,
        _ => bail!("usage: discovery serve NAME | balance"),
    }
    Ok(())
}

/// Answers each connection with the backend's name.
async fn serve(client: &FluentClient, name: &str) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let key = format!("services/{name}");
    let ttl = lease_ttl_seconds()?;
    let register = retry(async || {
        let mut session = Session::open(client, ttl).await?;
        client.put(&key, &address).lease(session.lease()).await?;
        println!("registered");
        session.expired().await;
        bail!("lost the lease that keeps this service registered")
    });
    let answer = retry(async || {
        loop {
            let (mut connection, _) = listener.accept().await?;
            connection.write_all(name.as_bytes()).await?;
        }
    });
    let ((), ()) = tokio::join!(register, answer);
    Ok(())
}

async fn balance(client: &FluentClient) {
    let addresses = RefCell::new(Vec::new());
    let discover = follow(client, "services/", |backends| {
        addresses.replace(backends.values().cloned().collect());
        let names: Vec<_> = backends.keys().cloned().collect();
        println!("backends: [{}]", names.join(" "));
    });
    let send_requests = async {
        loop {
            let round: Vec<String> = addresses.borrow().clone();
            for address in round {
                // A dead backend stays listed until its lease expires.
                match timeout(Duration::from_secs(2), call(&address)).await {
                    Ok(Ok(name)) => println!("reply from {name}"),
                    _ => println!("skipped {address}"),
                }
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::join!(discover, send_requests);
}

async fn call(address: &str) -> Result<String> {
    let mut connection = TcpStream::connect(address).await?;
    let mut reply = String::new();
    connection.read_to_string(&mut reply).await?;
    Ok(reply)
}
