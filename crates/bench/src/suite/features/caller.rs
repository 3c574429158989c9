//! Makes one call at a time over gRPC or HTTP/1.1, and times it.
//!
//! Connections are opened before the clock starts, and messages are encoded and decoded outside it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message;
use prost::bytes::Bytes;
use serde_json::Value;

use crate::api::{self, LONG_CALL_TIMEOUT};
use crate::endpoint::ServerEndpoint;
use crate::fields::ProtobufFields;
use crate::http2::GrpcConnection;
use crate::json_load::Http1Connection;

/// A result, and the time that it took.
pub(super) struct Timed<T> {
    pub(super) value: T,
    pub(super) took: Duration,
}

impl<T: Debug> Timed<T> {
    /// Returns the time if the result is right.
    #[track_caller]
    pub(super) fn verify(self, is_right: impl FnOnce(&T) -> bool) -> Result<Duration> {
        if !is_right(&self.value) {
            let (check, value) = (std::panic::Location::caller(), format!("{:?}", self.value));
            bail!("the check at {check} rejects the result {value:.600}");
        }
        Ok(self.took)
    }
}

impl<T> Timed<T> {
    fn try_map<U>(self, convert: impl FnOnce(T) -> Result<U>) -> Result<Timed<U>> {
        Ok(Timed {
            value: convert(self.value)?,
            took: self.took,
        })
    }
}

/// One client of one endpoint.
pub(super) struct Caller {
    pub(super) endpoint: ServerEndpoint,
    /// One connection for each method.
    grpc: BTreeMap<&'static str, GrpcConnection>,
    http: Option<Http1Connection>,
}

impl Caller {
    pub(super) fn new(endpoint: ServerEndpoint) -> Self {
        Self {
            endpoint,
            grpc: BTreeMap::new(),
            http: None,
        }
    }

    /// A caller of the same endpoint without connections.
    pub(super) fn another(&self) -> Self {
        Self::new(self.endpoint.clone())
    }

