//! Asks one member for a report. Unlike other calls, this does not wait for a member that is down.

use bytes::Bytes;
use kvorum_client::{Client, Error};
use kvorum_proto::grpc::Code;
use kvorum_proto::kvorumpb::{ReportRequest, ReportResponse};

use crate::failure::troubleshooting_hint;
use crate::output::findings::wrap;

/// Returns the report as JSON.
pub(super) async fn fetch_report(
    client: &Client,
    name: &str,
    query: Bytes,
) -> Result<Bytes, Error> {
    let request = ReportRequest {
        name: name.to_owned(),
        query,
    };
    let call = client.call_method::<ReportResponse>("/kvorumpb.Insight/Report", &request);
    Ok(client.unless_unreachable(call).await?.body)
}

/// The code of the server's answer, or `Unavailable` without one.
pub(super) fn error_code(error: &Error) -> Code {
    match error {
        Error::Status(status) => Code::from_number(status.code.0 as usize),
        _ => Code::Unavailable,
    }
}

/// The cause of an error, without its code and endpoint.
pub(super) fn error_text(error: &Error) -> String {
    match error {
        Error::Status(status) => status.message.clone(),
        Error::DeadlineExceeded { reason: None, .. } => {
            "the endpoint is not responding; --command-timeout sets how long to wait".to_owned()
        }
        Error::DeadlineExceeded { endpoints, .. } => {
            let hint = troubleshooting_hint(error).unwrap_or_default();
            hint.replace(&format!("connection error: {endpoints}: "), "")
                .replace(".\n", "\n")
                .replace('\n', ". ")
        }
        _ => error.to_string(),
    }
}

/// One item of an error message that lists endpoints.
pub(super) fn cause_paragraph(endpoint: &str, cause: &str) -> String {
    format!("\n  {endpoint}\n{}", wrap("    ", cause).trim_end())
}
