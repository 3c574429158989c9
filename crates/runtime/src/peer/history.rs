//! The header in which peers show each other their [history](kvorum_member::history) outside of Raft messages.

use kvorum_member::history::HistoryStamp;
use kvorum_transport::{HttpRequest, IncomingResponse};

pub(super) const HEADER: &str = "x-kvorum-history";

pub(crate) fn header(stamp: HistoryStamp) -> (&'static str, String) {
    (HEADER, format!("{:x}", u64::from(stamp)))
}

pub(crate) fn of_request(request: &HttpRequest) -> HistoryStamp {
    request.header(HEADER).and_then(parse).unwrap_or_default()
}

pub(super) fn of_response(response: &IncomingResponse) -> HistoryStamp {
    response.header(HEADER).and_then(parse).unwrap_or_default()
}

fn parse(text: &str) -> Option<HistoryStamp> {
    u64::from_str_radix(text, 16).ok().map(HistoryStamp::from)
}
