//! Watches that resume after a broken connection.
//!
//! A [`Watcher`] tracks the next revision to deliver. When its stream breaks, it resumes from there on any
//! endpoint, so no event is lost or duplicated. The watch only ends if the server cancels it, because the
//! revision was compacted or permission was denied.
//!
//! It resumes at the latest of:
//! - the requested start revision or, if that was 0, the revision after the create response,
//! - the revision after the last delivered event,
//! - the revision after the last progress notification.

use std::time::Duration;

use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::time::sleep;

use crate::client::{Client, Method, NEW_TOKENS_MAX, Retry};
use crate::connection::Call;
use crate::error::{Code, Error, NO_LEADER, Status};

const WATCH: Method<WatchRequest, WatchResponse> =
    Method::new("/etcdserverpb.Watch/Watch", Retry::Repeatable);
const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// A stream of events for a key or range, in revision order.
pub struct Watcher {
    client: Client,
    /// The original request, with `start_revision` advanced to the resume point.
    request: WatchCreateRequest,
    stream: Option<Stream>,
    /// Merged fragments of an incomplete response.
    parts: Option<WatchResponse>,
    /// The server ended the watch.
    ended: bool,
    /// Consecutive rejections of the auth token.
    refusals: u32,
}

struct Stream {
    call: Call,
    created: bool,
}

impl Client {
    /// Watches a key or range. Returns once the server has registered the watch, so all later writes are
    /// observed.
    ///
    /// A watch ID in the request is ignored, as each watcher has its own stream.
    ///
    /// # Errors
    /// [`Error::WatchCanceled`] if the server rejects the watch, or another permanent error.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watcher, Error> {
        let mut watcher = Watcher {
            client: self.clone(),
            request: WatchCreateRequest {
                watch_id: 0,
                ..request
            },
            stream: None,
            parts: None,
            ended: false,
            refusals: 0,
        };
        watcher.ready().await?;
        Ok(watcher)
    }
}

