//! Rows of the JSON gateway, and of the pages that share its port.

use std::time::Duration;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::caller::{Caller, Timed, http_request, prefix_range};
use super::grpc_reads::scattered_key_number;
use super::grpc_writes::{TTL_SECONDS, batch_pairs, revoke, verify_put, with_lease, write_batch};
use super::history::{self, VERSIONS};
use super::row::{Row, Trial, time};
use crate::keys::PREFIX;

/// These need the store of `history`.
pub(super) const READS: &[Row] = &[
    Row::new("gateway-get", "JSON: get one of {keys} keys", get),
    Row::new("gateway-list", "JSON: list {keys} keys", list),
    Row::new("gateway-count", "JSON: count {keys} keys", count),
    Row::new(
        "gateway-watch-history",
        "JSON: watch {keys} past events",
        watch_history,
    ),
    Row::new("gateway-status", "JSON: status with {keys} keys", status),
    Row::new("pages-health", "`/health` with {keys} keys", |it| {
        it.caller
            .request_json("GET /health", "")?
            .verify(|page| page["health"] == "true")
    }),
    Row::new("pages-metrics", "`/metrics` with {keys} keys", |it| {
        it.caller
            .request("GET /metrics", "")?
            .verify(|page| page.contains("\netcd_server_has_leader 1\n"))
    }),
];

pub(super) const WRITES: &[Row] = &[
    Row::new("gateway-put", "JSON: put {bytes} B", put),
    Row::new(
        "gateway-txn",
        "JSON: transaction of {operations} compares and puts",
        txn,
    ),
    Row::new(
        "gateway-delete",
        "JSON: delete {batch} keys and return them",
        delete,
    ),
    Row::new(
        "gateway-lease",
        "JSON: grant and renew a lease, {callers} at a time",
        lease,
    ),
    Row::new(
        "gateway-lock",
        "JSON: take and release one lock, {callers} at a time",
        lock,
    ),
];

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn post(caller: &mut Caller, path: &str, body: &Value) -> Result<Timed<Value>> {
    caller.request_json(&format!("POST /v3/{path}"), &body.to_string())
}

/// Selects the keys with the prefix, and sets one further field.
fn prefix_with(prefix: &str, name: &str, value: impl Into<Value>) -> Value {
    let range = prefix_range(prefix);
    json!({ "key": base64(range.key), "range_end": base64(range.range_end), name: value.into() })
}

/// The gateway writes numbers of 64 bits as strings.
fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn are_keys<'a>(kvs: impl IntoIterator<Item = &'a Value>, numbers: std::ops::Range<u64>) -> bool {
    let found = kvs
        .into_iter()
        .map(|kv| [&kv["key"], &kv["value"]].map(Value::clone));
    found.eq(numbers.map(|it| {
        [history::key(it), history::value(it, VERSIONS)].map(|it| Value::from(base64(it)))
    }))
}

fn get(trial: &mut Trial<'_>) -> Result<Duration> {
    let number = scattered_key_number(trial);
    let got = post(
        &mut trial.caller,
        "kv/range",
        &json!({ "key": base64(history::key(number)) }),
    )?;
    got.verify(|it| are_keys(items(&it["kvs"]), number..number + 1))
}

fn list(trial: &mut Trial<'_>) -> Result<Duration> {
    let listed = post(
        &mut trial.caller,
        "kv/range",
        &prefix_with(PREFIX, "limit", 0),
    )?;
    listed.verify(|it| are_keys(items(&it["kvs"]), 0..trial.input.keys))
}

fn count(trial: &mut Trial<'_>) -> Result<Duration> {
    let counted = post(
        &mut trial.caller,
        "kv/range",
        &prefix_with(PREFIX, "count_only", true),
    )?;
    counted.verify(|it| number(&it["count"]) == Some(trial.input.keys))
}

