//! The packaged service on NFS and on btrfs. The guest is its own NFS server.

use anyhow::{Result, ensure};

use super::guest::Guest;
use super::inputs::Inputs;
use super::ledger::{self, ALL_KEYS, Ledger};
use super::load::Load;
use super::wait::wait_until;

fn run_with_deb(test: fn(&Guest) -> Result<()>) -> Result<()> {
    let Some(inputs) = Inputs::new_or_skip()? else {
        return Ok(());
    };
    let mut guest = Guest::start_with_deb(&inputs)?;
    let outcome = test(&guest);
    guest.explain(outcome)
}

fn write_through_an_outage(guest: &Guest) -> Result<()> {
    const WRITES: usize = 150;
    let (ledger, port) = (Ledger::default(), guest.ports[0]);
    let load = Load::start(&ledger, &[port]);
    load.wait_for_writes(WRITES)?;
    guest.run("systemctl stop nfs-server")?;
    let reply = guest.run("etcdctl put unsynced value || true")?;
    ensure!(reply.contains("Error"), "a put without a disk: {reply}");
    guest.run("systemctl start nfs-server")?;
    load.wait_for_writes(WRITES)?;

    // The server's own copy must be complete, without the client's cache.
    guest.run("systemctl kill --signal KILL kvorum; systemctl stop kvorum")?;
    drop(load);
    guest.run("umount /mnt/data; mount /mnt/data; systemctl start kvorum")?;
    wait_until("the member serves", || ledger::revision(port))?;
    ledger.verify(port, ALL_KEYS)?;
    guest.note(&format!("the member has all {} writes", ledger.count()));
    Ok(())
}

#[test]
fn data_and_backups_on_nfs_outlast_an_outage_of_the_server() -> Result<()> {
    run_with_deb(|guest| {
        guest.run_transcript("nfs-data")?;
        write_through_an_outage(guest)?;
        guest.run_transcript("nfs-snapshots")?;
        guest.run_transcript("nfs-backup")
    })
}

#[test]
fn deploy_knows_that_subvolumes_of_btrfs_share_their_space() -> Result<()> {
    run_with_deb(|guest| guest.run_transcript("btrfs"))
}
