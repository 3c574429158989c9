//! Rows of `etcdctl`. Each server is called by its own release of the tool.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::caller::{Timed, prefix_range, prefix_watcher};
use super::grpc_reads;
use super::grpc_writes::{batch_pairs, count_keys, revoke, verify_put, write_batch};
use super::history::{self, DELETED_KEY, VERSIONS, all_keys, all_keys_at, only_keys};
use super::row::{Row, TXN_OPERATIONS_MAX, Trial, time, unused_prefix};
use super::tool::{Tool, download_floor, expect_output, read_floor, run_tool, start_floor};
use crate::keys::PREFIX;

/// The default of `--max-txn-ops` in `import` and `undo`.
const TOOL_TXN_OPERATIONS: u64 = 128;

/// These need the store of `history`.
pub(super) const READS: &[Row] = &[
    Row::new("etcdctl-get", "`get` of one of {keys} keys", |it| {
        get_one(it, "")
    }),
    Row::new(
        "etcdctl-get-prefix",
        "`get --prefix` of {keys} keys",
        |it| list(it, "get --prefix /bench/"),
    ),
    Row::new(
        "etcdctl-get-fields",
        "`get -w fields` of {keys} keys",
        |it| list(it, "get --prefix /bench/ -w fields"),
    ),
    Row::new(
        "etcdctl-get-protobuf",
        "`get -w protobuf` of {keys} keys",
        |it| list(it, "get --prefix /bench/ -w protobuf"),
    ),
    Row::new(
        "etcdctl-get-json",
        "`get -w json` of {keys} keys",
        list_as_json,
    ),
    Row::new(
        "etcdctl-get-keys-only",
        "`get --keys-only` of {keys} keys",
        |it| {
            expect_output(
                it.servers,
                "etcdctl get --prefix /bench/ --keys-only",
                PREFIX,
                it.input.keys,
            )
        },
    ),
    Row::new("etcdctl-watch", "`watch` of {keys} past events", watch),
    Row::new(
        "etcdctl-endpoint-status",
        "`endpoint status` with {keys} keys",
        |it| {
            let revision = format!("\"revision\":{},", history::revision_of(it.input, VERSIONS));
            expect_output(it.servers, "etcdctl endpoint status -w json", &revision, 1)
        },
    ),
    Row::new(
        "etcdctl-endpoint-health",
        "`endpoint health` with {keys} keys",
        |it| expect_output(it.servers, "etcdctl endpoint health", "is healthy", 1),
    ),
    Row::new(
        "etcdctl-endpoint-hashkv",
        "`endpoint hashkv` of {keys} keys with five versions",
        |it| {
            expect_output(
                it.servers,
                "etcdctl endpoint hashkv",
                &history::hash(it.input).to_string(),
                1,
            )
        },
    ),
    Row::new("etcdctl-member-list", "`member list`", |it| {
        expect_output(it.servers, "etcdctl member list", "started", 1)
    })
    .only_small(),
    Row::new(
        "etcdctl-snapshot-save",
        "`snapshot save` of {keys} keys with five versions",
        |it| write_snapshot(it, "etcdctl snapshot save {dir}/written.db"),
    ),
    Row::new("etcdctl-status", "`status` with {keys} keys", |it| {
        expect_output(it.servers, "etcdctl status", "leader", 1)
    })
    .only_beside_floor(status_floor),
    Row::new("etcdctl-doctor", "`doctor` with {keys} keys", doctor).only_beside_floor(status_floor),
    Row::new("etcdctl-du", "`du` of {keys} keys", |it| du(it, "")).only_beside_floor(keys_floor),
    Row::new("etcdctl-export", "`export` of {keys} keys", |it| {
        list(it, "export /bench/")
    })
    .only_beside_floor(|it| download_floor(it.servers, &[all_keys()])),
    Row::new("etcdctl-history", "`history` of one of {keys} keys", |it| {
        expect_output(
            it.servers,
            &format!("etcdctl history {}", history::key(0)),
            " put ",
            VERSIONS,
        )
    })
    .only_beside_floor(|it| download_floor(it.servers, &[history::one_key(0)])),
    Row::new(
        "etcdctl-history-prefix",
        "`history --prefix` of {keys} keys",
        |it| {
            expect_output(
                it.servers,
                "etcdctl history --prefix /bench/ --limit 10",
                " put ",
                10,
            )
        },
    )
    .only_beside_floor(keys_floor),
    Row::new(
        "etcdctl-history-deletes",
        "`history --prefix --deletes` of {keys} keys",
        |it| {
            expect_output(
                it.servers,
                "etcdctl history --prefix /bench/ --deletes",
                DELETED_KEY,
                1,
            )
        },
    )
    .only_beside_floor(keys_floor),
    Row::new("etcdctl-diff", "`diff` of {keys} changed keys", diff).only_beside_floor(|it| {
        download_floor(it.servers, &[all_keys_at(it.input, 1), all_keys()])
    }),
    Row::new(
        "etcdctl-get-from",
        "`get --from` a snapshot of {keys} keys with five versions",
        |it| get_one(it, " --from {snapshot}"),
    )
    .only_beside_floor(|it| read_floor(it.servers)),
    Row::new(
        "etcdctl-du-from",
        "`du --from` a snapshot of {keys} keys with five versions",
        |it| du(it, " --from {snapshot}"),
    )
    .only_beside_floor(|it| read_floor(it.servers)),
    Row::new(
        "etcdctl-defrag",
        "`defrag` of {keys} keys with five versions",
        |it| expect_output(it.servers, "etcdctl defrag", "Finished defragmenting", 1),
    ),
];

