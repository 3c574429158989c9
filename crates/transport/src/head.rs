//! Parses and validates HTTP/2 request headers.
//!
//! Clients repeat nearly the same headers in every request, so `http2` caches the result per header block.
//!
//! Source of codes and texts: grpc-go `internal/transport/http2_server.go`, `operateHeaders`, and
//! `internal/transport/http_util.go`.

use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use kvorum_proto::grpc::encode_status_message as percent_encode;

use super::hpack::HeaderList;
use super::metadata;
use super::routes::GrpcRouteTable;
use super::target::RequestTarget;
use super::{
    Code, GrpcMethod, HalfClosePolicy, HttpRequest, HttpResponse, Metadata, Status, http_responses,
};

/// Maximum number of digits in a `grpc-timeout` value.
const TIMEOUT_DIGITS_MAX: usize = 8;
const APPLICATION_GRPC: &[u8] = b"application/grpc";

/// HTTP status codes.
const OK: u16 = 200;
const BAD_REQUEST: u16 = 400;
const METHOD_NOT_ALLOWED: u16 = 405;
const UNSUPPORTED_MEDIA_TYPE: u16 = 415;

/// Forbidden in HTTP/2. Source: RFC 9113, section 8.2.2.
const CONNECTION_SPECIFIC_HEADERS: [&[u8]; 5] = [
    b"connection",
    b"proxy-connection",
    b"keep-alive",
    b"transfer-encoding",
    b"upgrade",
];

/// The result of parsing a request's headers.
#[derive(Debug)]
pub(super) enum ParsedHeaders {
    /// The headers violate HTTP/2.
    Malformed,
    TooLarge,
    /// Valid HTTP/2, but not an acceptable gRPC call.
    Rejected(HeaderRejection),
    Call(GrpcCallHeaders),
    /// A non-gRPC HTTP request, on a connection that serves them.
    Page(HttpRequest),
    /// A non-gRPC HTTP request on a gRPC-only connection, with the error response.
    NotGrpc(HttpResponse),
}

impl ParsedHeaders {
    /// Whether the headers start a gRPC call whose messages may be compressed with gzip.
    pub(super) fn uses_gzip(&self) -> bool {
        matches!(self, Self::Call(call) if call.uses_gzip)
    }
}

#[derive(Debug)]
pub(super) struct GrpcCallHeaders {
    pub(super) index: usize,
    pub(super) method: GrpcMethod,
    /// The call's timeout, from the `grpc-timeout` header.
    pub(super) timeout: Option<Duration>,
    pub(super) metadata: Metadata,
    pub(super) uses_gzip: bool,
}

/// The error for a request that is rejected because of its headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HeaderRejection {
    pub(super) http_status: u16,
    pub(super) status: Status,
}

impl HeaderRejection {
    /// Creates a rejection with HTTP status 200, so that gRPC clients see an ordinary failed call.
    pub(super) fn from_status(status: Status) -> Self {
        Self {
            http_status: OK,
            status,
        }
    }

    fn bad_header(text: String) -> Self {
        Self {
            http_status: BAD_REQUEST,
            status: Status::new(Code::Internal, text),
        }
    }
}

/// Reads the headers of a request. With `has_pages`, requests that are not gRPC are accepted as pages.
pub(super) fn parse_headers(
    fields: HeaderList,
    routes: &GrpcRouteTable,
    has_pages: bool,
) -> ParsedHeaders {
    if fields.too_large {
        return ParsedHeaders::TooLarge;
    }
    let Some(parts) = RequestHeaders::new(fields) else {
        return ParsedHeaders::Malformed;
    };
    if has_pages && !is_grpc(parts.content_type()) {
        let request = parts.into_http_request();
        return request.map_or(ParsedHeaders::Malformed, ParsedHeaders::Page);
    }
    let call = validate_grpc_headers(&parts).and_then(|timeout| {
        let found = routes.find(&String::from_utf8_lossy(&parts.path));
        let (index, method) = found.map_err(HeaderRejection::from_status)?;
        Ok(GrpcCallHeaders {
            uses_gzip: check_encoding_and_detect_gzip(&parts.metadata)?,
            index,
            method,
            timeout,
            metadata: parts.metadata.clone(),
        })
    });
    match call {
        Ok(call) => ParsedHeaders::Call(call),
        Err(refusal) if parts.method != b"HEAD" && parts.content_type().is_empty() => {
            ParsedHeaders::NotGrpc(grpc_only_error_page(&refusal))
        }
        Err(refusal) => ParsedHeaders::Rejected(refusal),
    }
}

