//! Task dispatch: workers claim tasks and report progress, and take over the tasks of dead workers.
//!
//! - `tasks/open/NAME` has the number of steps, until the task is done.
//! - `tasks/claims/NAME` is a worker's claim, attached to its lease.
//! - `tasks/progress/NAME` has the number of completed steps. A step that was not reported is run again.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kvorum_client::CompareResult::Equal;
use kvorum_client::{FluentClient, LeaseId, Session, compare_lease, compare_version};
use kvorum_examples::{connect, lease_ttl_seconds, retry, text, wait_for_change};

const OPEN: &str = "tasks/open/";

#[tokio::main]
async fn main() -> Result<()> {
    let (client, ttl) = (connect()?, lease_ttl_seconds()?);
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [role, name, steps] if role == "submit" => submit(&client, name, steps.parse()?).await?,
        [role] if role == "work" => retry(async || work(&client, ttl).await).await,
        _ => bail!("usage: tasks submit NAME STEPS | work"),
    }
    Ok(())
}

/// Creates the task unless it exists, and prints its progress until it is done.
async fn submit(client: &FluentClient, name: &str, steps: u64) -> Result<()> {
    let (task, progress) = (format!("{OPEN}{name}"), format!("tasks/progress/{name}"));
    client
        .txn()
        .when(compare_version(progress.clone(), Equal, 0))
        .and_then(client.put(task, steps.to_string()))
        .and_then(client.put(&progress, "0"))
        .await?;
    loop {
        let (done, revision) = read_progress(client, &progress).await?;
        println!("{name}: {done} of {steps}");
        if done >= steps {
            return Ok(());
        }
        wait_for_change(client, &progress, revision).await;
    }
}

async fn work(client: &FluentClient, ttl_seconds: i64) -> Result<()> {
    let session = Session::open(client, ttl_seconds).await?;
    loop {
        let open = client.get(OPEN).prefix().await?;
        for task in open.kvs {
            let (name, steps) = (text(&task.key[OPEN.len()..]), text(&task.value).parse()?);
            claim_and_run(client, session.lease(), &name, steps).await?;
        }
        wait_for_change(client, "tasks/", open.header.unwrap_or_default().revision).await;
    }
}

async fn claim_and_run(
    client: &FluentClient,
    lease: LeaseId,
    name: &str,
    steps: u64,
) -> Result<()> {
    let (task, claim) = (format!("{OPEN}{name}"), format!("tasks/claims/{name}"));
    client
        .txn()
        .when(compare_version(task.clone(), Equal, 1))
        .when(compare_version(claim.clone(), Equal, 0))
        .and_then(client.put(&claim, "").lease(lease))
        .await?;
    // A retried transaction fails on its own earlier claim, so check the owner separately.
    let if_owner = || {
        client
            .txn()
            .when(compare_lease(claim.clone(), Equal, lease.0))
    };
    if !if_owner().await?.succeeded {
        return Ok(());
    }
    let progress = format!("tasks/progress/{name}");
    let (done, _) = read_progress(client, &progress).await?;
    println!("running {name} after step {done}");
    for step in done + 1..=steps {
        tokio::time::sleep(Duration::from_millis(200)).await; // The real work goes here.
        let report = if_owner().and_then(client.put(&progress, step.to_string()));
        ensure!(
            report.await?.succeeded,
            "this worker lost the claim on task {name}"
        );
    }
    if_owner()
        .and_then(client.delete(task))
        .and_then(client.delete(&claim))
        .await?;
    Ok(())
}

/// Returns the number of completed steps, and the revision of the read.
async fn read_progress(client: &FluentClient, key: &str) -> Result<(u64, i64)> {
    let response = client.get(key).await?;
    let progress = response
        .kvs
        .first()
        .context("the task's progress key does not exist")?;
    let revision = response.header.unwrap_or_default().revision;
    Ok((text(&progress.value).parse()?, revision))
}
