//! The parameters of a request to the keys API.
//!
//! Source: etcd v3.4.23, `etcdserver/api/v2http/client.go` (`parseKeyRequest`), also for the order of the checks.

use std::borrow::Cow;

use bytes::Bytes;
use kvorum_go::url;
use kvorum_transport::HttpRequest;
use kvorum_v2_store::{Error, NANOS_PER_SECOND, V2ErrorCode, V2Write, path};

use crate::clock;

/// Limits a key's length times its depth, because each missing parent is stored under its full path.
const PATH_COST_MAX: usize = 4 << 20;

pub(crate) struct KeyRequest {
    /// The parsed parameters. Reads use only the path and `is_recursive`.
    pub(crate) write: V2Write,
    pub(crate) wait: bool,
    pub(crate) wait_index: u64,
    pub(crate) stream: bool,
    pub(crate) quorum: bool,
    pub(crate) no_value_on_success: bool,
}

impl KeyRequest {
    pub(crate) fn parse(request: &HttpRequest, key: &[u8], body: &[u8]) -> Result<Self, Error> {
        if key.len() * path::ancestors(key).count() > PATH_COST_MAX {
            return Err(V2ErrorCode::InvalidField
                .with_cause("the v2 key is nested too deeply for its length"));
        }
        let form = FormParams::parse(request, body)?;
        let mut write = V2Write::new(&request.method, [path::KEYS, &path::clean(key)].concat());
        write.time = clock::now();
        write.value = form.bytes("value");
        write.previous_value = form.bytes("prevValue");
        write.previous_index = form.parse_number("prevIndex", V2ErrorCode::InvalidIndex)?;
        let wait_index = form.parse_number("waitIndex", V2ErrorCode::InvalidIndex)?;
        write.is_recursive = form.parse_flag("recursive")?;
        // The `sorted` parameter is validated but ignored, because directory listings are always sorted.
        form.parse_flag("sorted")?;
        let wait = form.parse_flag("wait")?;
        write.is_directory = form.parse_flag("dir")?;
        let (quorum, stream) = (form.parse_flag("quorum")?, form.parse_flag("stream")?);
        if wait && request.method != "GET" {
            return Err(
                V2ErrorCode::InvalidField.with_cause("\"wait\" can only be used with GET requests")
            );
        }
        if form.get("prevValue").is_some_and(<[u8]>::is_empty) {
            return Err(V2ErrorCode::PrevValueRequired.with_cause("\"prevValue\" cannot be empty"));
        }
        let no_value_on_success = form.parse_flag("noValueOnSuccess")?;
        let has_ttl = form.get("ttl").is_some_and(|ttl| !ttl.is_empty());
        if has_ttl {
            let ttl = i128::from(form.parse_number("ttl", V2ErrorCode::InvalidTtl)?)
                * i128::from(NANOS_PER_SECOND);
            // An expiry time after the year 2262 means that the node never expires.
            write.expiry = i64::try_from(i128::from(write.time) + ttl).unwrap_or(0);
        }
        write.previous_exists = form.parse_optional_flag("prevExist")?;
        write.is_refresh = form.parse_optional_flag("refresh")? == Some(true);
        if write.is_refresh && !write.value.is_empty() {
            return Err(
                V2ErrorCode::RefreshWithValue.with_cause("A value was provided on a refresh")
            );
        }
        if write.is_refresh && !has_ttl {
            return Err(V2ErrorCode::RefreshWithoutTtl.with_cause("No TTL value set"));
        }
        Ok(Self {
            write,
            wait,
            wait_index,
            stream,
            quorum,
            no_value_on_success,
        })
    }
}

type UnescapedBytes<'a> = Cow<'a, [u8]>;

/// Form parameters. The first occurrence of a name wins, and the body takes precedence over the query.
struct FormParams<'a>(Vec<(UnescapedBytes<'a>, UnescapedBytes<'a>)>);

impl<'a> FormParams<'a> {
    fn parse(request: &'a HttpRequest, body: &'a [u8]) -> Result<Self, Error> {
        const PARAMETERS_MAX: usize = 1000;
        let has_form = matches!(request.method.as_str(), "PUT" | "POST")
            && media_type(request).eq_ignore_ascii_case("application/x-www-form-urlencoded");
        let sources = has_form
            .then_some(body)
            .into_iter()
            .chain([request.query.as_bytes()]);
        let mut pairs = Vec::new();
        for pair in sources.flat_map(split_pairs) {
            if pairs.len() > PARAMETERS_MAX {
                return Err(V2ErrorCode::InvalidForm
                    .with_cause("too many parameters in the query string or form"));
            }
            let mut parts = pair.splitn(2, |byte| *byte == b'=');
            let mut next =
                || url::unescape_query(parts.next().unwrap_or_default()).map_err(invalid_form);
            pairs.push((next()?, next()?));
        }
        Ok(Self(pairs))
    }

    fn get(&self, name: &str) -> Option<&[u8]> {
        let pair = self.0.iter().find(|(key, _)| *key == name.as_bytes());
        pair.map(|(_, value)| &value[..])
    }

    fn bytes(&self, name: &str) -> Bytes {
        Bytes::copy_from_slice(self.get(name).unwrap_or_default())
    }

    fn parse_number(&self, name: &str, code: V2ErrorCode) -> Result<u64, Error> {
        let text = str::from_utf8(self.get(name).unwrap_or(b"0")).ok();
        let number = text
            .filter(|text| !text.starts_with('+'))
            .and_then(|text| text.parse().ok());
        number.ok_or_else(|| code.with_cause(format!("invalid value for \"{name}\"")))
    }

    fn parse_optional_flag(&self, name: &str) -> Result<Option<bool>, Error> {
        let invalid = || V2ErrorCode::InvalidField.with_cause(format!("invalid value for {name}"));
        let parse = |text| kvorum_go::to_bool(text).ok_or_else(invalid);
        self.get(name).map(parse).transpose()
    }

    /// etcd quotes the names of these flags in errors, but not those of the optional ones.
    fn parse_flag(&self, name: &str) -> Result<bool, Error> {
        let invalid =
            |_| V2ErrorCode::InvalidField.with_cause(format!("invalid value for \"{name}\""));
        Ok(self.parse_optional_flag(name).map_err(invalid)? == Some(true))
    }
}

/// A value may have a megabyte, which the standard library would search byte by byte.
fn split_pairs(source: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = memchr::memchr_iter(b'&', source).chain([source.len()]);
    ends.scan(0, |start, end| {
        Some(&source[std::mem::replace(start, end + 1)..end])
    })
}

/// The content type without its parameters.
pub(crate) fn media_type(request: &HttpRequest) -> &str {
    let content_type = request.header("content-type").unwrap_or("");
    content_type.split(';').next().unwrap_or("").trim()
}

/// Decodes the path of a request.
pub(crate) fn unescape_path(path: &str) -> Result<UnescapedBytes<'_>, Error> {
    url::unescape_path(path.as_bytes()).map_err(invalid_form)
}

fn invalid_form(cause: String) -> Error {
    V2ErrorCode::InvalidForm.with_cause(cause)
}
