//! Entry points for the fuzzer. They send no query.

use super::configuration::ResolverConfig;
use super::hosts_file::{addresses_in_hosts_file, names_in_hosts_file};
use super::message::{
    A, DnsQuery, PTR, SRV, SrvRecord, parse_ip_address, parse_name, parse_records,
};
use super::name_services::parse_name_services;

/// Parses a name server's response, and returns whether it has SRV or PTR records.
///
/// # Panics
/// If a returned name could change the meaning of a URL or member list.
pub fn fuzz_response(bytes: &[u8]) -> bool {
    let _ = DnsQuery::new(1, "example.", SRV).map(|query| query.is_answered_by(bytes));
    let _ = parse_records(bytes, A, parse_ip_address);
    let targets = parse_records(bytes, SRV, |bytes, at| {
        Some(SrvRecord::parse_at(bytes, at)?.target)
    });
    let hosts = parse_records(bytes, PTR, parse_name);
    let names = [targets, hosts].map(Result::unwrap_or_default).concat();
    for name in &names {
        assert!(
            name.is_ascii() && !name.contains([',', '=', '/', ':', '@', ' ']),
            "{name:?} is not a host name"
        );
    }
    !names.is_empty()
}

/// Parses `resolv.conf`, `hosts` and `nsswitch.conf`, and returns whether there is a search list.
///
/// # Panics
/// If the resulting configuration would send no query.
pub fn fuzz_resolver_files(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    assert!(!parse_name_services(&text, false).is_empty());
    addresses_in_hosts_file(&text, "localhost");
    names_in_hosts_file(&text, [127, 0, 0, 1].into());
    let config = ResolverConfig::parse(&text, "");
    assert!(!config.servers.is_empty() && config.attempts > 0 && !config.timeout.is_zero());
    let names = config.candidate_names("etcd");
    let queries = names.iter().filter_map(|name| DnsQuery::new(1, name, SRV));
    assert_ne!(queries.count(), 0, "the name itself must be tried");
    !config.search.is_empty()
}