impl Watcher {
    /// Returns the next events or progress notification, or `None` once the watch has ended.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::WatchCanceled`], once, if the server cancels the watch; or a permanent error, such as "no
    /// leader" when a leader is required.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Error> {
        while !self.ended {
            self.ready().await?;
            let Some(response) = self.receive().await? else {
                continue;
            };
            if response.canceled {
                self.ended = true;
                return Err(Error::WatchCanceled(Box::new(response)));
            }
            if let Some(response) = self.complete(response) {
                return Ok(Some(response));
            }
        }
        Ok(None)
    }

    /// Requests a progress notification, which [`Watcher::next`] then returns.
    ///
    /// # Errors
    /// See [`Watcher::next`].
    pub async fn request_progress(&mut self) -> Result<(), Error> {
        let request = WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        };
        while !self.ended {
            self.ready().await?;
            match self
                .stream
                .as_mut()
                .map(|stream| stream.call.send(&request))
            {
                Some(Ok(())) => break,
                // The stream is dead; retry on a new one.
                _ => self.stream = None,
            }
        }
        Ok(())
    }

    async fn ready(&mut self) -> Result<(), Error> {
        while !self.ended && !self.stream.as_ref().is_some_and(|stream| stream.created) {
            if self.stream.is_none() {
                let request = WatchRequest {
                    request_union: Some(RequestUnion::CreateRequest(self.request.clone())),
                };
                let call = self.client.open(&WATCH, &request).await?;
                let created = false;
                self.stream = Some(Stream { call, created });
                self.parts = None;
            }
            let Some(response) = self.receive().await? else {
                continue;
            };
            if response.canceled {
                // The reason may be a formatted gRPC status.
                let reason = response.cancel_reason.rsplit("desc = ").next();
                let refusal = Status::new(Code::UNAUTHENTICATED, reason.unwrap_or_default());
                if self.is_worth_another(&refusal).await {
                    self.stream = None;
                    sleep(RESUME_PAUSE).await;
                    continue;
                }
                self.ended = true;
                return Err(Error::WatchCanceled(Box::new(response)));
            }
            if !response.created {
                return Err(Error::Protocol("event arrived before the watch was created"));
            }
            if self.request.start_revision == 0 {
                self.request.start_revision = revision(&response) + 1;
            }
            self.refusals = 0;
            if let Some(stream) = &mut self.stream {
                stream.created = true;
            }
        }
        Ok(())
    }

    /// Returns `None` if the stream broke and must be reopened.
    async fn receive(&mut self) -> Result<Option<WatchResponse>, Error> {
        let Some(stream) = &mut self.stream else {
            return Ok(None);
        };
        let status = match stream.call.receive().await {
            Ok(Some(response)) => return Ok(Some(response)),
            Ok(None) => None,
            Err(failure) => Some(failure.into_status()),
        };
        if let Some(status) = status {
            let temporary = [Code::UNAVAILABLE, Code::INTERNAL].contains(&status.code)
                || self.is_worth_another(&status).await;
            let leaderless = status.message == NO_LEADER && self.client.requires_leader();
            if !temporary || leaderless {
                self.stream = None;
                self.ended = true;
                return Err(status.into());
            }
        }
        self.stream = None;
        sleep(RESUME_PAUSE).await;
        Ok(None)
    }

    async fn is_worth_another(&mut self, status: &Status) -> bool {
        let used = self
            .stream
            .as_ref()
            .and_then(|stream| stream.call.token.clone());
        self.refusals += 1;
        self.refusals <= NEW_TOKENS_MAX && self.client.is_worth_another(used.as_ref(), status).await
    }

    /// Merges fragments, drops duplicate events and advances the resume revision.
    fn complete(&mut self, response: WatchResponse) -> Option<WatchResponse> {
        let mut response = match self.parts.take() {
            None => response,
            Some(mut merged) => {
                merged.events.extend(response.events);
                merged.fragment = response.fragment;
                merged
            }
        };
        if response.fragment {
            self.parts = Some(response);
            return None;
        }
        let events_before = response.events.len();
        let first = self.request.start_revision;
        let mod_revision =
            |event: &kvorum_proto::mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        response.events.retain(|event| mod_revision(event) >= first);
        let last_revision = match response.events.last() {
            Some(event) => mod_revision(event),
            // All events were duplicates.
            None if events_before > 0 => return None,
            None => revision(&response),
        };
        self.request.start_revision = first.max(last_revision + 1);
        Some(response)
    }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvorum_proto::etcdserverpb::ResponseHeader;
    use kvorum_proto::mvccpb::{Event, KeyValue};

    use super::*;
    use crate::client::Config;

    fn watcher(start_revision: i64) -> Watcher {
        let client = Client::new(&Config::new(["127.0.0.1:1"])).expect("valid client config");
        let request = WatchCreateRequest {
            key: Bytes::from_static(b"k"),
            start_revision,
            ..WatchCreateRequest::default()
        };
        Watcher {
            client,
            request,
            stream: None,
            parts: None,
            ended: false,
            refusals: 0,
        }
    }

    fn response(revision: i64, events: &[i64], fragment: bool) -> WatchResponse {
        let event = |&mod_revision: &i64| Event {
            kv: Some(KeyValue {
                mod_revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        WatchResponse {
            header: Some(ResponseHeader {
                revision,
                ..ResponseHeader::default()
            }),
            events: events.iter().map(event).collect(),
            fragment,
            ..WatchResponse::default()
        }
    }

    /// Checks the revisions of the delivered events and the resume revision.
    fn check(watcher: &mut Watcher, response: WatchResponse, delivered: Option<&[i64]>, resume_revision: i64) {
        let complete = watcher.complete(response);
        let revisions = complete.map(|response| {
            let kvs = response.events.into_iter().filter_map(|event| event.kv);
            kvs.map(|kv| kv.mod_revision).collect::<Vec<_>>()
        });
        assert_eq!(revisions.as_deref(), delivered);
        assert_eq!(watcher.request.start_revision, resume_revision);
    }

    #[test]
    fn resumes_after_the_last_event_and_never_repeats_one() {
        let mut watcher = watcher(5);
        // The header revision is ahead of the events, so more may follow.
        check(&mut watcher, response(20, &[5, 6], false), Some(&[5, 6]), 7);
        check(&mut watcher, response(20, &[5, 6], false), None, 7);
        check(
            &mut watcher,
            response(20, &[6, 7, 9], false),
            Some(&[7, 9]),
            10,
        );
    }

    #[test]
    fn progress_moves_the_point_of_resumption() {
        let mut watcher = watcher(5);
        check(&mut watcher, response(30, &[], false), Some(&[]), 31);
        // A stale notification does not move it back.
        check(&mut watcher, response(8, &[], false), Some(&[]), 31);
    }

    #[test]
    fn parts_are_handed_out_together_or_not_at_all() {
        let mut watcher = watcher(5);
        check(&mut watcher, response(9, &[8], true), None, 5);
        check(&mut watcher, response(9, &[8, 8], true), None, 5);
        check(
            &mut watcher,
            response(9, &[8], false),
            Some(&[8, 8, 8, 8]),
            9,
        );
    }
}
