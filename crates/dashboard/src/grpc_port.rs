//! Answers `Insight.Report`, which carries the dashboard's files and calls to `etcdctl dashboard`, and its facts to
//! `etcdctl doctor`.
//!
//! No browser can call gRPC, so the checks of host and origin do not apply. In return, nothing is anonymous.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::kvorumpb::{ReportRequest, ReportResponse};
use kvorum_transport::{
    Call, CallContext, Code, GrpcMethod, ReplyBody, ReplySink, RequestStream, Service, Status,
    StreamSink, Turn,
};
use prost::Message;
use serde_json::{Value, json};

use crate::client_port::{self, DashboardRouter};
use crate::input::invalid_argument;
use crate::viewer::DashboardUserContext;

const REPORT: &str = "/kvorumpb.Insight/Report";

pub(crate) struct ReportService {
    site: Arc<DashboardRouter>,
    is_off: bool,
    report_index: Option<usize>,
    others: Arc<dyn Service>,
}

impl ReportService {
    pub(crate) fn new(site: Arc<DashboardRouter>, is_off: bool, others: Arc<dyn Service>) -> Self {
        let report_index = others.methods().iter().position(|it| it.path == REPORT);
        Self {
            site,
            is_off,
            report_index,
            others,
        }
    }
}

impl Service for ReportService {
    fn methods(&self) -> &[GrpcMethod] {
        self.others.methods()
    }

    fn handle_unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        if Some(call.index) != self.report_index {
            return self.others.handle_unary(turn, call, message, reply);
        }
        let (site, is_off, canceled) = (Arc::clone(&self.site), self.is_off, reply.closed());
        tokio::spawn(async move {
            tokio::select! {
                () = canceled => {}
                result = Box::pin(report(&site, is_off, call, message)) => {
                    reply.send(result.map(|body| ReplyBody::from_message(&ReportResponse { body })));
                }
            }
        });
    }

    fn start_stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        self.others.start_stream(call, replies)
    }

    fn end_turn(&self, turn: &mut Turn) {
        self.others.end_turn(turn);
    }
}

async fn report(
    site: &DashboardRouter,
    is_off: bool,
    call: Call,
    message: Bytes,
) -> Result<Bytes, Status> {
    let request = ReportRequest::decode(message).map_err(invalid_argument)?;
    let context = CallContext {
        metadata: call.metadata,
        deadline: call.deadline,
        peer: call.peer,
    };
    let reply = site.run_as_caller(context, |viewer| answer(site, is_off, request, viewer));
    Ok(reply.await?.to_string().into())
}

async fn answer(
    site: &DashboardRouter,
    is_off: bool,
    request: ReportRequest,
    viewer: DashboardUserContext,
) -> Result<Value, Status> {
    viewer.check_access(|it| it.check_identified())?;
    Ok(match request.name.as_str() {
        "doctor" => {
            viewer.check_access(|it| it.check_root())?;
            json!(site.health.all_facts().await)
        }
        "doctor-slow" => {
            viewer.check_access(|it| it.check_root())?;
            json!(site.health.local_slow_report())
        }
        _ if is_off => {
            return Err(Status::new(
                Code::Unimplemented,
                "the member runs with --kvorum-dashboard=off",
            ));
        }
        name => match client_port::find_file(name) {
            Some((kind, content)) => json!({ "type": kind, "content": content }),
            None => site.dispatch_api_call(name, &request.query, viewer).await?,
        },
    })
}
