//! Matches host names and IP addresses with the alternative names of a certificate.
//!
//! Go is more generous than the web's rules: `*.etcd` is a valid wildcard, and labels may be numbers or
//! contain underscores.

use std::net::IpAddr;

use super::constraints::AltNames;
use super::refusal::{Refusal, RefusalKind};

/// Maximum number of names that an error lists.
const LISTED_NAMES_MAX: usize = 100;

/// Checks that `host` is among `names`. The common name never counts, and only improves the error.
pub(super) fn check(names: &AltNames, common_name: &str, host: &str) -> Result<(), Refusal> {
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let cause = if let Ok(address) = bare.unwrap_or(host).parse::<IpAddr>() {
        let mut addresses = names.addresses.iter();
        if addresses.any(|it| it.to_canonical() == address.to_canonical()) {
            return Ok(());
        }
        mismatch(names.addresses.iter(), &address.to_string()).unwrap_or_else(|| {
            format!(
                "cannot validate certificate for {address} because it doesn't contain any IP SANs"
            )
        })
    } else if names.hosts.iter().any(|pattern| matches(pattern, host)) {
        return Ok(());
    } else if names.is_empty() && matches(common_name, host) {
        "certificate relies on legacy Common Name field, use SANs instead".to_owned()
    } else {
        mismatch(names.hosts.iter().map(|it| it.escape_debug()), host).unwrap_or_else(|| {
            format!("certificate is not valid for any names, but wanted to match {host}")
        })
    };
    let remedy = format!(
        "add {host} to the certificate's subjectAltName, or use a name that is listed there"
    );
    Err(Refusal::new(RefusalKind::Name, cause, &remedy))
}

fn mismatch(valid: impl Iterator<Item = impl ToString>, host: &str) -> Option<String> {
    let valid: Vec<String> = valid
        .take(LISTED_NAMES_MAX)
        .map(|it| it.to_string())
        .collect();
    (!valid.is_empty())
        .then(|| format!("certificate is valid for {}, not {host}", valid.join(", ")))
}

fn matches(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let wildcard_parent = pattern.strip_prefix("*.");
    if !is_host_name(relative) || !is_host_name(wildcard_parent.unwrap_or(pattern)) {
        return !relative.is_empty() && pattern.eq_ignore_ascii_case(host);
    }
    match (wildcard_parent, relative.split_once('.')) {
        (Some(parent), Some((_, other_parent))) => parent.eq_ignore_ascii_case(other_parent),
        _ => pattern.eq_ignore_ascii_case(relative),
    }
}

fn is_host_name(name: &str) -> bool {
    name.split('.').all(|label| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed)
    })
}
