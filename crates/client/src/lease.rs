//! Lease calls and keep-alives.

use std::time::Duration;

use kvorum_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use kvorum_proto::ids::LeaseId;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::client::{Client, RetryPolicy};
use crate::connection::GrpcCall;
use crate::error::{Code, Error, Status};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The lease TTL to assume until the server has reported the real one.
const TTL_ASSUMED: Duration = Duration::from_secs(5);
/// Delay before reopening a broken keep-alive stream.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
const RENEWALS_PER_TTL: u32 = 3;

impl Client {
    /// Grants a lease for `ttl_seconds`; the server chooses the ID.
    ///
    /// # Errors
    /// The server rejects the request. The call is retried while the server is unavailable; a lease whose
    /// response was lost simply expires.
    pub async fn lease_grant(&self, ttl_seconds: i64) -> Result<LeaseGrantResponse, Error> {
        let request = LeaseGrantRequest {
            ttl: ttl_seconds,
            id: 0,
        };
        self.call_repeatable("/etcdserverpb.Lease/LeaseGrant", &request)
            .await
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn lease_revoke(&self, lease: LeaseId) -> Result<LeaseRevokeResponse, Error> {
        self.call_repeatable(
            "/etcdserverpb.Lease/LeaseRevoke",
            &LeaseRevokeRequest { id: lease.0 },
        )
        .await
    }

    /// Returns the remaining and granted TTL and, with `keys`, the attached keys. The remaining TTL is -1 if
    /// the lease does not exist.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn lease_time_to_live(
        &self,
        lease: LeaseId,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        self.call_repeatable(
            "/etcdserverpb.Lease/LeaseTimeToLive",
            &LeaseTimeToLiveRequest { id: lease.0, keys },
        )
        .await
    }

    /// Lists all leases.
    ///
    /// # Errors
    /// The server rejects the request.
    pub async fn leases(&self) -> Result<LeaseLeasesResponse, Error> {
        self.call_repeatable("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {})
            .await
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// "requested lease not found" if the lease no longer exists, any other server error, or
    /// [`Error::DeadlineExceeded`].
    pub async fn lease_keep_alive_once(
        &self,
        lease: LeaseId,
    ) -> Result<LeaseKeepAliveResponse, Error> {
        let request = LeaseKeepAliveRequest { id: lease.0 };
        // As in etcd's client, the stream stays open until the response has come.
        let renewal =
            self.open_and_receive_first(KEEP_ALIVE, RetryPolicy::Repeatable, &request, false);
        let (_, first): (_, Option<LeaseKeepAliveResponse>) =
            self.within_timeout(KEEP_ALIVE, renewal).await?;
        match first {
            Some(response) if response.ttl > 0 => Ok(response),
            Some(_) => {
                let text = "etcdserver: requested lease not found";
                Err(Status::new(Code::NOT_FOUND, text).into())
            }
            None => Err(Error::Protocol(
                "lease keep-alive stream closed without a response",
            )),
        }
    }

    /// Keeps a lease alive as long as [`LeaseKeeper::next`] is called.
    pub fn lease_keep_alive(&self, lease: LeaseId) -> LeaseKeeper {
        self.keep_alive_with_ttl(lease, TTL_ASSUMED)
    }

    /// Like [`Client::lease_keep_alive`], for a lease whose remaining TTL is known.
    pub(crate) fn keep_alive_with_ttl(&self, lease: LeaseId, ttl: Duration) -> LeaseKeeper {
        let now = Instant::now();
        LeaseKeeper {
            client: self.clone(),
            lease,
            stream: None,
            next_renewal: now,
            ttl,
            deadline: now + ttl,
            renewal_sent_at: None,
        }
    }
}

/// Renews a lease three times per TTL.
///
/// Renewals happen in [`LeaseKeeper::next`], not in the background, so a program that hangs loses its lease.
///
/// ```no_run
#[doc = include_str!("../docs/lease.rs")]
/// ```
pub struct LeaseKeeper {
    client: Client,
    lease: LeaseId,
    stream: Option<GrpcCall>,
    next_renewal: Instant,
    ttl: Duration,
    /// The lease is considered lost if no response arrives by this time.
    deadline: Instant,
    /// When the renewal in flight was sent, if there is one.
    renewal_sent_at: Option<Instant>,
}

impl LeaseKeeper {
    /// Waits until a renewal is due, sends it and returns the response. Returns `None` if the lease no longer
    /// exists or could not be renewed within its TTL.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// The server returns a permanent error.
    pub async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        let deadline = self.deadline;
        match timeout_at(deadline, self.renew_when_due()).await {
            Ok(Ok(response)) if response.ttl > 0 => Ok(Some(response)),
            Ok(Ok(_)) | Err(_) => Ok(None),
            Ok(Err(error)) => Err(error),
        }
    }

    async fn renew_when_due(&mut self) -> Result<LeaseKeepAliveResponse, Error> {
        loop {
            let (Some(sent_at), Some(stream)) = (self.renewal_sent_at, &mut self.stream) else {
                sleep_until(self.next_renewal).await;
                self.send_keep_alive().await?;
                continue;
            };
            let overdue = sent_at + self.ttl / RENEWALS_PER_TTL;
            let received = tokio::select! {
                biased;
                received = stream.receive::<LeaseKeepAliveResponse>() => Some(received),
                () = sleep_until(overdue), if self.client.pool.len() > 1 => None,
            };
            self.renewal_sent_at = None;
            let Some(received) = received else {
                // The member may be frozen, and the lease would expire before a ping finds that out.
                self.stream = None;
                continue;
            };
            match received {
                Ok(Some(response)) => {
                    self.ttl = ttl_duration(response.ttl);
                    let now = Instant::now();
                    self.next_renewal = now + self.ttl / RENEWALS_PER_TTL;
                    self.deadline = now + self.ttl;
                    return Ok(response);
                }
                Ok(None) => {}
                Err(failure) => {
                    let status = failure.into_status();
                    let temporary = [Code::UNAVAILABLE, Code::INTERNAL].contains(&status.code);
                    let used = stream.token.clone();
                    if !temporary
                        && !self
                            .client
                            .should_retry_with_new_token(used.as_ref(), &status)
                            .await
                    {
                        return Err(status.into());
                    }
                }
            }
            self.stream = None;
            self.next_renewal = Instant::now() + RECONNECT_DELAY;
        }
    }

    async fn send_keep_alive(&mut self) -> Result<(), Error> {
        let request = LeaseKeepAliveRequest { id: self.lease.0 };
        let sent = match &mut self.stream {
            Some(stream) => stream.send(&request).is_ok(),
            None => {
                self.stream = Some(self.client.open_bidi_stream(KEEP_ALIVE, &request).await?);
                true
            }
        };
        if sent {
            self.renewal_sent_at = Some(Instant::now());
        } else {
            self.stream = None;
        }
        Ok(())
    }
}

pub(crate) fn ttl_duration(seconds: i64) -> Duration {
    Duration::from_secs(seconds.max(0).unsigned_abs())
}
