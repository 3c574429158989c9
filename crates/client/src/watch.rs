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

use crate::client::{Client, TOKEN_REFRESHES_MAX};
use crate::connection::GrpcCall;
use crate::error::{Code, Error, NO_LEADER, Status};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// A stream of events for a key or range, in revision order.
pub struct Watcher {
    client: Client,
    /// The original watch request, with `start_revision` advanced to the resume point.
    request: WatchCreateRequest,
    stream: Option<GrpcCall>,
    /// Whether the server has confirmed the watch on `stream`.
    is_created: bool,
    /// Merged fragments of an incomplete watch response.
    fragments: Option<WatchResponse>,
    /// The server ended the watch.
    ended: bool,
    /// Consecutive rejections of the auth token.
    token_rejections: u32,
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
            is_created: false,
            fragments: None,
            ended: false,
            token_rejections: 0,
        };
        watcher.ensure_watch_created().await?;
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
            self.ensure_watch_created().await?;
            let Some(response) = self.receive_response().await? else {
                continue;
            };
            if response.canceled {
                self.ended = true;
                return Err(Error::WatchCanceled(Box::new(response)));
            }
            if let Some(response) = self.reassemble_and_deduplicate(response) {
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
            self.ensure_watch_created().await?;
            match self.stream.as_mut().map(|stream| stream.send(&request)) {
                Some(Ok(())) => break,
                // The watch stream is dead; retry on a new one.
                _ => self.stream = None,
            }
        }
        Ok(())
    }

    async fn ensure_watch_created(&mut self) -> Result<(), Error> {
        while !self.ended && (self.stream.is_none() || !self.is_created) {
            if self.stream.is_none() {
                let request = WatchRequest {
                    request_union: Some(RequestUnion::CreateRequest(self.request.clone())),
                };
                self.stream = Some(self.client.open_bidi_stream(WATCH, &request).await?);
                self.is_created = false;
                self.fragments = None;
            }
            let Some(response) = self.receive_response().await? else {
                continue;
            };
            if response.canceled {
                // The watch's cancel reason may be a formatted gRPC status.
                let reason = response.cancel_reason.rsplit("desc = ").next();
                let refusal = Status::new(Code::UNAUTHENTICATED, reason.unwrap_or_default());
                if self.should_retry_with_new_token(&refusal).await {
                    self.stream = None;
                    sleep(RECONNECT_DELAY).await;
                    continue;
                }
                self.ended = true;
                return Err(Error::WatchCanceled(Box::new(response)));
            }
            if !response.created {
                return Err(Error::Protocol(
                    "the first response to a new watch was not its creation confirmation",
                ));
            }
            if self.request.start_revision == 0 {
                self.request.start_revision = header_revision(&response) + 1;
            }
            self.token_rejections = 0;
            self.is_created = true;
        }
        Ok(())
    }

    /// Receives the next watch response. Returns `None` if the stream broke and must be reopened.
    async fn receive_response(&mut self) -> Result<Option<WatchResponse>, Error> {
        let Some(stream) = &mut self.stream else {
            return Ok(None);
        };
        let status = match stream.receive().await {
            Ok(Some(response)) => return Ok(Some(response)),
            Ok(None) => None,
            Err(failure) => Some(failure.into_status()),
        };
        if let Some(status) = status {
            let temporary = [Code::UNAVAILABLE, Code::INTERNAL].contains(&status.code)
                || self.should_retry_with_new_token(&status).await;
            let leaderless = status.message == NO_LEADER && self.client.requires_leader();
            if !temporary || leaderless {
                self.stream = None;
                self.ended = true;
                return Err(status.into());
            }
            self.client.pool.record_refusal(status);
        }
        self.stream = None;
        sleep(RECONNECT_DELAY).await;
        Ok(None)
    }

    async fn should_retry_with_new_token(&mut self, status: &Status) -> bool {
        let used = self.stream.as_ref().and_then(|stream| stream.token.clone());
        self.token_rejections += 1;
        self.token_rejections <= TOKEN_REFRESHES_MAX
            && self
                .client
                .should_retry_with_new_token(used.as_ref(), status)
                .await
    }

    /// Merges fragments, drops duplicate events and advances the resume revision.
    fn reassemble_and_deduplicate(&mut self, response: WatchResponse) -> Option<WatchResponse> {
        let mut response = match self.fragments.take() {
            None => response,
            Some(mut merged) => {
                merged.events.extend(response.events);
                merged.fragment = response.fragment;
                merged
            }
        };
        if response.fragment {
            self.fragments = Some(response);
            return None;
        }
        let events_before = response.events.len();
        let first = self.request.start_revision;
        let mod_revision =
            |event: &kvorum_proto::mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        response.events.retain(|event| mod_revision(event) >= first);
        let last_revision = match response.events.last() {
            Some(event) => mod_revision(event),
            // All events in the watch response were duplicates.
            None if events_before > 0 => return None,
            None => header_revision(&response),
        };
        self.request.start_revision = first.max(last_revision + 1);
        Some(response)
    }
}

fn header_revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvorum_proto::etcdserverpb::ResponseHeader;
    use kvorum_proto::mvccpb::{Event, KeyValue};

    use super::*;
    use crate::config::Config;

    fn test_watcher(start_revision: i64) -> Watcher {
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
            is_created: false,
            fragments: None,
            ended: false,
            token_rejections: 0,
        }
    }

    fn watch_response(revision: i64, events: &[i64], fragment: bool) -> WatchResponse {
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
    fn assert_delivers(
        watcher: &mut Watcher,
        response: WatchResponse,
        delivered: Option<&[i64]>,
        resume_revision: i64,
    ) {
        let complete = watcher.reassemble_and_deduplicate(response);
        let revisions = complete.map(|response| {
            let kvs = response.events.into_iter().filter_map(|event| event.kv);
            kvs.map(|kv| kv.mod_revision).collect::<Vec<_>>()
        });
        assert_eq!(revisions.as_deref(), delivered);
        assert_eq!(watcher.request.start_revision, resume_revision);
    }

    #[test]
    fn watcher_resumes_after_last_event_without_duplicates() {
        let mut watcher = test_watcher(5);
        // The header revision is ahead of the events, so more may follow.
        assert_delivers(
            &mut watcher,
            watch_response(20, &[5, 6], false),
            Some(&[5, 6]),
            7,
        );
        assert_delivers(&mut watcher, watch_response(20, &[5, 6], false), None, 7);
        assert_delivers(
            &mut watcher,
            watch_response(20, &[6, 7, 9], false),
            Some(&[7, 9]),
            10,
        );
    }

    #[test]
    fn progress_notification_advances_resume_revision() {
        let mut watcher = test_watcher(5);
        assert_delivers(&mut watcher, watch_response(30, &[], false), Some(&[]), 31);
        // A stale progress notification does not lower the resume revision.
        assert_delivers(&mut watcher, watch_response(8, &[], false), Some(&[]), 31);
    }

    #[test]
    fn watch_response_fragments_are_buffered_until_complete() {
        let mut watcher = test_watcher(5);
        assert_delivers(&mut watcher, watch_response(9, &[8], true), None, 5);
        assert_delivers(&mut watcher, watch_response(9, &[8, 8], true), None, 5);
        assert_delivers(
            &mut watcher,
            watch_response(9, &[8], false),
            Some(&[8, 8, 8, 8]),
            9,
        );
    }
}