    fn connection(&mut self, path: &'static str, is_stream: bool) -> Result<&mut GrpcConnection> {
        Ok(match self.grpc.entry(path) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut connection =
                    GrpcConnection::open_blocking(&self.endpoint, path, LONG_CALL_TIMEOUT)?;
                if is_stream {
                    connection.outbox.start_streaming_call();
                }
                entry.insert(connection)
            }
        })
    }

    /// Sends one request, and returns all responses of the call.
    pub(super) fn call_for_all<M: Message + Default>(
        &mut self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Timed<Vec<M>>> {
        let (connection, request) = (self.connection(path, false)?, request.encode_to_vec());
        let began = Instant::now();
        connection.outbox.start_unary_call(0, &request);
        receive(connection, path, began, |_| Ok(false))
    }

    pub(super) fn call<M: Message + Default>(
        &mut self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Timed<M>> {
        self.call_for_all(path, request)?.try_map(|mut all| {
            all.pop()
                .with_context(|| format!("{path} sent no response"))
        })
    }

    /// Sends requests on this caller's stream of the method, and receives until `is_last` accepts a response.
    pub(super) fn exchange<M: Message + Default>(
        &mut self,
        path: &'static str,
        requests: &[impl Message],
        is_last: impl FnMut(&[u8]) -> Result<bool>,
    ) -> Result<Timed<Vec<M>>> {
        let connection = self.connection(path, true)?;
        let requests = Vec::from_iter(requests.iter().map(Message::encode_to_vec));
        let began = Instant::now();
        for request in &requests {
            connection.outbox.send_stream_message(request);
        }
        receive(connection, path, began, is_last)
    }

    pub(super) fn range(&mut self, request: &RangeRequest) -> Result<Timed<RangeResponse>> {
        self.call(api::RANGE, request)
    }

    /// Puts the pairs in transactions of `per_txn` keys, one after another. Returns the last revision.
    pub(super) fn write(
        &mut self,
        pairs: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
        per_txn: u64,
        lease: i64,
    ) -> Result<Timed<i64>> {
        let mut puts = pairs
            .map(|(key, value)| put_operation(key, value, lease))
            .peekable();
        let (mut value, mut took) = (0, Duration::ZERO);
        while puts.peek().is_some() {
            let txn = TxnRequest {
                success: puts.by_ref().take(per_txn as usize).collect(),
                ..TxnRequest::default()
            };
            let done = self.call::<TxnResponse>(api::TXN, &txn)?;
            value = done.value.header.as_ref().map_or(0, |it| it.revision);
            took += done.verify(|it| it.responses.len() == txn.success.len())?;
        }
        Ok(Timed { value, took })
    }

    /// Creates the watchers on this caller's stream, and waits until the server has confirmed them.
    pub(super) fn create_watchers(
        &mut self,
        watchers: Vec<WatchCreateRequest>,
    ) -> Result<Duration> {
        let (requests, mut confirmed) = (
            Vec::from_iter(watchers.into_iter().map(to_watch_request)),
            0,
        );
        let created = self.exchange::<WatchResponse>(api::WATCH, &requests, |_| {
            confirmed += 1;
            Ok(confirmed >= requests.len())
        })?;
        created.verify(|all| all.iter().all(|it| it.created && !it.canceled))
    }

    /// Creates `watcher`, if given, and waits for `count` events on this caller's stream.
    pub(super) fn receive_events(
        &mut self,
        watcher: Option<WatchCreateRequest>,
        count: u64,
    ) -> Result<Timed<Vec<KeyValue>>> {
        const EVENTS: u64 = 11;
        let (requests, mut received) = (Vec::from_iter(watcher.map(to_watch_request)), 0);
        let responses = self.exchange::<WatchResponse>(api::WATCH, &requests, |response| {
            let mut fields = ProtobufFields(response);
            while let Some((field, _)) = fields.next()? {
                received += u64::from(field == EVENTS);
            }
            Ok(received >= count)
        })?;
        responses.try_map(|all| {
            Ok(all
                .into_iter()
                .flat_map(|it| it.events)
                .filter_map(|it| it.kv)
                .collect())
        })
    }

    pub(super) fn http_connection(&mut self) -> Result<&mut Http1Connection> {
        let connection = match self.http.take() {
            Some(connection) => connection,
            None => Http1Connection::open(&self.endpoint)?,
        };
        Ok(self.http.insert(connection))
    }

    /// `line` is the method and the path. Returns the body of a successful response.
    pub(super) fn request(&mut self, line: &str, body: &str) -> Result<Timed<String>> {
        let (connection, request) = (self.http_connection()?, http_request(line, body));
        let (began, mut value) = (Instant::now(), String::new());
        connection.send(&request)?;
        connection
            .read_response(&mut value)
            .with_context(|| format!("{line} failed"))?;
        let took = began.elapsed();
        Ok(Timed { value, took })
    }

    pub(super) fn request_json(&mut self, line: &str, body: &str) -> Result<Timed<Value>> {
        self.request(line, body)?
            .try_map(|text| Ok(serde_json::from_str(&text)?))
    }
}

fn receive<M: Message + Default>(
    connection: &mut GrpcConnection,
    path: &str,
    began: Instant,
    mut is_last: impl FnMut(&[u8]) -> Result<bool>,
) -> Result<Timed<Vec<M>>> {
    let (mut messages, mut last_at) = (Vec::new(), began);
    connection.receive_blocking(path, LONG_CALL_TIMEOUT, |message| {
        last_at = Instant::now();
        messages.push(Bytes::copy_from_slice(message));
        is_last(message)
    })?;
    Ok(Timed {
        value: messages
            .into_iter()
            .map(M::decode)
            .collect::<Result<_, _>>()?,
        took: last_at - began,
    })
}

pub(super) fn http_request(line: &str, body: &str) -> String {
    let content_type = match body.starts_with('{') {
        true => "json",
        false => "x-www-form-urlencoded",
    };
    format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/{content_type}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

pub(super) fn put_operation(key: Vec<u8>, value: Vec<u8>, lease: i64) -> RequestOp {
    let put = PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

/// Reads all keys with the prefix.
pub(super) fn prefix_range(prefix: &str) -> RangeRequest {
    RangeRequest {
        key: prefix.to_owned().into(),
        range_end: kvorum_client::prefix_end(prefix.as_bytes()),
        ..RangeRequest::default()
    }
}

/// Watches all keys with the prefix. A revision of 0 means the next one.
pub(super) fn prefix_watcher(prefix: &str, start_revision: i64) -> WatchCreateRequest {
    let RangeRequest { key, range_end, .. } = prefix_range(prefix);
    WatchCreateRequest {
        key,
        range_end,
        start_revision,
        ..WatchCreateRequest::default()
    }
}

fn to_watch_request(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}
