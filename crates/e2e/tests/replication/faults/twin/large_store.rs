//! Gives founders a store that is older than their log, as in a cluster that has run for a while.
//!
//! Puts would not do: etcd keeps its latest 5,000 entries in memory, and reads up to 10,000 at a start.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::small_disk::SmallDisk;

const VALUE_BYTES: u64 = 64 << 10;

/// Restores `bytes` of values onto the empty disk of a founder. Records a skip if etcd is missing.
pub(super) fn restore(
    cluster: &TestCluster,
    host: usize,
    disk: &SmallDisk,
    initial_cluster: &str,
    bytes: u64,
) -> Option<()> {
    let paths = [
        third_party_file("etcd-3.7.1", "etcdutl")?,
        snapshot_file(bytes)?,
        cluster.data_directory(host),
    ];
    let [etcdutl, snapshot, data] = paths.each_ref().map(|it| it.display());
    let (name, url) = (cluster.member_name(host), cluster.peer_url(host));
    // etcdutl refuses a directory that has `lost+found`.
    disk.change_mounts(&format!(
        "{etcdutl} snapshot restore {snapshot} --data-dir {data}/new --name {name} \
         --initial-cluster {initial_cluster} --initial-advertise-peer-urls {url} >{data}-restore.log 2>&1; \
         mv {data}/new/member {data}; rmdir {data}/new"
    ));
    Some(())
}

/// The file is kept for later runs. etcdctl gives it its name only once it is complete.
fn snapshot_file(bytes: u64) -> Option<PathBuf> {
    static WRITER: Mutex<()> = Mutex::new(());
    let _writer = WRITER.lock().unwrap_or_else(PoisonError::into_inner);
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("twin-store-{bytes}.db"));
    if file.exists() {
        return Some(file);
    }
    let source = TestCluster::start(&[ServerUnderTest::Official371], &["--unsafe-no-fsync"])?;
    block_on(async {
        let connection = RawGrpcConnection::open_at(source.client_address(0)).await;
        let connection = connection.expect("etcd is ready");
        for number in 0..bytes / VALUE_BYTES {
            let key = format!("archive/{number}");
            let put = connection.put_value_of_size(&key, VALUE_BYTES as usize);
            put.await.expect("etcd has no fault");
        }
    });
    source.etcdctl_ok_on(0, &["snapshot", "save", &file.display().to_string()]);
    Some(file)
}