/// The error for a non-gRPC request on a gRPC-only port. Includes a body, because tools like `curl` do not
/// show the gRPC status.
fn grpc_only_error_page(refusal: &HeaderRejection) -> HttpResponse {
    let text = "this connection serves only gRPC; send other HTTP requests over HTTP/1.1 or TLS, to a \
         port that serves HTTP";
    http_responses::error(refusal.http_status, text)
        .with_header("grpc-status", refusal.status.code().number().to_string())
        .with_header("grpc-message", percent_encode(refusal.status.message()))
}

/// The first `content-length` of a request, if it is a number.
pub(super) fn content_length(fields: &HeaderList) -> Option<u64> {
    let (_, value) = fields
        .list
        .iter()
        .find(|(name, _)| name == "content-length")?;
    parse_content_length_value(value)
}

fn parse_content_length_value(value: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(value).ok()?;
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

/// Whether the fields are valid as trailers, which excludes pseudo-headers.
pub(super) fn are_valid_trailers(fields: &HeaderList) -> bool {
    fields.list.iter().all(|(name, value)| {
        metadata::is_valid_header_name(name) && metadata::is_valid_header_value(value)
    })
}

/// Pseudo-headers and metadata. The authority is not validated: etcdctl 3.4 sends a URL, 3.5.0 clients send
/// `#initially=[...]`, and Unix socket clients send a path.
struct RequestHeaders {
    method: Vec<u8>,
    path: Vec<u8>,
    authority: Option<Vec<u8>>,
    metadata: Metadata,
}

impl RequestHeaders {
    /// Returns `None` if the headers are malformed. Source: RFC 9113, section 8.
    fn new(fields: HeaderList) -> Option<Self> {
        let (mut method, mut path, mut scheme, mut authority) = (None, None, None, None);
        let mut regular = 0;
        let length = content_length(&fields);
        for (name, value) in &fields.list {
            if !metadata::is_valid_header_value(value) {
                return None;
            }
            if name.first() != Some(&b':') {
                regular += 1;
                if !metadata::is_valid_header_name(name)
                    || CONNECTION_SPECIFIC_HEADERS.contains(&&name[..])
                    || (name == "te" && value != "trailers")
                    || (name == "content-length" && parse_content_length_value(value)? != length?)
                {
                    return None;
                }
                continue;
            }
            let pseudo = match &name[..] {
                b":method" => &mut method,
                b":path" => &mut path,
                b":scheme" => &mut scheme,
                b":authority" => &mut authority,
                _ => return None,
            };
            if regular > 0 || pseudo.replace(value.to_vec()).is_some() {
                return None;
            }
        }
        scheme?;
        let pseudos = fields.list.len() - regular;
        Some(Self {
            method: method?,
            path: path.filter(|path| !path.is_empty())?,
            authority,
            metadata: Metadata::new(fields.list.into_iter().skip(pseudos)),
        })
    }

    fn content_type(&self) -> &[u8] {
        self.metadata.get_bytes("content-type").unwrap_or_default()
    }

    fn into_http_request(self) -> Option<HttpRequest> {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let RequestTarget { path, query, .. } = RequestTarget::parse(&self.path)?;
        let host = self.authority.map(|host| ("host".to_owned(), text(host)));
        Some(HttpRequest {
            method: text(self.method),
            path,
            query,
            headers: host.into_iter().chain(self.metadata.to_pairs()).collect(),
            // Non-gRPC requests are served over HTTP/2 only with TLS.
            is_secure: true,
            // The connection fills in the client's details later.
            peer: Arc::default(),
            half_close: HalfClosePolicy::default(),
        })
    }
}

/// Validates the gRPC headers and returns the call's timeout.
///
/// # Errors
/// The request is not gRPC, or its headers are malformed.
fn validate_grpc_headers(parts: &RequestHeaders) -> Result<Option<Duration>, HeaderRejection> {
    let content_type = parts.content_type();
    if !is_grpc(content_type) {
        let text = format!(
            "invalid gRPC request content-type {:?}",
            String::from_utf8_lossy(content_type)
        );
        return Err(HeaderRejection {
            http_status: UNSUPPORTED_MEDIA_TYPE,
            status: Status::new(Code::InvalidArgument, text),
        });
    }
    if let Some(text) = parts.metadata.find_malformed_binary() {
        return Err(HeaderRejection::bad_header(text));
    }
    let timeout = parts.metadata.get_bytes("grpc-timeout");
    let timeout = timeout
        .map(parse_timeout)
        .transpose()
        .map_err(|text| HeaderRejection::bad_header(format!("malformed grpc-timeout: {text}")))?;
    if parts.method != b"POST" {
        let text = format!(
            "Received a HEADERS frame with :method {:?} which should be POST",
            String::from_utf8_lossy(&parts.method)
        );
        return Err(HeaderRejection {
            http_status: METHOD_NOT_ALLOWED,
            status: Status::new(Code::Internal, text),
        });
    }
    Ok(timeout)
}

/// Returns the deadline of a request that arrives now.
///
/// # Errors
/// The deadline has already passed. The call must not run, because the client considers it failed.
pub(super) fn deadline_from_timeout(timeout: Option<Duration>) -> Result<Option<Instant>, Status> {
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
        return Err(Status::deadline_exceeded());
    }
    Ok(deadline)
}