fn watch_history(trial: &mut Trial<'_>) -> Result<Duration> {
    let watcher = prefix_with(
        PREFIX,
        "start_revision",
        history::start_of_last_version(trial.input),
    );
    let request = http_request(
        "POST /v3/watch",
        &json!({ "create_request": watcher }).to_string(),
    );
    let mut caller = trial.caller.another();
    let connection = caller.http_connection()?;
    let lines = time(|| {
        connection.send(&request)?;
        connection.read_head()?;
        let (mut text, mut counted_bytes, mut events) = (String::new(), 0, 0);
        while events < trial.input.keys {
            ensure!(
                connection.read_chunk(&mut text)?,
                "the watch has ended: {text:.600}"
            );
            if text.ends_with('\n') {
                events += text[counted_bytes..].matches("\"kv\"").count() as u64;
                counted_bytes = text.len();
            }
        }
        Ok(text)
    })?;
    let responses = lines
        .value
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<Vec<Value>, _>>()?;
    let events = responses
        .iter()
        .flat_map(|it| items(&it["result"]["events"]));
    lines.verify(|_| are_keys(events.map(|it| &it["kv"]), 0..trial.input.keys))
}

fn status(trial: &mut Trial<'_>) -> Result<Duration> {
    let revision = history::revision_of(trial.input, VERSIONS) as u64;
    let status = post(&mut trial.caller, "maintenance/status", &json!({}))?;
    status.verify(|it| number(&it["header"]["revision"]) == Some(revision))
}

fn put(trial: &mut Trial<'_>) -> Result<Duration> {
    let request = json!({ "key": base64(&trial.prefix), "value": base64(trial.input.value()) });
    let took = post(&mut trial.caller, "kv/put", &request)?.took;
    verify_put(trial, took)
}

fn txn(trial: &mut Trial<'_>) -> Result<Duration> {
    let operations = batch_pairs(&trial.prefix, trial.input.operations()).map(|(key, value)| {
        let compare =
            json!({ "key": base64(&key), "target": "VERSION", "version": trial.repetition });
        (
            compare,
            json!({ "request_put": { "key": base64(key), "value": base64(value) } }),
        )
    });
    let (compares, puts): (Vec<_>, Vec<_>) = operations.unzip();
    let done = post(
        &mut trial.caller,
        "kv/txn",
        &json!({ "compare": compares, "success": puts }),
    )?;
    done.verify(|it| it["succeeded"] == true && items(&it["responses"]).len() == puts.len())
}

fn delete(trial: &mut Trial<'_>) -> Result<Duration> {
    write_batch(trial, 0)?;
    let deleted = post(
        &mut trial.caller,
        "kv/deleterange",
        &prefix_with(&trial.prefix, "prev_kv", true),
    )?;
    deleted.verify(|it| items(&it["prev_kvs"]).len() as u64 == trial.input.batch)
}

fn lease(trial: &mut Trial<'_>) -> Result<Duration> {
    trial.time_callers(|caller| {
        let granted = post(caller, "lease/grant", &json!({ "TTL": TTL_SECONDS }))?;
        let renewed = post(
            caller,
            "lease/keepalive",
            &json!({ "ID": granted.value["ID"] }),
        )?;
        revoke(caller, number(&granted.value["ID"]).unwrap_or(0) as i64)?;
        Ok(granted.took
            + renewed.verify(|it| number(&it["result"]["TTL"]) == Some(TTL_SECONDS as u64))?)
    })
}

fn lock(trial: &mut Trial<'_>) -> Result<Duration> {
    let name = trial.prefix.clone();
    trial.time_callers(|caller| {
        with_lease(caller, |caller, lease| {
            let locked = post(
                caller,
                "lock/lock",
                &json!({ "name": base64(&name), "lease": lease.to_string() }),
            )?;
            let unlocked = post(
                caller,
                "lock/unlock",
                &json!({ "key": locked.value["key"] }),
            )?;
            Ok(unlocked.took
                + locked.verify(|it| it["key"] == base64(format!("{name}/{lease:x}")))?)
        })
    })
}
