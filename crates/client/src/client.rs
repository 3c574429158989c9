//! The client handle, with timeouts and retries.
//!
//! Reads and idempotent calls are retried on the next endpoint until they time out. Other calls are retried
//! only if no server can have processed them. Otherwise the error is returned, because only the caller knows
//! whether repeating a write is safe.
//!
//! Source: v3.7.1 `client/v3/retry.go` and `client/v3/retry_interceptor.go`.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use kvorum_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use kvorum_proto::grpc::SOLE_ENDPOINT_KEY;
use prost::Message;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::connection::{CallError, GrpcCall};
use crate::endpoint::Endpoint;
use crate::error::{Code, Error, NO_CONNECTION, NO_LEADER, NOT_FOR_LEARNER, Status};
use crate::identity::TokenCache;
use crate::pool::ConnectionPool;
use crate::transfer::TransferProgress;

/// Value of the `client-api-version` header.
const API_VERSION: &str = "3.7";
const KV_SERVICE: &str = "/etcdserverpb.KV/";
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Timeout of a connection attempt if the configured one is zero.
/// Source: grpc-go `clientconn.go`, `minConnectTimeout`.
const DIAL_TIMEOUT_FALLBACK: Duration = Duration::from_secs(20);
/// Maximum number of token refreshes per call.
pub(crate) const TOKEN_REFRESHES_MAX: u32 = 10;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

/// Whether a call is retried when the server is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// The call is idempotent, so it can always be retried.
    Repeatable,
    /// The call is retried only if no server has processed it.
    AtMostOnce,
}

/// A handle on a cluster. Clones are cheap and share the connections.
///
/// Dropping a method's future cancels the call on the server and leaves the client usable.
#[derive(Clone)]
pub struct Client {
    pub(crate) pool: Arc<ConnectionPool>,
    identity: Arc<TokenCache>,
    timeout: Option<Duration>,
    /// Set if the timeout applies only to the time without progress.
    transfer: Option<Arc<TransferProgress>>,
    require_leader: bool,
    allows_stale_snapshots: bool,
    retries_writes: bool,
    /// Lowers the configured limit for the unary calls of this clone.
    pub(crate) response_bytes_max: usize,
}

impl Client {
    /// Creates a client. It connects lazily, on the first call.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`] or [`Error::BadEndpoint`].
    pub fn new(config: &Config) -> Result<Self, Error> {
        let parsed: Result<Vec<Endpoint>, Error> = config
            .endpoints
            .iter()
            .map(|endpoint| endpoint.parse())
            .collect();
        let endpoints = parsed?;
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let mut config = config.clone();
        if config.dial_timeout.is_zero() {
            config.dial_timeout = DIAL_TIMEOUT_FALLBACK;
        }
        Ok(Self {
            identity: Arc::new(TokenCache::new(config.credentials.take())),
            pool: Arc::new(ConnectionPool::new(endpoints, config)),
            timeout: None,
            transfer: None,
            require_leader: false,
            allows_stale_snapshots: false,
            retries_writes: false,
            response_bytes_max: usize::MAX,
        })
    }