pub(super) const WRITES: &[Row] = &[
    Row::new("etcdctl-put", "`put` of {bytes} B", put),
    Row::new("etcdctl-txn", "`txn` of {operations} puts", txn),
    Row::new(
        "etcdctl-del",
        "`del --prefix --prev-kv` of {batch} keys",
        |it| {
            write_batch(it, 0)?;
            expect_output(
                it.servers,
                &format!("etcdctl del --prefix --prev-kv {}", it.prefix),
                &it.prefix,
                it.input.batch,
            )
        },
    ),
    Row::new("etcdctl-lease-grant", "`lease grant`", grant_lease).only_small(),
    Row::new("etcdctl-lock", "`lock` around a command", |it| {
        expect_output(
            it.servers,
            &format!("etcdctl lock {} /bin/echo held", it.prefix),
            "held",
            1,
        )
    })
    .only_small(),
    Row::new(
        "etcdctl-make-mirror",
        "`make-mirror` of {operations} keys",
        make_mirror,
    ),
    Row::new("etcdctl-import", "`import` of {batch} keys", import)
        .only_beside_floor(|it| Ok(start_floor(it.servers)? + write_floor(it)?)),
    Row::new(
        "etcdctl-undo",
        "`undo --confirm` of {batch} deleted keys",
        undo,
    )
    .only_beside_floor(|it| {
        Ok(download_floor(it.servers, &[prefix_range(&it.prefix)])? + write_floor(it)?)
    }),
];

fn get_one(trial: &mut Trial<'_>, flags: &str) -> Result<Duration> {
    let number = grpc_reads::scattered_key_number(trial);
    let words = format!("etcdctl get {}{flags}", history::key(number));
    expect_output(trial.servers, &words, &history::value(number, VERSIONS), 1)
}

/// The output must have every key, and the last value.
fn list(trial: &mut Trial<'_>, words: &str) -> Result<Duration> {
    let keys = trial.input.keys;
    run_tool(trial.servers, &format!("etcdctl {words}"))?.verify(|text| {
        text.matches(PREFIX).count() as u64 == keys
            && text.contains(&history::value(keys - 1, VERSIONS))
    })
}

