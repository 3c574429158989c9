//! Lets official etcd write the data that the members in the guest take over, and a snapshot of it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::official::download_snapshot_bytes;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;

use super::ledger::{self, Ledger};
use super::wait::{self, wait_until};

/// The current values are full of this byte. A takeover, a compaction and a restore each write them anew.
pub(super) const LIVE_FILLER: u8 = b'K';
/// The values that they have replaced are full of this one.
pub(super) const HISTORY_FILLER: u8 = b'h';
/// Half of the store is history, so a compaction is followed by a merge, which syncs three times for 3 MiB.
const KEYS: usize = 100;
const VALUE_BYTES: usize = 32 << 10;

pub(super) struct EtcdData {
    pub(super) writes: Ledger,
    /// The members' peer ports on 127.0.0.1, which they keep in the guest.
    pub(super) peer_ports: Vec<u16>,
}

impl EtcdData {
    /// Writes the data directories `m0`, `m1` and so on, and `backup.db`, to `folder`. Returns `None` without etcd.
    pub(super) fn write_or_skip(folder: &Path, members: usize) -> Result<Option<Self>> {
        let Some(etcd) = ServerUnderTest::Official371.etcd_binary() else {
            return Ok(None);
        };
        let [ports, peer_ports] =
            [(); 2].map(|()| Vec::from_iter((0..members).map(|_| free_port())));
        let writes = Ledger::default();
        let data = Self { writes, peer_ports };
        let start = |member: usize| {
            let mut command = Command::new(&etcd);
            command.args(data.flags(member, ("127.0.0.1", ports[member])).split(' '));
            let directory = folder.join(format!("m{member}"));
            BackgroundProcess::spawn(command.arg("--data-dir").arg(directory))
        };
        let processes = Vec::from_iter((0..members).map(start));
        for process in &processes {
            // etcd cannot save a snapshot in its own release's format before this.
            process.wait_for_output_line("updated storage version", 0, wait::LIMIT);
        }
        wait_until("etcd serves", || ledger::revision(ports[0]))?;
        block_on(data.put_keys(ports[0]))?;
        let snapshot = block_on(download_snapshot_bytes(ports[0]))?;
        fs::write(folder.join("backup.db"), snapshot)?;
        for mut process in processes {
            process.terminate();
            process.wait_exit(wait::LIMIT);
        }
        Ok(Some(data))
    }

    /// The flags that etcd and Kvorum have in common.
    pub(super) fn flags(&self, member: usize, (address, port): (&str, u16)) -> String {
        let peer_url = |member: usize| format!("http://127.0.0.1:{}", self.peer_ports[member]);
        let cluster = (0..self.peer_ports.len()).map(|it| format!("m{it}={}", peer_url(it)));
        let (cluster, peer) = (Vec::from_iter(cluster).join(","), peer_url(member));
        format!(
            "--name=m{member} --initial-cluster={cluster} --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} \
             --listen-client-urls=http://{address}:{port} --advertise-client-urls=http://{address}:{port}"
        )
    }

    async fn put_keys(&self, port: u16) -> Result<()> {
        let etcd = RawGrpcConnection::open(port).await?;
        for number in 0..KEYS {
            for filler in [HISTORY_FILLER, LIVE_FILLER] {
                let key = format!("/etcd/{number}");
                self.writes.put(&etcd, key, (filler, VALUE_BYTES)).await?;
            }
        }
        // An append rewrites the last block of the WAL, so that block must not look like the work of a takeover.
        let last = "/etcd/last".to_owned();
        self.writes.put(&etcd, last, (b'.', VALUE_BYTES)).await
    }
}
