//! Checks certificate names against the client's address.
//!
//! Source: etcd v3.7.1 `client/pkg/transport/listener_tls.go` (`checkCertSAN`, `isHostInDNS`).

use std::net::IpAddr;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvorum_net::dns::{look_up_host, look_up_names};
use kvorum_net::first_success;

/// How long a lookup runs alone. One after the other, slow lookups would take longer than the caller waits.
const LOOKUP_HEAD_START: Duration = Duration::from_millis(100);
/// After this time, a recent answer stands in for a slow lookup.
const LOOKUP_PATIENCE: Duration = Duration::from_secs(1);

/// Checks that a subject alternative name matches `address`, directly or through DNS. A certificate without
/// such names matches any address.
///
/// # Errors
/// No name matches. The message is etcd's.
pub(super) async fn check_san_matches_address(
    hosts: &[String],
    addresses: &[IpAddr],
    address: IpAddr,
) -> Result<(), String> {
    if addresses.iter().any(|it| it.to_canonical() == address)
        || hosts.is_empty() && addresses.is_empty()
    {
        return Ok(());
    }
    if hosts.is_empty() {
        let valid: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let valid = valid.join(", ");
        return Err(format!(
            "x509: certificate is valid for {valid}, not {address}"
        ));
    }
    let failure = match any_host_resolves_to(hosts, address).await {
        Ok(true) => return Ok(()),
        Ok(false) => String::new(),
        Err(failure) => format!(" ({failure})"),
    };
    let quoted: Vec<String> = hosts.iter().map(|host| format!("{host:?}")).collect();
    let quoted = quoted.join(" ");
    Err(format!(
        "tls: \"{address}\" does not match any of DNSNames [{quoted}]{failure}"
    ))
}

/// Tries a reverse lookup first, then forward lookups. Wildcard names can match only in the reverse lookup.
async fn any_host_resolves_to(hosts: &[String], address: IpAddr) -> Result<bool, String> {
    // An attempt fails with `None` if its answer does not match.
    let reverse = async move {
        let names = look_up_names(address, LOOKUP_PATIENCE).await?;
        let matches_host = |name: &String| {
            hosts.iter().any(|host| match host.strip_prefix('*') {
                Some(suffix) if suffix.starts_with('.') => name.ends_with(suffix),
                _ => host == name,
            })
        };
        names.iter().any(matches_host).then_some(()).ok_or(None)
    };
    let mut attempts = vec![reverse.boxed()];
    // An empty name would stand for this machine.
    let is_resolvable = |host: &&String| !host.is_empty() && !host.starts_with("*.");
    for host in hosts.iter().filter(is_resolvable) {
        let forward = async move {
            let found = look_up_host(host, 0, LOOKUP_PATIENCE).await?;
            let matches = found.iter().any(|found| found.ip() == address);
            matches.then_some(()).ok_or(None)
        };
        attempts.push(forward.boxed());
    }
    match first_success(attempts, LOOKUP_HEAD_START).await {
        Ok(()) => Ok(true),
        Err(failures) => failures.into_iter().flatten().last().map_or(Ok(false), Err),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::check_san_matches_address;

    #[tokio::test]
    async fn client_address_must_match_certificate_san() {
        let address: IpAddr = "127.0.0.1".parse().expect("valid address");
        let check = async |hosts: &[&str], addresses: &[&str]| {
            let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
            let addresses: Vec<IpAddr> = addresses
                .iter()
                .map(|text| text.parse().expect("valid address"))
                .collect();
            check_san_matches_address(&hosts, &addresses, address).await
        };
        assert_eq!(check(&[], &[]).await, Ok(()));
        assert_eq!(check(&[], &["10.0.0.1", "127.0.0.1"]).await, Ok(()));
        assert_eq!(
            check(&[], &["10.0.0.1", "::1"]).await,
            Err("x509: certificate is valid for 10.0.0.1, ::1, not 127.0.0.1".to_owned())
        );
        // `localhost` resolves on every machine.
        assert_eq!(check(&["localhost"], &[]).await, Ok(()));
        assert_eq!(
            check(&["a.invalid", "localhost"], &["10.0.0.1"]).await,
            Ok(())
        );
        assert!(check(&[""], &[]).await.is_err());
        let refused = check(&["a.invalid", "*.invalid"], &["10.0.0.1"]).await;
        let text =
            "tls: \"127.0.0.1\" does not match any of DNSNames [\"a.invalid\" \"*.invalid\"]";
        assert!(refused.is_err_and(|error| error.starts_with(text)));
    }
}
