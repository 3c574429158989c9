//! Tests of `--enable-log-rotation`.

use std::fs::{self, File};

use flate2::read::GzDecoder;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;

on_each_server!(full_log_file_is_rotated_and_compressed);

fn full_log_file_is_rotated_and_compressed(subject: ServerUnderTest) {
    let flags = [
        "--enable-log-rotation",
        "--log-outputs=stderr,etcd.log",
        r#"--log-rotation-config-json={"maxsize": 1, "maxbackups": 1, "compress": true, "localtime": true}"#,
    ];
    let Some(mut server) = SingleMemberServer::new_unstarted(subject, &flags) else {
        return;
    };
    let folder = server.data_directory().with_file_name("");
    let old = "1234567\n".repeat(128 * 1024 - 1);
    fs::write(folder.join("etcd.log"), &old).expect("a log file");
    fs::write(folder.join("etcd-2001-01-01T00-00-00.000.log"), "surplus").expect("a backup");
    server.restart();
    let backup = server.poll_until("single compressed backup", || {
        let entries = fs::read_dir(&folder).ok()?.flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut backups: Vec<_> = names.filter(|name| name.starts_with("etcd-")).collect();
        backups.pop().filter(|name| {
            backups.is_empty() && name.ends_with(".log.gz") && !name.starts_with("etcd-2001")
        })
    });
    assert_eq!(backup.len(), "etcd-2001-01-01T00-00-00.000.log.gz".len());
    let backup = GzDecoder::new(File::open(folder.join(backup)).expect("the backup"));
    assert!(std::io::read_to_string(backup).expect("valid gzip") == old);
    server.poll_until("ready line in the new file", || {
        let log = fs::read_to_string(folder.join("etcd.log")).ok()?;
        (log.starts_with('{') && log.contains(subject.ready_log_message())).then_some(())
    });
}