fn list_as_json(trial: &mut Trial<'_>) -> Result<Duration> {
    let keys = trial.input.keys;
    let last_value = BASE64_STANDARD.encode(history::value(keys - 1, VERSIONS));
    let listed = run_tool(trial.servers, "etcdctl get --prefix /bench/ -w json")?;
    listed
        .verify(|text| text.matches("\"key\"").count() as u64 == keys && text.contains(&last_value))
}

/// Each event has three lines: its type, key and value.
fn watch(trial: &mut Trial<'_>) -> Result<Duration> {
    let (keys, revision) = (
        trial.input.keys,
        history::start_of_last_version(trial.input),
    );
    let tool = Tool::new(
        trial.servers,
        &format!("etcdctl watch --prefix /bench/ --rev {revision}"),
    )?;
    let mut running = None;
    let lines = time(|| running.insert(tool.spawn()?).read_lines(3 * keys))?;
    lines.verify(|lines| {
        lines
            .iter()
            .skip(2)
            .step_by(3)
            .cloned()
            .eq((0..keys).map(|it| history::value(it, VERSIONS)))
    })
}

/// Times a tool that writes the store of `history` to `{dir}/written.db`.
pub(super) fn write_snapshot(trial: &mut Trial<'_>, words: &str) -> Result<Duration> {
    let (saved, path) = (
        run_tool(trial.servers, words)?,
        trial.servers.directory().join("written.db"),
    );
    let file = fs::read(&path)?;
    fs::remove_file(path)?;
    saved.verify(|_| history::is_snapshot(&file, trial.input))
}

fn doctor(trial: &mut Trial<'_>) -> Result<Duration> {
    let examined = Tool::new(trial.servers, "etcdctl doctor -w json")?
        .with_findings()
        .run()?;
    examined.verify(|text| text.contains("\"passed\":[\""))
}

fn du(trial: &mut Trial<'_>, flags: &str) -> Result<Duration> {
    let counted = run_tool(trial.servers, &format!("etcdctl du /bench/{flags}"))?;
    counted.verify(|text| total_keys(text) == Some(trial.input.keys))
}

/// The number of keys in the last row of the output of `du`.
pub(super) fn total_keys(output: &str) -> Option<u64> {
    let total = output.lines().find(|line| line.ends_with("in total"))?;
    total
        .split_whitespace()
        .next()?
        .replace(',', "")
        .parse()
        .ok()
}

fn diff(trial: &mut Trial<'_>) -> Result<Duration> {
    let words = format!(
        "etcdctl diff {} --prefix /bench/",
        history::revision_of(trial.input, 1)
    );
    let changes = Tool::new(trial.servers, &words)?.with_findings().run()?;
    changes.verify(|text| text.matches("~ /bench/").count() as u64 == trial.input.keys)
}

fn status_floor(trial: &mut Trial<'_>) -> Result<Duration> {
    let metrics = trial.caller.request("GET /metrics", "")?.took;
    Ok(start_floor(trial.servers)? + grpc_reads::status(trial)? + metrics)
}

/// For a command that must visit every key, but needs no value.
fn keys_floor(trial: &mut Trial<'_>) -> Result<Duration> {
    download_floor(trial.servers, &[only_keys()])
}

/// The transactions that a tool needs to write a batch.
fn write_floor(trial: &mut Trial<'_>) -> Result<Duration> {
    let prefix = unused_prefix();
    Ok(trial
        .direct
        .write(
            batch_pairs(&prefix, trial.input.batch),
            TOOL_TXN_OPERATIONS,
            0,
        )?
        .took)
}

fn run_with_input(
    trial: &Trial<'_>,
    words: &str,
    input: impl AsRef<[u8]>,
) -> Result<Timed<String>> {
    let path = trial.servers.directory().join("input");
    fs::write(&path, input)?;
    let mut tool = Tool::new(trial.servers, words)?;
    tool.command.stdin(File::open(path)?);
    tool.run()
}

