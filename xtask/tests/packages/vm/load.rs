//! Clients that write new keys in the background, whatever happens to the members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use anyhow::{Result, ensure};
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};

use super::ledger::Ledger;
use super::wait::{PAUSE, wait_until};

/// The values of the load are full of this byte.
pub(super) const FILLER: u8 = b'w';
/// Each value covers a whole sector, so that a disk recognizes it.
const VALUE_BYTES: usize = 1100;
const CLIENTS: usize = 6;

/// A write that has failed may still happen, so no key is used twice.
static NEXT_KEY: AtomicU64 = AtomicU64::new(0);

/// Dropping it stops the clients, and waits for their last replies.
pub(super) struct Load {
    ledger: Ledger,
    is_stopping: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    pub(super) fn start(ledger: &Ledger, ports: &[u16]) -> Self {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let start_client = |&port| {
            let (ledger, is_stopping) = (ledger.clone(), Arc::clone(&is_stopping));
            thread::spawn(move || {
                while block_on(write(&ledger, port, &is_stopping)).is_err()
                    && !is_stopping.load(Ordering::Relaxed)
                {
                    thread::sleep(PAUSE);
                }
            })
        };
        let clients = Vec::from_iter(ports.iter().cycle().take(CLIENTS).map(start_client));
        Self {
            ledger: ledger.clone(),
            is_stopping,
            clients,
        }
    }

    /// Waits until this many further writes are acknowledged.
    pub(super) fn wait_for_writes(&self, count: usize) -> Result<()> {
        let goal = self.ledger.count() + count;
        wait_until("the load has made its writes", || {
            let missing = goal.saturating_sub(self.ledger.count());
            ensure!(missing == 0, "{missing} of {count} writes are missing");
            Ok(())
        })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("a client has panicked");
        }
    }
}

async fn write(ledger: &Ledger, port: u16, is_stopping: &AtomicBool) -> Result<()> {
    let member = RawGrpcConnection::open(port).await?;
    while !is_stopping.load(Ordering::Relaxed) {
        let key = format!("/load/{}", NEXT_KEY.fetch_add(1, Ordering::Relaxed));
        ledger.put(&member, key, (FILLER, VALUE_BYTES)).await?;
    }
    Ok(())
}
