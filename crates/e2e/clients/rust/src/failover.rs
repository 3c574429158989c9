//! Holds a lock and a watch over TLS as a user; see `tests/client_tls/libraries.rs`.
//!
//! The library renews tokens; the application resumes the watch after an error.

use std::fs::read;
use std::time::Duration;

use etcd_client::{
    Certificate, Client, ConnectOptions, Error, Identity, LockOptions, TlsOptions, WatchOptions,
};

pub async fn run(endpoints: Vec<String>) -> Result<(), Error> {
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")?))
        .identity(Identity::from_pem(read("client.pem")?, read("client.key")?));
    let options = ConnectOptions::new()
        .with_tls(tls)
        .with_user("app", "secret")
        .with_auto_token_refresh(true);
    let mut client = Client::connect(endpoints, Some(options)).await?;
    let lease = client.lease_grant(600, None).await?.id();
    let on_lease = LockOptions::new().with_lease(lease);
    let lock = client.lock("/locks/rust", Some(on_lease)).await?;
    println!("ready");
    let mut revision = 1;
    loop {
        let ended = follow(&mut client, lock.key(), lease, &mut revision).await;
        eprintln!("{ended:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn follow(
    client: &mut Client,
    lock: &[u8],
    lease: i64,
    revision: &mut i64,
) -> Result<(), Error> {
    let from = WatchOptions::new().with_start_revision(*revision);
    let mut stream = client.watch("/events", Some(from)).await?;
    while let Some(message) = stream.message().await? {
        if message.canceled() {
            return client.refresh_token().await;
        }
        for pair in message.events().iter().filter_map(|event| event.kv()) {
            let held = client.get(lock, None).await?.count() == 1;
            let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
            keeper.keep_alive().await?;
            let ttl = answers.message().await?.map_or(0, |answer| answer.ttl());
            println!("{}: ttl {ttl}, lock held {held}", pair.value_str()?);
            *revision = pair.mod_revision() + 1;
        }
    }
    Ok(())
}