/// Returns whether the messages of a call may be compressed with gzip.
///
/// # Errors
/// The call uses an unsupported compression.
fn check_encoding_and_detect_gzip(metadata: &Metadata) -> Result<bool, HeaderRejection> {
    let encoding = metadata.get_bytes("grpc-encoding").unwrap_or_default();
    if matches!(encoding, b"" | b"identity" | b"gzip") {
        return Ok(encoding == b"gzip");
    }
    let encoding = String::from_utf8_lossy(encoding);
    let text = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
    Err(HeaderRejection::from_status(Status::new(
        Code::Unimplemented,
        text,
    )))
}

/// Whether a content type is `application/grpc`, alone or with a suffix or parameters.
fn is_grpc(content_type: &[u8]) -> bool {
    let Some((start, rest)) = content_type.split_at_checked(APPLICATION_GRPC.len()) else {
        return false;
    };
    start.eq_ignore_ascii_case(APPLICATION_GRPC) && matches!(rest.first(), None | Some(b'+' | b';'))
}

/// Parses a `grpc-timeout` value: up to eight digits and a unit.
fn parse_timeout(value: &[u8]) -> Result<Duration, String> {
    let invalid = |problem| {
        let shown = String::from_utf8_lossy(value);
        Err(format!("transport: timeout {problem}: {shown:?}"))
    };
    let (unit, digits) = match value {
        [digits @ .., unit] if !digits.is_empty() => (*unit, digits),
        _ => return invalid("string is too short"),
    };
    if digits.len() > TIMEOUT_DIGITS_MAX {
        return invalid("string is too long");
    }
    let to_duration = match unit {
        b'H' => Duration::from_hours,
        b'M' => Duration::from_mins,
        b'S' => Duration::from_secs,
        b'm' => Duration::from_millis,
        b'u' => Duration::from_micros,
        b'n' => Duration::from_nanos,
        _ => return invalid("unit is not recognized"),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        let digits = String::from_utf8_lossy(digits);
        return Err(format!(
            "strconv.ParseUint: parsing {digits:?}: invalid syntax"
        ));
    }
    let number = digits
        .iter()
        .fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    Ok(to_duration(number))
}