fn put(trial: &mut Trial<'_>) -> Result<Duration> {
    let took = run_with_input(
        trial,
        &format!("etcdctl put {}", trial.prefix),
        trial.input.value(),
    )?
    .took;
    verify_put(trial, took)
}

fn batch_lines(prefix: &str, count: u64, line: impl Fn(&str, &str) -> String) -> String {
    let pairs = batch_pairs(prefix, count);
    pairs
        .map(|(key, value)| {
            line(
                &String::from_utf8_lossy(&key),
                &String::from_utf8_lossy(&value),
            ) + "\n"
        })
        .collect()
}

fn txn(trial: &mut Trial<'_>) -> Result<Duration> {
    let count = trial.input.operations();
    let puts = batch_lines(&trial.prefix, count, |key, value| {
        format!("put {key} {value}")
    });
    let done = run_with_input(trial, "etcdctl txn", format!("\n{puts}\n\n"))?;
    done.verify(|text| text.starts_with("SUCCESS") && text.matches("OK").count() as u64 == count)
}

fn grant_lease(trial: &mut Trial<'_>) -> Result<Duration> {
    let granted = run_tool(trial.servers, "etcdctl lease grant 3600")?;
    let id = granted
        .value
        .split(' ')
        .nth(1)
        .context("`lease grant` printed no ID")?;
    revoke(&mut trial.direct, i64::from_str_radix(id, 16)?)?;
    granted.verify(|text| text.contains("granted with TTL(3600s)"))
}

/// Mirrors into the same cluster, until a watcher has seen every copy.
fn make_mirror(trial: &mut Trial<'_>) -> Result<Duration> {
    let (count, destination) = (trial.input.operations(), unused_prefix());
    trial
        .direct
        .write(batch_pairs(&trial.prefix, count), TXN_OPERATIONS_MAX, 0)?;
    let mut watcher = trial.direct.another();
    watcher.create_watchers(vec![prefix_watcher(&destination, 0)])?;
    let (source, address) = (&trial.prefix, watcher.endpoint.address);
    let words =
        format!("etcdctl make-mirror --prefix {source} --dest-prefix {destination} {address}");
    let (tool, mut running) = (Tool::new(trial.servers, &words)?, None);
    let mut copies = time(|| {
        running = Some(tool.spawn()?);
        Ok(watcher.receive_events(None, count)?.value)
    })?;
    copies.value.sort_by(|one, other| one.key.cmp(&other.key));
    copies.verify(|kvs| {
        kvs.iter()
            .map(|kv| (kv.key.to_vec(), kv.value.to_vec()))
            .eq(batch_pairs(&destination, count))
    })
}

fn import(trial: &mut Trial<'_>) -> Result<Duration> {
    let prefix = unused_prefix();
    let lines = batch_lines(&prefix, trial.input.batch, |key, value| {
        json!({ "key": key, "value": value }).to_string()
    });
    let imported = run_with_input(trial, "etcdctl import", lines)?;
    let count = count_keys(&mut trial.direct, &prefix)?;
    imported.verify(|_| count == trial.input.batch)
}

fn undo(trial: &mut Trial<'_>) -> Result<Duration> {
    let revision = write_batch(trial, 0)?;
    run_tool(
        trial.servers,
        &format!("etcdctl del --prefix {}", trial.prefix),
    )?;
    let words = format!(
        "etcdctl undo --prefix {} --to {revision} --batches",
        trial.prefix
    );
    let plan = run_tool(trial.servers, &words)?.value;
    let token = plan
        .split_once("--confirm ")
        .and_then(|(_, rest)| rest.split_whitespace().next());
    let token = token.with_context(|| format!("the plan of `undo` has no token: {plan:.600}"))?;
    let undone = run_tool(trial.servers, &format!("{words} --confirm {token}"))?;
    let count = count_keys(&mut trial.direct, &trial.prefix)?;
    undone.verify(|_| count == trial.input.batch)
}
