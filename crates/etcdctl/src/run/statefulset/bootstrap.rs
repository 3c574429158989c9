//! The permission to create a cluster.
//!
//! Empty pods cannot tell a new installation from lost volumes behind a partition. So they ask a Job, which ends for
//! good once a server runs. Tools may create that Job again, so it also requires *every* pod to report that it is
//! empty, including pods beyond `--replicas`. A pod with data never does. And if there is a
//! [record](super::record) of an earlier cluster, the Job permits only a restore.
//!
//! A report is one TCP connection: the pod sends a line with its name, followed by [`RESTORES`] if it has a backup to
//! restore. It gets [`PERMISSION`] or a reason to wait.

use std::io;
use std::time::{Duration, Instant};

use kvorum_cli::{CommandError, print_stderr};
use kvorum_net::dial::{Destination, DialOptions, dial};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::time::timeout;

use super::pods::{Pods, REQUEST_TIMEOUT, surplus_ordinals};
use super::record::EarlierCluster;

const PORT: u16 = 2382;
const PERMISSION: &str = "create the cluster";
const RESTORES: &str = " restores";
const LINE_BYTES_MAX: u64 = 1024;
/// A pod that stops reporting may have come back with another volume.
const REPORT_LIFETIME: Duration = Duration::from_secs(15);

/// Reports the pod `name` as empty. Succeeds if it may create the cluster, and returns the reason otherwise.
pub(super) async fn request_permission(
    pods: &Pods,
    name: &str,
    restores: bool,
) -> Result<(), String> {
    let suffix = if restores { RESTORES } else { "" };
    // The Job may probe the pods before it answers.
    let limit = 3 * REQUEST_TIMEOUT;
    let exchange = async {
        let service = Destination::Tcp(pods.service_host("bootstrap"), PORT);
        let mut job = dial(&service, &DialOptions::new(limit)).await?;
        job.write_all(format!("{name}{suffix}\n").as_bytes())
            .await?;
        read_line(&mut job).await
    };
    match timeout(limit, exchange).await {
        Ok(Ok(answer)) if answer == PERMISSION => Ok(()),
        Ok(Ok(reason)) if !reason.is_empty() => Err(reason),
        _ => Err(
            "this volume is empty, and neither a member nor the bootstrap Job answers".to_owned(),
        ),
    }
}

pub(super) async fn serve_until_formed(
    pods: &Pods,
    replicas: usize,
    earlier: Option<&EarlierCluster>,
) -> Result<(), CommandError> {
    tokio::select! {
        () = pods.wait_for_server() => {}
        served = answer_reports(pods, replicas, earlier) => {
            served.map_err(|error| CommandError::error(format!("cannot serve port {PORT}: {error}")))?;
        }
    }
    print_stderr("The cluster has formed.");
    Ok(())
}

/// Returns only if it finds a running server, or the port fails.
async fn answer_reports(
    pods: &Pods,
    replicas: usize,
    earlier: Option<&EarlierCluster>,
) -> io::Result<()> {
    let listener = kvorum_net::listen(&format!(":{PORT}"), false).await?;
    let mut volumes = vec![Volume::Unknown; replicas];
    volumes.resize(surplus_ordinals(replicas).end, Volume::NoPod);
    loop {
        let (mut pod, _) = listener.accept().await?;
        let Ok(Ok(report)) = timeout(REQUEST_TIMEOUT, read_line(&mut pod)).await else {
            continue;
        };
        let restorer = report.strip_suffix(RESTORES);
        let ordinal = pods.ordinal_of_name(restorer.unwrap_or(&report));
        if let Some(volume) = ordinal.and_then(|ordinal| volumes.get_mut(ordinal)) {
            *volume = Volume::EmptyAt(Instant::now());
        }
        let answer = match check_all_empty(pods, replicas, &mut volumes).await {
            Err(reason) => reason,
            Ok(()) if ordinal != Some(0) => format!("{} is creating the cluster", pods.name(0)),
            Ok(()) if pods.any_server_answers().await => return Ok(()),
            Ok(()) => match earlier {
                Some(earlier) if restorer.is_none() => earlier.describe_refusal(pods),
                _ => PERMISSION.to_owned(),
            },
        };
        // A pod that misses the answer asks again.
        let _ = pod.write_all(format!("{answer}\n").as_bytes()).await;
    }
}

/// What the Job knows about the volume of one ordinal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Volume {
    NoPod,
    /// It may have data. That stays so when its pod goes away, which may only be a restart.
    Unknown,
    EmptyAt(Instant),
}

/// Returns the reason to wait if a pod may have data.
async fn check_all_empty(
    pods: &Pods,
    replicas: usize,
    volumes: &mut [Volume],
) -> Result<(), String> {
    for (ordinal, volume) in volumes.iter_mut().enumerate() {
        let is_recent =
            matches!(*volume, Volume::EmptyAt(time) if time.elapsed() <= REPORT_LIFETIME);
        if !is_recent && *volume != Volume::Unknown {
            let exists = ordinal < replicas || pods.find_address(ordinal).await?.is_some();
            *volume = if exists {
                Volume::Unknown
            } else {
                Volume::NoPod
            };
        }
    }
    match volumes.iter().position(|it| *it == Volume::Unknown) {
        Some(ordinal) => Err(format!(
            "{} has not reported an empty volume",
            pods.name(ordinal)
        )),
        None => Ok(()),
    }
}

async fn read_line(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(socket.take(LINE_BYTES_MAX))
        .read_line(&mut line)
        .await?;
    Ok(line.trim_end().to_owned())
}