    /// Returns a clone with a per-call timeout. By default calls wait indefinitely. Watch and keep-alive
    /// streams have no timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout),
            ..self.clone()
        }
    }

    /// Returns a clone for moving much data over a link that may be slow. Its timeout counts only the time in which
    /// none of its calls receives data, and grows by one second for every 8 KiB of their unanswered requests.
    #[must_use]
    pub fn for_transfers(&self) -> Self {
        Self {
            transfer: Some(self.transfer.clone().unwrap_or_default()),
            ..self.clone()
        }
    }

    /// Returns a clone whose calls and streams fail if the member has no leader.
    #[must_use]
    pub fn with_require_leader(&self) -> Self {
        Self {
            require_leader: true,
            ..self.clone()
        }
    }

    /// Returns a clone whose [`snapshot`](Self::snapshot) also succeeds on a Kvorum member that has had no quorum since its
    /// start. That member's data may be far out of date.
    #[must_use]
    pub fn with_stale_snapshots(&self) -> Self {
        Self {
            allows_stale_snapshots: true,
            ..self.clone()
        }
    }

    /// Returns a clone that also retries writes when the server is unavailable. Use it only for idempotent
    /// writes, such as mirroring keys.
    #[must_use]
    pub fn with_write_retries(&self) -> Self {
        Self {
            retries_writes: true,
            ..self.clone()
        }
    }

    /// Waits until a server responds on one of the endpoints. Calls do this themselves; use it to bound the
    /// wait for a connection before a call that has no timeout, such as a watch.
    ///
    /// # Errors
    /// [`Error::DeadlineExceeded`], with an empty method.
    pub async fn connect(&self) -> Result<(), Error> {
        let connect = async {
            self.pool.get_connection().await;
            Ok(())
        };
        self.within_timeout("", connect).await
    }

    /// Explains why no endpoint can be reached. Returns `None` if one is connected, or no call has tried since.
    pub fn connection_error(&self) -> Option<String> {
        self.pool.connection_error()
    }

    /// Runs work that uses this client, but gives up once a connection attempt fails while no endpoint is
    /// connected. Use it to examine a single endpoint that may be down.
    ///
    /// # Errors
    /// The error of `call`, or [`Error::DeadlineExceeded`] with an empty method and the connection error.
    pub async fn unless_unreachable<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            // The wait must begin before the call dials.
            biased;
            () = self.pool.wait_for_failed_dial() => Err(self.deadline_error("")),
            result = call => result,
        }
    }

    /// Fetches an auth token now instead of on the first call.
    ///
    /// # Errors
    /// The server rejects the request, for example because the password is wrong.
    pub async fn authenticate(&self) -> Result<(), Error> {
        let fetch = async { Ok(self.auth_token().await.map(drop)?) };
        self.within_timeout(AUTHENTICATE, fetch).await
    }

    /// Applies the client's timeout, if it has one, to work that uses this client or a clone of it.
    ///
    /// # Errors
    /// The error of `call`, or [`Error::DeadlineExceeded`] with `method` and the connection error.
    pub async fn within_timeout<T>(
        &self,
        method: &'static str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(limit) = self.timeout else {
            return call.await;
        };
        let result = match &self.transfer {
            Some(transfer) => transfer.unless_stalled(limit, call).await,
            None => timeout(limit, call).await.ok(),
        };
        result.unwrap_or_else(|| Err(self.deadline_error(method)))
    }

    /// Calls any unary method by its path, such as `/grpc.health.v1.Health/Check`. Like a write, the request is sent
    /// again only if no server has seen it.
    ///
    /// # Errors
    /// The server refuses the call, or the timeout expires.
    pub async fn call_method<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A, Error> {
        self.call_unary(path, RetryPolicy::AtMostOnce, request)
            .await
    }

    /// Like [`Self::call_method`], for an idempotent method, which is also sent again if the server is unavailable.
    pub(crate) async fn call_repeatable<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A, Error> {
        self.call_unary(path, RetryPolicy::Repeatable, request)
            .await
    }

    pub(crate) fn requires_leader(&self) -> bool {
        self.require_leader
    }

    /// Makes a unary call and retries it according to its [`RetryPolicy`].
    async fn call_unary<A: Message + Default>(
        &self,
        path: &'static str,
        retry: RetryPolicy,
        request: &impl Message,
    ) -> Result<A, Error> {
        let attempts = async { Ok(self.call_with_token_refresh(path, retry, request).await) };
        let response = self.within_timeout(path, attempts).await?;
        response.map_err(|status| {
            // The server applies the timeout too, and may be the first to notice it.
            let is_timeout = status.code == Code::DEADLINE_EXCEEDED && !status.is_etcd_error();
            match is_timeout && self.timeout.is_some() {
                true => self.deadline_error(path),
                false => status.into(),
            }
        })
    }

    fn deadline_error(&self, method: &'static str) -> Error {
        Error::DeadlineExceeded {
            method,
            endpoints: self.pool.comma_separated_endpoints(),
            reason: self.pool.timeout_reason(),
        }
    }

    async fn call_with_token_refresh<A: Message + Default>(
        &self,
        path: &'static str,
        retry: RetryPolicy,
        request: &impl Message,
    ) -> Result<A, Status> {
        let mut refreshes = 0;
        loop {
            let token = self.auth_token().await?;
            let headers = self.request_headers(token.as_ref());
            let status = match self.call_with_retries(&headers, path, retry, request).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            refreshes += 1;
            if refreshes > TOKEN_REFRESHES_MAX
                || !self
                    .should_retry_with_new_token(token.as_ref(), &status)
                    .await
            {
                return Err(status);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn call_with_retries<A: Message + Default>(
        &self,
        headers: &HeaderMap,
        path: &'static str,
        retry: RetryPolicy,
        request: &impl Message,
    ) -> Result<A, Status> {
        // A member that is cut off would keep the call until its timeout, so the call first looks for one with a leader.
        // Other calls, such as Lock, would pass the header on to their watchers, and fail in an election.
        let may_move_on = retry == RetryPolicy::Repeatable || path.starts_with(KV_SERVICE);
        let mut searches = match may_move_on && !self.require_leader && self.pool.len() > 1 {
            true => self.pool.len(),
            false => 0,
        };
        loop {
            let pooled = self.pool.get_connection().await;
            let mut headers = Cow::Borrowed(headers);
            if matches!(path, AUTHENTICATE | MEMBER_LIST) && self.pool.len() == 1 {
                (headers.to_mut()).insert(SOLE_ENDPOINT_KEY, HeaderValue::from_static("true"));
            }
            if searches > 0 {
                headers
                    .to_mut()
                    .insert("hasleader", HeaderValue::from_static("true"));
            }
            let failure = match pooled
                .connection
                .call_unary(
                    path,
                    &headers,
                    request,
                    self.response_bytes_max,
                    self.transfer.clone(),
                )
                .await
            {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let (should_retry, status) = match failure {
                // The member has refused the call without looking at it.
                CallError::MaybeExecuted(status) if searches > 0 && status.message == NO_LEADER => {
                    searches -= 1;
                    continue;
                }
                CallError::NotSent(status) => (true, status),
                CallError::MaybeExecuted(status) => (self.is_retryable(retry, &status), status),
            };
            if status.code == Code::UNAVAILABLE {
                // Even if the connection still works, the server may be shutting down.
                self.pool.discard_connection(&pooled);
            }
            if !should_retry {
                return Err(status);
            }
            self.pool.record_refusal(status);
            sleep(RETRY_DELAY).await;
        }
    }

    fn is_retryable(&self, retry: RetryPolicy, status: &Status) -> bool {
        // A learner rejected the call, but another endpoint may belong to a voter.
        if status.message == NOT_FOR_LEARNER && self.pool.len() > 1 {
            return true;
        }
        let is_unprocessed = status.message == NO_CONNECTION;
        let repeatable = retry == RetryPolicy::Repeatable || self.retries_writes || is_unprocessed;
        repeatable && status.code == Code::UNAVAILABLE
    }

    /// Returns the auth token for the next call, or `None` if none is needed.
    pub(crate) async fn auth_token(&self) -> Result<Option<HeaderValue>, Status> {
        let fetch_token = async |user: &str, password: &str| {
            let request = AuthenticateRequest {
                name: user.to_owned(),
                password: password.to_owned(),
            };
            let headers = self.request_headers(None);
            let retry = RetryPolicy::Repeatable;
            let call = self.call_with_retries(&headers, AUTHENTICATE, retry, &request);
            let response: AuthenticateResponse = call.await?;
            Ok(response.token)
        };
        self.identity.get_or_fetch(fetch_token).await
    }

    pub(crate) async fn should_retry_with_new_token(
        &self,
        used: Option<&HeaderValue>,
        status: &Status,
    ) -> bool {
        self.identity
            .should_retry_with_new_token(used, &status.message)
            .await
    }

    /// Opens a stream and sends the first request, trying endpoints until one accepts it.
    pub(crate) async fn open_bidi_stream(
        &self,
        path: &'static str,
        first: &impl Message,
    ) -> Result<GrpcCall, Error> {
        self.open_stream(path, first, false).await
    }

    /// Opens a gRPC stream and sends the first request. With `last`, also half-closes the stream.
    async fn open_stream(
        &self,
        path: &'static str,
        first: &impl Message,
        last: bool,
    ) -> Result<GrpcCall, Error> {
        let token = self.auth_token().await?;
        let mut headers = self.request_headers(token.as_ref());
        if !last {
            // The server would end a watch or keep-alive stream when the timeout expires.
            headers.remove("grpc-timeout");
        }
        loop {
            let pooled = self.pool.get_connection().await;
            let mut call = match pooled.connection.start_call(path, &headers).await {
                Ok(call) => call,
                Err(CallError::NotSent(status)) => {
                    self.pool.discard_connection(&pooled);
                    self.pool.record_refusal(status);
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(failure) => return Err(failure.into()),
            };
            call.transfer.clone_from(&self.transfer);
            call.send_first_message(first, last)?;
            call.token = token;
            return Ok(call);
        }
    }

    /// Like [`Self::open_stream`], but waits for the first response, if any. Retrying is safe until then, because
    /// the caller has received nothing.
    pub(crate) async fn open_and_receive_first<A: Message + Default>(
        &self,
        path: &'static str,
        retry: RetryPolicy,
        request: &impl Message,
        last: bool,
    ) -> Result<(GrpcCall, Option<A>), Error> {
        let mut refreshes = 0;
        loop {
            let mut call = self.open_stream(path, request, last).await?;
            let status = match call.receive::<A>().await {
                Ok(first) => return Ok((call, first)),
                Err(failure) => failure.into_status(),
            };
            if status.code != Code::UNAVAILABLE || retry == RetryPolicy::AtMostOnce {
                refreshes += 1;
                let used = call.token.as_ref();
                if refreshes > TOKEN_REFRESHES_MAX
                    || !self.should_retry_with_new_token(used, &status).await
                {
                    return Err(status.into());
                }
            }
            self.pool.record_refusal(status);
            sleep(RETRY_DELAY).await;
        }
    }

    fn request_headers(&self, token: Option<&HeaderValue>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("client-api-version", HeaderValue::from_static(API_VERSION));
        if let Some(token) = token {
            headers.insert("token", token.clone());
        }
        if self.require_leader {
            headers.insert("hasleader", HeaderValue::from_static("true"));
        }
        if self.allows_stale_snapshots {
            let key = kvorum_proto::grpc::ALLOW_STALE_KEY;
            headers.insert(key, HeaderValue::from_static("true"));
        }
        // A server would end a transfer at this deadline, however well it progresses.
        if let Some(timeout) = self.timeout.filter(|_| self.transfer.is_none()) {
            // gRPC allows eight digits, which is about a day in milliseconds.
            let milliseconds = timeout.as_millis().clamp(1, 99_999_999);
            if let Ok(value) = HeaderValue::from_str(&format!("{milliseconds}m")) {
                headers.insert("grpc-timeout", value);
            }
        }
        headers
    }
}
