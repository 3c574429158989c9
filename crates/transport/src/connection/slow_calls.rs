//! Records and logs the unary calls that exceed `--warning-unary-request-duration`.

use std::time::{Duration, Instant};

use kvorum_go::GoDuration;
use kvorum_metrics::{CallProgress, CallStartTime, SlowCall};

use super::{CallState, Http2ServerConnection};
use crate::{Code, ReplyBody};

/// Calls of this package wait on purpose, such as while they count the other calls.
const UNTIMED_PACKAGE: &str = "/kvorumpb.";

impl Http2ServerConnection {
    /// Keeps the first report: a write that returns a large range becomes readable too.
    pub(super) fn note_progress(&mut self, stream: u32, progress: CallProgress) {
        if let Some(CallState::AwaitingReply(awaiting)) = self.http2.call_mut(stream)
            && matches!(awaiting.progress, CallProgress::Unknown)
        {
            awaiting.progress = progress;
        }
    }

    #[inline]
    pub(super) fn record_reply_if_slow(
        &mut self,
        stream: u32,
        (index, started): (usize, CallStartTime),
        code: Code,
        body: Option<&ReplyBody>,
    ) {
        let spent = started.elapsed_at(self.now);
        if !self.is_slow(index, spent) {
            return;
        }
        let (request, progress) = match self.http2.call_mut(stream) {
            Some(CallState::AwaitingReply(it)) => (it.request_start.clone(), it.progress),
            _ => Default::default(),
        };
        let call = SlowCall {
            response_bytes: body.map_or(0, ReplyBody::wire_len),
            ..self.describe_slow_call(index, spent, code)
        };
        self.record_and_log(call, &request, progress);
    }

    /// A client that times out usually cancels its call before the server's timer fires. Other services than KV are
    /// left out, because giving up on a lock is no sign of a slow server.
    pub(super) fn record_cancellation_if_slow(&mut self, call: &CallState) {
        if let CallState::AwaitingReply(it) = call
            && !it.request_start.is_empty()
        {
            self.now = Instant::now();
            let spent = it.started.elapsed_at(self.now);
            if self.is_slow(it.index, spent) {
                let call = self.describe_slow_call(it.index, spent, Code::Canceled);
                self.record_and_log(call, &it.request_start, it.progress);
            }
        }
    }

    #[inline]
    fn is_slow(&self, index: usize, spent: Duration) -> bool {
        let limit = self.shared.settings.warning_unary_duration;
        spent > limit
            && !limit.is_zero()
            && !self.shared.service.methods()[index]
                .path
                .starts_with(UNTIMED_PACKAGE)
    }

    #[cold]
    fn describe_slow_call(&self, index: usize, duration: Duration, code: Code) -> SlowCall {
        SlowCall {
            at: self.now,
            method: self.shared.service.methods()[index],
            duration,
            response_bytes: 0,
            code,
            remote: self.peer.address.clone(),
            key: None,
            stages: None,
        }
    }

    /// Source: etcd v3.7.1 `server/etcdserver/api/v3rpc/interceptor.go`, `logExpensiveRequestStats`.
    #[cold]
    fn record_and_log(&self, mut call: SlowCall, request: &[u8], progress: CallProgress) {
        let metrics = &self.shared.settings.metrics;
        call.add_key_and_stages(request, progress, &metrics.log_timeline);
        let [queue, wal, quorum, apply, reply] = call
            .stages
            .unwrap_or_default()
            .map(|time| time.map(|it| GoDuration::from(it).to_string()));
        tracing::warn!(
            "time spent" = %GoDuration::from(call.duration),
            remote = call.remote,
            "response type" = call.method.path,
            "request count" = 1,
            "response count" = u8::from(call.code == Code::Ok),
            "response size" = call.response_bytes,
            queue,
            wal,
            quorum,
            apply,
            reply,
            "request stats"
        );
        metrics.slow_calls.record(call);
    }
}
