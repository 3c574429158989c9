//! Turns replies and errors into HTTP responses.

use bytes::Bytes;
use kvorum_transport::http_responses::{self, json_string};
use kvorum_transport::{
    Code, HttpResponse, OutgoingHttpBody, ReplyBody, ReplyMemory, Status, StreamingHttpResponse,
    YieldingChunks,
};

use crate::json::{self, ChunkedJsonEncoder, EncodeError};
use crate::schema::Message;

pub(crate) const JSON: &str = "application/json";

pub(crate) fn success(body: OutgoingHttpBody) -> StreamingHttpResponse {
    StreamingHttpResponse {
        status: 200,
        headers: vec![
            ("Content-Type", JSON.to_owned()),
            ("Grpc-Metadata-Content-Type", "application/grpc".to_owned()),
        ],
        body,
    }
}

/// The JSON response to a unary call. A large one is transcoded as the client reads it.
pub(crate) fn unary_response(
    message: &'static Message,
    reply: ReplyBody,
    memory: ReplyMemory,
) -> Result<StreamingHttpResponse, Status> {
    let (length, source) = reply.into_chunks();
    let mut rest = ChunkedJsonEncoder::new(message, length, source);
    let first = rest.next_chunk().map_err(internal_error)?;
    Ok(success(if rest.is_finished() {
        OutgoingHttpBody::Whole(memory.attach_to(first))
    } else {
        // After an error the JSON stays unfinished, so the client cannot mistake it for the whole reply.
        let rest = std::iter::from_fn(move || match rest.is_finished() {
            true => None,
            false => rest.next_chunk().map_err(internal_error).ok(),
        });
        OutgoingHttpBody::Chunked(Box::new(YieldingChunks::new(
            std::iter::once(first)
                .chain(rest)
                .map(move |chunk| memory.attach_to(chunk)),
        )))
    }))
}

/// Encodes one streamed reply as a JSON line.
pub(crate) fn encode_stream_reply_as_json_line(
    message: &'static Message,
    reply: &[u8],
) -> Result<Bytes, Status> {
    let mut line = br#"{"result":"#.to_vec();
    json::encode(message, reply, &mut line).map_err(internal_error)?;
    line.extend_from_slice(b"}\n");
    Ok(line.into())
}

/// Like [`encode_stream_reply_as_json_line`], as the client reads. A chunk may be empty.
pub(crate) fn json_line_in_chunks(
    message: &'static Message,
    reply: ReplyBody,
) -> impl Iterator<Item = Bytes> + Send {
    let (length, source) = reply.into_chunks();
    let mut encoder = Some(ChunkedJsonEncoder::new(message, length, source));
    let rest = std::iter::from_fn(move || {
        if encoder.take_if(|it| it.is_finished()).is_some() {
            return Some(Bytes::from_static(b"}\n"));
        }
        // After an error the JSON stays unfinished, so the client cannot mistake it for the whole reply.
        let chunk = encoder.as_mut()?.next_chunk().map_err(internal_error).ok();
        encoder.take_if(|_| chunk.is_none());
        chunk
    });
    std::iter::once(Bytes::from_static(br#"{"result":"#)).chain(rest)
}

/// The JSON error line that ends a failed stream.
pub(crate) fn error_line(status: &Status) -> Bytes {
    format!("{{\"error\":{{{}}}}}\n", status_fields(status)).into()
}

/// The HTTP response to a stream that failed before its first message.
pub(crate) fn stream_error(status: &Status) -> HttpResponse {
    HttpResponse {
        body: error_line(status),
        ..error(status)
    }
}

/// The JSON error response to a failed request.
pub(crate) fn error(status: &Status) -> HttpResponse {
    // etcd 3.4 and 3.5 repeat the text in `error`, and clients such as Patroni recognize an error only by that.
    let (text, fields) = (json_string(status.message()), status_fields(status));
    let mut response = http_responses::ok(JSON, format!(r#"{{"error":{text},{fields}}}"#));
    response.status = http_status(status.code());
    if status.code() == Code::Unauthenticated {
        return response.with_header("WWW-Authenticate", status.message());
    }
    response
}

fn status_fields(status: &Status) -> String {
    let (code, message) = (status.code().number(), json_string(status.message()));
    format!(r#""code":{code},"message":{message}"#)
}

fn internal_error(error: EncodeError) -> Status {
    tracing::error!(%error, "failed to encode a reply as JSON");
    Status::new(Code::Internal, error.to_string())
}

/// Source: grpc-gateway v2.29.0 `runtime/errors.go`, `HTTPStatusFromCode`.
fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Canceled => 499,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    }
}