/// Like [`percent_encode`], truncated to `bytes_max`.
pub(super) fn percent_encode_truncated(text: &str, bytes_max: usize) -> std::borrow::Cow<'_, str> {
    let encoded = percent_encode(text);
    if encoded.len() <= bytes_max {
        return encoded;
    }
    // Do not split a three-byte percent escape.
    let last = encoded.as_bytes()[..bytes_max].iter().rev().take(2);
    let cut = last.enumerate().find(|(_, byte)| **byte == b'%');
    let end = cut.map_or(bytes_max, |(after, _)| bytes_max - after - 1);
    encoded[..end].to_owned().into()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::{
        Code, HeaderRejection, Metadata, RequestHeaders, Status, check_encoding_and_detect_gzip,
        parse_timeout, percent_encode, percent_encode_truncated, validate_grpc_headers,
    };
    use crate::hpack::HeaderList;

    fn header_list(list: &[(&str, &str)]) -> HeaderList {
        let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        HeaderList {
            list: list
                .iter()
                .map(|(name, value)| (copy(name), copy(value)))
                .collect(),
            ..HeaderList::default()
        }
    }

    /// Parses `headers` preceded by the usual pseudo-headers.
    fn parse_request(method: &str, headers: &[(&str, &str)]) -> Option<RequestHeaders> {
        let pseudo = [
            (":method", method),
            (":scheme", "http"),
            (":path", "/a.B/C"),
            (":authority", "unix:%2Ftmp%2Fetcd"),
        ];
        RequestHeaders::new(header_list(&[&pseudo[..], headers].concat()))
    }

    #[test]
    fn requests_with_invalid_or_missing_http2_headers_are_rejected() {
        let cases: &[(&[(&str, &str)], bool)] = &[
            (
                &[
                    ("te", "trailers"),
                    ("x", "anything \t goes"),
                    ("x", ""),
                    ("y", "\u{e9}"),
                ],
                true,
            ),
            (&[("te", "gzip")], false),
            (&[("content-length", "+1")], false),
            (&[("content-length", "1"), ("content-length", "2")], false),
            (&[("Upper", "x")], false),
            (&[("", "x")], false),
            (&[("a b", "x")], false),
            (&[("x", "a\nb")], false),
            (&[("x", "a\0b")], false),
            (&[("connection", "close")], false),
            (&[("x", "y"), (":path", "/")], false),
            (&[(":path", "/")], false),
            (&[(":status", "200")], false),
        ];
        for (headers, valid) in cases {
            assert_eq!(
                parse_request("POST", headers).is_some(),
                *valid,
                "{headers:?}"
            );
        }
        let incomplete: &[&[(&str, &str)]] = &[
            &[],
            &[(":method", "POST"), (":path", "/")],
            &[(":method", "POST"), (":scheme", "http")],
            &[(":scheme", "http"), (":path", "/")],
            &[(":method", "POST"), (":scheme", "http"), (":path", "")],
        ];
        for list in incomplete {
            assert!(RequestHeaders::new(header_list(list)).is_none(), "{list:?}");
        }
        let parts = parse_request("POST", &[("token", "abc")]).unwrap();
        assert_eq!(
            (&parts.path[..], parts.metadata.get_str("token")),
            (&b"/a.B/C"[..], Some("abc"))
        );
        assert_eq!(parts.metadata.get_bytes(":authority"), None);
    }

    #[test]
    fn grpc_timeout_is_parsed_per_specification() {
        let cases: &[(&str, Result<Duration, &str>)] = &[
            ("1H", Ok(Duration::from_secs(3600))),
            ("2M", Ok(Duration::from_secs(120))),
            ("3S", Ok(Duration::from_secs(3))),
            ("99999999m", Ok(Duration::from_millis(99_999_999))),
            ("5u", Ok(Duration::from_micros(5))),
            ("0n", Ok(Duration::ZERO)),
            ("S", Err("transport: timeout string is too short: \"S\"")),
            ("", Err("transport: timeout string is too short: \"\"")),
            (
                "123456789S",
                Err("transport: timeout string is too long: \"123456789S\""),
            ),
            (
                "5x",
                Err("transport: timeout unit is not recognized: \"5x\""),
            ),
            (
                "-5S",
                Err("strconv.ParseUint: parsing \"-5\": invalid syntax"),
            ),
            (
                "+5S",
                Err("strconv.ParseUint: parsing \"+5\": invalid syntax"),
            ),
        ];
        for (text, expected) in cases {
            let expected = expected.map_err(str::to_owned);
            assert_eq!(parse_timeout(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn unknown_grpc_encoding_is_rejected() {
        let cases = [
            (None, None),
            (Some(""), None),
            (Some("identity"), None),
            (Some("gzip"), None),
            (
                Some("snappy"),
                Some("grpc: Decompressor is not installed for grpc-encoding \"snappy\""),
            ),
        ];
        for (encoding, expected) in cases {
            let pairs: Vec<_> = encoding
                .map(|encoding| ("grpc-encoding", encoding))
                .into_iter()
                .collect();
            let expected = expected
                .map(|text| HeaderRejection::from_status(Status::new(Code::Unimplemented, text)));
            assert_eq!(
                check_encoding_and_detect_gzip(&Metadata::from_pairs(&pairs)).err(),
                expected
            );
        }
    }

    #[test]
    fn grpc_status_messages_are_percent_encoded() {
        let cases = [
            ("etcdserver: no leader", "etcdserver: no leader"),
            ("100%", "100%25"),
            ("a\nb\tc", "a%0Ab%09c"),
            ("schlüssel", "schl%C3%BCssel"),
        ];
        for (text, expected) in cases {
            assert_eq!(percent_encode(text), expected);
        }
    }

    #[test]
    fn truncating_a_status_message_never_splits_a_percent_escape() {
        for (bytes_max, expected) in [
            (7, "ab%25cd"),
            (6, "ab%25c"),
            (5, "ab%25"),
            (4, "ab"),
            (3, "ab"),
            (2, "ab"),
            (1, "a"),
            (0, ""),
        ] {
            assert_eq!(percent_encode_truncated("ab%cd", bytes_max), expected);
        }
    }

    #[test]
    fn invalid_grpc_headers_get_grpc_go_errors() {
        let grpc = ("content-type", "application/grpc");
        type HeaderCase<'a> = (
            &'a str,
            &'a [(&'a str, &'a str)],
            Option<(u16, Code, &'a str)>,
        );
        let cases: &[HeaderCase<'_>] = &[
            ("POST", &[grpc], None),
            ("POST", &[("content-type", "application/grpc+proto")], None),
            (
                "POST",
                &[("content-type", "application/grpc;charset=utf-8")],
                None,
            ),
            ("POST", &[grpc, ("grpc-encoding", "identity")], None),
            (
                "GET",
                &[grpc],
                Some((
                    405,
                    Code::Internal,
                    "Received a HEADERS frame with :method \"GET\" which should be POST",
                )),
            ),
            (
                "GET",
                &[],
                Some((
                    415,
                    Code::InvalidArgument,
                    "invalid gRPC request content-type \"\"",
                )),
            ),
            (
                "POST",
                &[("content-type", "application/grpcx")],
                Some((
                    415,
                    Code::InvalidArgument,
                    "invalid gRPC request content-type \"application/grpcx\"",
                )),
            ),
            (
                "POST",
                &[grpc, ("grpc-timeout", "5x")],
                Some((
                    400,
                    Code::Internal,
                    "malformed grpc-timeout: transport: timeout unit is not recognized: \"5x\"",
                )),
            ),
            (
                "POST",
                &[grpc, ("trace-bin", "?")],
                Some((
                    400,
                    Code::Internal,
                    "malformed binary metadata \"?\" in header \"trace-bin\": illegal base64 data at input byte 0",
                )),
            ),
        ];
        for (method, headers, expected) in cases {
            let parts = parse_request(method, headers).unwrap();
            let refusal = validate_grpc_headers(&parts).err();
            let actual = refusal.as_ref().map(|refusal| {
                let status = &refusal.status;
                (refusal.http_status, status.code(), status.message())
            });
            assert_eq!(actual, *expected, "{method} {headers:?}");
        }
    }
}
