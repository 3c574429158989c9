//! Rows of `etcdutl`, and the restart of a member. They need the store of `history`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::etcdctl::write_snapshot;
use super::history::{self, VERSIONS};
use super::row::{Row, Trial, time};
use super::tool::{Tool, copy_floor, expect_output, run_tool, snapshot_path, start_floor};
use crate::api;
use crate::floor::copy::copy_durably;
use crate::servers::{LocalCluster, LocalClusterConfig};
use crate::suite::backup;
use crate::suite::waits::{Fingerprint, list_files};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "etcdutl-snapshot-status",
        "`snapshot status` of {keys} keys with five versions",
        |it| {
            let revision = history::revision_of(it.input, VERSIONS);
            let expected = format!("\"revision\":{revision},\"totalKey\":{},", it.input.keys);
            expect_output(
                it.servers,
                "etcdutl snapshot status {snapshot} -w json",
                &expected,
                1,
            )
        },
    ),
    Row::new(
        "etcdutl-hashkv",
        "`hashkv` of {keys} keys with five versions",
        hash_file,
    ),
    Row::new(
        "etcdutl-restore",
        "`snapshot restore` of {keys} keys with five versions",
        |it| {
            let original = Fingerprint::read(it.servers, 0)?;
            restore(
                it.servers.setup.clone(),
                &snapshot_path(it.servers),
                &original,
            )
        },
    )
    .with_floor(|it| copy_floor(it.servers)),
    Row::new(
        "etcdutl-defrag",
        "`defrag` of {keys} keys with five versions",
        |it| {
            while_stopped(it, |it| {
                Ok(run_tool(it.servers, "etcdutl defrag --data-dir {data}")?.took)
            })
        },
    ),
    Row::new(
        "etcdutl-snapshot-save",
        "`snapshot save` of a directory with {keys} keys in five versions",
        |it| {
            while_stopped(it, |it| {
                write_snapshot(
                    it,
                    "etcdutl snapshot save {dir}/written.db --data-dir {data}",
                )
            })
        },
    )
    .only_beside_floor(|it| copy_floor(it.servers)),
    Row::new(
        "etcdutl-backup-export",
        "`backup export` of {keys} keys with five versions",
        |it| {
            back_up_once(it.servers)?;
            write_snapshot(
                it,
                "etcdutl backup export file://{dir}/backup --output {dir}/written.db",
            )
        },
    )
    .only_beside_floor(|it| copy_floor(it.servers)),
    Row::new(
        "etcdutl-backup-verify",
        "`backup verify` of {keys} keys with five versions",
        |it| read_backup(it, "verify"),
    )
    .only_beside_floor(|it| copy_floor(it.servers)),
    Row::new("etcdutl-backup-list", "`backup list`", |it| {
        read_backup(it, "list")
    })
    .only_beside_floor(|it| start_floor(it.servers))
    .only_small(),
    Row::new("etcdutl-init", "`init` of three members", init)
        .only_beside_floor(init_floor)
        .only_small(),
    Row::new(
        "server-restart",
        "restart with {keys} keys in five versions",
        |it| {
            it.servers.stop_gracefully(0)?;
            restart(it)
        },
    ),
];

/// etcd's tool opens the file for writing, so each run gets a copy.
fn hash_file(trial: &mut Trial<'_>) -> Result<Duration> {
    copy_durably(
        &[snapshot_path(trial.servers)],
        &trial.servers.directory().join("hashed.db"),
    )?;
    expect_output(
        trial.servers,
        "etcdutl hashkv {dir}/hashed.db",
        &history::hash(trial.input).to_string(),
        1,
    )
}

/// Times the restore of a new member's directory, and then checks what that member serves.
pub(super) fn restore(
    setup: LocalClusterConfig,
    snapshot: &Path,
    original: &Fingerprint,
) -> Result<Duration> {
    let mut servers = LocalCluster::start(setup)?;
    servers.wipe(0)?;
    let mut tool = Tool::new(&servers, "etcdutl snapshot restore")?;
    tool.command.arg(snapshot).args(servers.restore_flags(0));
    rustix::fs::sync();
    let took = tool.run()?.took;
    servers.restart_and_time_first_read(0)?;
    original.verify("restore", &servers, 0).map(|()| took)
}

fn while_stopped(
    trial: &mut Trial<'_>,
    task: fn(&mut Trial<'_>) -> Result<Duration>,
) -> Result<Duration> {
    trial.servers.stop_gracefully(0)?;
    let took = task(trial)?;
    restart(trial).map(|_| took)
}

fn restart(trial: &mut Trial<'_>) -> Result<Duration> {
    let restarted = time(|| trial.servers.restart_and_time_first_read(0))?;
    let hash = api::hash_kv(&trial.servers.endpoint(0))?;
    restarted.verify(|_| hash == history::hash(trial.input))
}

/// Has the member write a base to `{dir}/backup`, and then runs it without a backup again.
fn back_up_once(servers: &mut LocalCluster) -> Result<()> {
    let folder = std::path::absolute(servers.directory().join("backup"))?;
    if !folder.exists() {
        servers.add_flag(format!("--kvorum-backup-url=file://{}", folder.display()));
        backup::restart(servers)?;
        backup::wait_until_shipped(servers)?;
        servers.setup.flags.pop();
        backup::restart(servers)?;
    }
    Ok(())
}

fn read_backup(trial: &mut Trial<'_>, command: &str) -> Result<Duration> {
    back_up_once(trial.servers)?;
    let revision = history::revision_of(trial.input, VERSIONS).to_string();
    let output = run_tool(
        trial.servers,
        &format!("etcdutl backup {command} file://{{dir}}/backup"),
    )?;
    output.verify(|text| {
        text.split(|it: char| !it.is_ascii_alphanumeric())
            .any(|word| word == revision)
    })
}

fn init(trial: &mut Trial<'_>) -> Result<Duration> {
    let folder = trial.servers.directory().join("tls");
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    let words = "etcdutl init --dir {dir}/tls m1=127.0.0.1 m2=127.0.0.2 m3=127.0.0.3";
    run_tool(trial.servers, words)?.verify(|_| folder.join("members/m3/kvorum.env").exists())
}

/// Writes each file that `init` has left durably.
fn init_floor(trial: &mut Trial<'_>) -> Result<Duration> {
    let directory = trial.servers.directory();
    let files = list_files(&directory.join("tls"))?;
    let copied = time(|| {
        files
            .chunks(1)
            .try_for_each(|file| copy_durably(file, &directory.join("copy")))
    })?;
    Ok(start_floor(trial.servers)? + copied.took)
}
