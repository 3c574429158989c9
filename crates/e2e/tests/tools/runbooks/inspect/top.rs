//! Compares the counts of the `Top` method with a known load.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kvorum_client::{Client, Code, Config, Credentials, FluentClient, LeaseId};
use kvorum_e2e::grpc::block_on;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::kvorumpb::top_request::Grouping;
use kvorum_proto::kvorumpb::{TopRequest, TopResponse};
use tokio::task::JoinSet;

use super::{ADD_USERS, FAST, ROOT, run_all};
use crate::runbooks::tools::{etcdctl, run, start_kvorum};

/// Larger than all headers together, so that bytes can be compared in units of it.
const VALUE_BYTES: u64 = 10_000;

async fn log_in(endpoint: &str, user: &str) -> Result<FluentClient> {
    let credentials = Some(Credentials::Password {
        user: user.to_owned(),
        password: "hunter2".to_owned(),
    });
    let client = Client::new(&Config {
        credentials,
        ..Config::new([endpoint])
    })?;
    client.authenticate().await?;
    Ok(client.into())
}

async fn send_load(client: &FluentClient, lease: LeaseId) -> Result<()> {
    let value = vec![0; VALUE_BYTES as usize];
    client.put("/app/hot", &value).await?;
    for _ in 0..20 {
        client.get("/app/hot").await?;
    }
    client.get("/app/h").prefix().await?;
    client
        .range_stream(&RangeRequest {
            key: "/app/h".into(),
            range_end: "/app/i".into(),
            ..RangeRequest::default()
        })
        .await?;
    let mut watcher = client.watch("/app/watched").await?;
    client
        .txn()
        .and_then(client.put("/app/watched", &value))
        .await?;
    watcher.next().await?;
    client.delete("/app/hot").prev_kv().await?;
    client.lease_keep_alive_once(lease).await?;
    Ok(())
}

/// Returns the reads, writes, values received and values sent of each row.
async fn count_load(endpoint: &str, by: Grouping) -> Result<BTreeMap<String, [u64; 4]>> {
    let (root, ann) = (
        log_in(endpoint, "root").await?,
        log_in(endpoint, "ann").await?,
    );
    let lease = LeaseId(ann.lease_grant(3600).await?.id);
    // A busy machine may need more time for the load.
    for duration_ms in [1000, 5000, 60_000] {
        let (started, mut calls) = (Instant::now(), JoinSet::new());
        for _ in 0..5 {
            let (root, request) = (
                root.clone(),
                TopRequest {
                    duration_ms,
                    by: by.into(),
                    ..TopRequest::default()
                },
            );
            calls.spawn(async move {
                root.call_method::<TopResponse>("/kvorumpb.Insight/Top", &request)
                    .await
            });
        }
        // The refusal of the fifth call shows that the others have started.
        let fifth = calls.join_next().await.expect("a call")?;
        send_load(&ann, lease).await?;
        let is_in_time = started.elapsed() < Duration::from_millis(duration_ms.into());
        let answers = calls.join_all().await.into_iter().flatten();
        if is_in_time {
            assert_eq!(
                fifth.expect_err("a refusal").status().map(|it| it.code),
                Some(Code::RESOURCE_EXHAUSTED)
            );
            let earliest =
                answers.max_by_key(|it| it.total.as_ref().map(|total| total.received_bytes));
            let rows = earliest.expect("an answer").rows.into_iter().map(|row| {
                let counts = [
                    row.reads,
                    row.writes,
                    row.received_bytes / VALUE_BYTES,
                    row.sent_bytes / VALUE_BYTES,
                ];
                (String::from_utf8_lossy(&row.name).into_owned(), counts)
            });
            return Ok(rows.collect());
        }
    }
    bail!("the load took more than a minute")
}

#[test]
fn top_counts_every_kind_of_request_exactly() {
    let server = start_kvorum(&FAST);
    run_all(&server.endpoint(), ADD_USERS);
    let check = |by, expected: &[(&str, [u64; 4])]| {
        let rows = block_on(count_load(&server.endpoint(), by)).expect("the calls succeed");
        assert_eq!(
            Vec::from_iter(rows.iter().map(|(name, counts)| (name.as_str(), *counts))),
            expected
        );
    };
    check(
        Grouping::Key,
        &[
            ("", [0, 1, 0, 0]),
            ("/app/h", [2, 0, 0, 2]),
            ("/app/hot", [20, 2, 1, 21]),
            ("/app/watched", [1, 1, 1, 1]),
        ],
    );
    check(Grouping::Client, &[("ann@127.0.0.1", [23, 4, 2, 24])]);
}

#[test]
fn top_filters_by_prefix_and_client_and_shows_denials() {
    let server = start_kvorum(&FAST);
    let endpoint = server.endpoint();
    run_all(&endpoint, ADD_USERS);
    let is_done = AtomicBool::new(false);
    let shown = std::thread::scope(|scope| {
        scope.spawn(|| {
            block_on(async {
                let (root, ann) = (
                    log_in(&endpoint, "root").await?,
                    log_in(&endpoint, "ann").await?,
                );
                while !is_done.load(Ordering::Relaxed) {
                    root.get("/app/roots").await?;
                    ann.get("/app/anns").await?;
                    _ = ann.get("/secret").await;
                }
                anyhow::Ok(())
            })
        });
        let top = |flags| run(&mut etcdctl(&endpoint, &format!("{ROOT} top {flags}"))).stdout;
        let shown = ["--by key --client ann --prefix /app/", "--prefix /secret"].map(top);
        is_done.store(true, Ordering::Relaxed);
        shown
    });
    assert!(
        shown[0].contains("/app/anns")
            && !shown[0].contains("roots")
            && !shown[0].contains("secret"),
        "{shown:?}"
    );
    assert!(
        shown[1].contains("(denied)") && !shown[1].contains("root@"),
        "{shown:?}"
    );
}
