//! Asks single members, over new connections, whether they work and whether they say so.

use std::net::SocketAddr;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kvorum_client::TlsOptions;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchResponse,
};
use prost::Message;

use super::bad_client::{WATCH, watch_request};
use super::load::SLOW_MILLIS;

/// The measures in seconds count probes.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// A page that takes longer counts as failing, as it would for a load balancer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// As large as the load's large values.
const VALUE_BYTES: usize = 32 << 10;

/// A member's address for clients, and the TLS settings that it needs.
#[derive(Clone)]
pub(super) struct ClientPort {
    pub(super) address: SocketAddr,
    pub(super) tls: Option<TlsOptions>,
}

impl ClientPort {
    pub(super) async fn connect(&self) -> Result<RawGrpcConnection, RawGrpcError> {
        match &self.tls {
            Some(tls) => RawGrpcConnection::open_with_tls(self.address, tls).await,
            None => RawGrpcConnection::open_at(self.address).await,
        }
    }
}

/// Calls a method such as `KV/Range`. Returns `None` if that fails or takes longer than `limit`.
pub(super) fn call<A: Message + Default>(
    port: &ClientPort,
    method: &str,
    request: &impl Message,
    limit: Duration,
) -> Option<A> {
    let call = async {
        let connection = port.connect().await?;
        connection
            .call(&format!("etcdserverpb.{method}"), request)
            .await
    };
    block_on(async { tokio::time::timeout(limit, call).await.ok()?.ok() })
}

/// Returns the revision of a write.
pub(super) fn write(port: &ClientPort) -> Option<i64> {
    write_value(port, 0)
}

fn write_value(port: &ClientPort, bytes: usize) -> Option<i64> {
    let request = PutRequest {
        value: vec![b'x'; bytes].into(),
        key: "probe".into(),
        ..PutRequest::default()
    };
    Some(
        call::<PutResponse>(port, "KV/Put", &request, TIMEOUT)?
            .header?
            .revision,
    )
}

/// Returns the revision of a read.
pub(super) fn read(port: &ClientPort, serializable: bool) -> Option<i64> {
    let request = RangeRequest {
        key: "probe".into(),
        serializable,
        ..RangeRequest::default()
    };
    Some(
        call::<RangeResponse>(port, "KV/Range", &request, TIMEOUT)?
            .header?
            .revision,
    )
}

fn opens_watch(port: &ClientPort) -> bool {
    let open = async {
        let connection = port.connect().await.ok()?;
        let request = watch_request("probe", "");
        let mut stream = connection.open_stream(WATCH, &request).await.ok()?;
        stream.next::<WatchResponse>().await.ok()?
    };
    let response = block_on(async { tokio::time::timeout(TIMEOUT, open).await.ok()? });
    response.is_some_and(|it| it.created && !it.canceled)
}

/// The answers of one member to questions that were asked at the same time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) writes: bool,
    is_write_slow: bool,
    pub(super) reads: bool,
    pub(super) watches: bool,
    pub(super) says_healthy: bool,
    pub(super) says_ready: bool,
}

impl Sample {
    pub(super) fn take_in_background(port: ClientPort) -> JoinHandle<Self> {
        thread::spawn(move || Self::take(&port))
    }

    /// A write that has waited for the end of a fault does not contradict a page that has failed at once.
    pub(super) fn has_wrong_health(&self) -> bool {
        match self.says_healthy {
            true => !self.writes,
            false => self.writes && !self.is_write_slow,
        }
    }

    fn take(port: &ClientPort) -> Self {
        let passes = move |path| {
            http::get_within(port.address, path, TIMEOUT).is_ok_and(|it| it.status == 200)
        };
        thread::scope(|scope| {
            let others = [
                scope.spawn(move || read(port, false).is_some()),
                scope.spawn(move || opens_watch(port)),
                scope.spawn(move || passes("/health")),
                scope.spawn(move || passes("/readyz")),
            ];
            let began = Instant::now();
            let writes = write_value(port, VALUE_BYTES).is_some();
            let is_write_slow = began.elapsed() > Duration::from_millis(SLOW_MILLIS);
            let [reads, watches, says_healthy, says_ready] =
                others.map(|it| it.join().expect("a probe does not panic"));
            Self {
                writes,
                is_write_slow,
                reads,
                watches,
                says_healthy,
                says_ready,
            }
        })
    }
}

/// Counts the samples that are bad, like the one before. A single one may have been taken just as the state changed.
pub(super) fn lasting_seconds(samples: &[Sample], is_bad: fn(&Sample) -> bool) -> u64 {
    samples
        .windows(2)
        .filter(|pair| pair.iter().all(is_bad))
        .count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_bad_samples_do_not_count() {
        let samples = [false, true, false, false, false, true, false].map(|writes| Sample {
            writes,
            ..Sample::default()
        });
        assert_eq!(lasting_seconds(&samples, |it| !it.writes), 2);
    }
}
