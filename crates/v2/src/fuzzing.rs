//! The entry points for the fuzzer.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvorum_mvcc::Store;
use kvorum_transport::{HalfClosePolicy, HttpRequest};
use kvorum_v2_store::{KeyChange, V2Write, V2WriteBatch, path};

use crate::auth::basic_credentials;
use crate::form::{KeyRequest, unescape_path};

/// Runs lines of the form `METHOD KEY QUERY BODY` as one batch, and returns whether a write succeeded.
///
/// # Panics
/// If a request escapes from the clients' keys, or the batch changes a key twice.
pub fn fuzz_key_requests(bytes: &[u8]) -> bool {
    let view = Store::new().view();
    let mut batch = V2WriteBatch::new(&view);
    for write in bytes.split(|byte| *byte == b'\n').filter_map(parse_request) {
        let key = &write.path;
        assert!(
            key == path::KEYS || path::is_below(&path::clean(key), path::KEYS),
            "{key:?} is not a client's key"
        );
        if matches!(write.method.as_str(), "PUT" | "POST" | "DELETE") {
            batch.try_write(&write);
        }
    }
    let mut changed = BTreeSet::new();
    for change in batch.into_changes() {
        if let KeyChange::Put(key, _) | KeyChange::Delete(key) = change {
            assert!(
                changed.insert(key),
                "a transaction may change each key only once"
            );
        }
    }
    !changed.is_empty()
}

/// Parses the user name and password in a request's headers.
///
/// # Panics
/// If the name includes the separator.
pub fn fuzz_credentials(request: &HttpRequest) {
    if let Some((name, _)) = basic_credentials(request) {
        assert!(
            !name.contains(':'),
            "a user name must end at the first colon"
        );
    }
}

fn parse_request(line: &[u8]) -> Option<V2Write> {
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let mut next = || String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
    let request = HttpRequest {
        method: next(),
        path: next(),
        query: next(),
        headers: vec![(
            "content-type".into(),
            "application/x-www-form-urlencoded".into(),
        )],
        is_secure: false,
        peer: Arc::default(),
        half_close: HalfClosePolicy::default(),
    };
    let key = unescape_path(&request.path).ok()?;
    Some(
        KeyRequest::parse(&request, &key, parts.next().unwrap_or_default())
            .ok()?
            .write,
    )
}
