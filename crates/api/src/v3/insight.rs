//! The Insight service, which etcd does not have. `Report` is answered by the dashboard, which wraps these services.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use kvorum_insight::{
    HistoryScan, KeyInterval, KeySpanSet, RECORDINGS_MAX, key_spans_readable_by, quotas_concerning,
    step_timer, usage_step,
};
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::check;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::kvorumpb::{
    FilteredTopRequest, HistoryRequest, HistoryResponse, QuotasRequest, QuotasResponse,
    RevisionAtRequest, RevisionAtResponse, TopRequest, UsageRequest, UsageResponse,
};
use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, Code, ReplySink, Status};

use super::reads::ReadRequest as _;
use super::{GrpcApi, access, audit, caller, decode_or_reject, ok_response, to_grpc_status};

const TOP_MS_DEFAULT: u32 = 1000;
const TOP_MS_MAX: u32 = 60_000;

pub(super) fn usage(api: &Arc<GrpcApi>, call: Call, message: Bytes, reply: ReplySink) {
    let request: UsageRequest = decode_or_reject!(message, reply);
    api.respond_from_task(reply, |member| async move {
        member.wait_for_read_index().await.map_err(to_grpc_status)?;
        let scans = member.insight().scans.clone();
        // The view is taken when the step starts, so waiting calls hold none.
        let step = scans.run(move || {
            read_usage(&member, &call, &request)
                .map_err(|error| audit::deny(&member, &call, &request.prefix, error))
        });
        ok_response(&step.await.ok_or_else(Status::canceled)??)
    });
}

fn read_usage(
    member: &MemberHandle,
    call: &Call,
    request: &UsageRequest,
) -> Result<UsageResponse, RequestError> {
    let view = member.read_view();
    let readable = readable_below(member, call, &view, &request.prefix)?;
    Ok(UsageResponse {
        header: Some(member.response_header(view.keys.current_revision())),
        ..usage_step(&view.keys, &readable, request, step_timer())
    })
}

/// The keys with `prefix` that the caller may read. Fails if there are none.
fn readable_below(
    member: &MemberHandle,
    call: &Call,
    view: &ReadView,
    prefix: &Bytes,
) -> Result<KeySpanSet, RequestError> {
    let user = caller::identify_caller(member, call, view)?;
    let asked = KeyInterval::prefix(prefix);
    let readable = key_spans_readable_by(&view.cluster.auth, user.principal()).intersect(&asked);
    // With nothing readable, this gives the error of a range, such as for an outdated token.
    let first = readable.ranges().first().unwrap_or(&asked);
    access::authorize_read(member, call, view, |it| {
        it.check_read(&first.start, &first.end)
    })?;
    Ok(readable)
}

pub(super) fn quotas(api: &GrpcApi, call: &Call, message: Bytes, reply: ReplySink) {
    let request: QuotasRequest = decode_or_reject!(message, reply);
    let (member, view) = (&api.member, api.member.read_view());
    let asked = readable_below(member, call, &view, &request.prefix)
        .map_err(|error| audit::deny(member, call, &request.prefix, error));
    reply.send(asked.and_then(|asked| {
        ok_response(&QuotasResponse {
            header: Some(member.response_header(view.keys.current_revision())),
            quotas: quotas_concerning(member.prefix_quotas(), &asked),
        })
    }));
}

pub(super) fn history(api: &Arc<GrpcApi>, call: Call, message: Bytes, reply: ReplySink) {
    let request: HistoryRequest = decode_or_reject!(message, reply);
    api.respond_from_task(reply, |member| async move {
        let mut range = RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            ..RangeRequest::default()
        };
        check::range(&range).map_err(to_grpc_status)?;
        member.wait_for_read_index().await.map_err(to_grpc_status)?;
        let view = member.read_view();
        range.authorize(&member, &call, &view)?;
        let is_root = access::authorize_read(&member, &call, &view, |it| it.check_root()).is_ok();
        let header = member.response_header(view.keys.current_revision());
        let scan =
            HistoryScan::new(view.keys, &request).map_err(|error| to_grpc_status(error.into()))?;
        let mut page = run_scan(&member, scan).await?;
        page.header = Some(header);
        if is_root {
            // This also waits for a running step of apply, which publishes its view before it records the authors.
            let times = times_of(&member, &page).await;
            let (authors, members) = (&member.insight().authors, &view.cluster.membership);
            for (change, time) in page.changes.iter_mut().zip(times) {
                change.author = authors.find(change.revision, members);
                if let Some(author) = &mut change.author {
                    author.time = time.unwrap_or(0).into();
                }
            }
        }
        ok_response(&page)
    });
}

async fn run_scan(member: &MemberHandle, mut scan: HistoryScan) -> Result<HistoryResponse, Status> {
    loop {
        let step = member
            .insight()
            .scans
            .run(move || (scan.step(step_timer()), scan));
        match step.await.ok_or_else(Status::canceled)? {
            (Ok(None), unfinished) => scan = unfinished,
            (Ok(Some(page)), _) => return Ok(page),
            (Err(error), _) => return Err(to_grpc_status(error.into())),
        }
    }
}

async fn times_of(member: &MemberHandle, page: &HistoryResponse) -> Vec<Option<u32>> {
    let revisions = Vec::from_iter(page.changes.iter().map(|it| it.revision));
    let times = member.query_core(move |core| {
        Vec::from_iter(
            revisions
                .iter()
                .map(|it| core.revision_times().time_of(*it)),
        )
    });
    times.await.unwrap_or_default()
}

pub(super) fn revision_at(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request: RevisionAtRequest = decode_or_reject!(message, reply);
    api.respond_from_task(reply, |member| async move {
        let bounds = member.query_core(move |core| core.revision_times().revision_at(request.time));
        let bounds = bounds
            .await
            .ok_or_else(|| to_grpc_status(RequestError::Stopped))?;
        ok_response(&RevisionAtResponse {
            header: Some(member.response_header(member.current_revision())),
            revision_min: bounds.min,
            revision_max: bounds.max,
            now_ms: UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64,
        })
    });
}

pub(super) fn top(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request = FilteredTopRequest {
        top: Some(decode_or_reject!(message, reply)),
        ..FilteredTopRequest::default()
    };
    count_requests(api, request, reply);
}

pub(super) fn filtered_top(api: &Arc<GrpcApi>, message: Bytes, reply: ReplySink) {
    let request = decode_or_reject!(message, reply);
    count_requests(api, request, reply);
}

fn count_requests(api: &Arc<GrpcApi>, filtered: FilteredTopRequest, reply: ReplySink) {
    let request: TopRequest = filtered.top.unwrap_or_default();
    let milliseconds = match request.duration_ms {
        0 => TOP_MS_DEFAULT,
        milliseconds @ 1..=TOP_MS_MAX => milliseconds,
        _ => {
            let text = format!("top counts for at most {TOP_MS_MAX} ms");
            return reply.send(Err(Status::new(Code::InvalidArgument, text)));
        }
    };
    api.respond_from_task(reply, |member| async move {
        let recording = member
            .insight()
            .traffic
            .record_only(&request, filtered.prefix, filtered.client)
            .ok_or_else(|| {
                let text =
                    format!("{RECORDINGS_MAX} calls of top are already running on this member");
                Status::new(Code::ResourceExhausted, text)
            })?;
        tokio::time::sleep(Duration::from_millis(milliseconds.into())).await;
        let mut response = recording.finish();
        response.header = Some(member.response_header(member.current_revision()));
        ok_response(&response)
    });
}
