//! Decides where to look for a host, from `/etc/nsswitch.conf`.
//!
//! Services other than `files` and `dns`, such as `mdns4` or `resolve`, are modules of the C library. Only a dynamically
//! linked program uses them. In a static one, a module would bring the machine's own glibc, which can crash a program that
//! contains another version. Official etcd is static too.
//!
//! Source: Go 1.26 `net/conf.go`, `lookupOrder`.

use std::net::{SocketAddr, ToSocketAddrs as _};

use super::configuration::read_text;

const NSSWITCH_CONF: &str = "/etc/nsswitch.conf";
/// Settings of the resolver that only the C library reads.
const C_LIBRARY_VARIABLES: [&str; 3] = ["LOCALDOMAIN", "RES_OPTIONS", "HOSTALIASES"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameService {
    HostsFile,
    Dns,
    CLibrary,
}

/// The services to ask, until one knows the host.
pub(super) fn name_services() -> Vec<NameService> {
    let is_set = |name| std::env::var_os(name).is_some();
    let has_variables = C_LIBRARY_VARIABLES.iter().any(is_set);
    let mut services = parse_name_services(&read_text(NSSWITCH_CONF), has_variables);
    if cfg!(target_feature = "crt-static") {
        services.retain(|service| *service != NameService::CLibrary);
    }
    services
}

/// Returns no address if the lookup fails. Blocks, and cannot be interrupted.
pub(super) fn ask_c_library(name: &str) -> Vec<SocketAddr> {
    (name, 0).to_socket_addrs().into_iter().flatten().collect()
}

pub(super) fn parse_name_services(text: &str, has_variables: bool) -> Vec<NameService> {
    use NameService::{CLibrary, Dns, HostsFile};

    let lines = text.lines().filter_map(|line| {
        let (database, services) = line.split('#').next()?.split_once(':')?;
        (database.trim() == "hosts").then_some(services)
    });
    // Go ignores actions, such as `[NOTFOUND=return]`.
    let outside_brackets = lines.flat_map(|line| line.split(['[', ']']).step_by(2));
    let mut words = Vec::from_iter(outside_brackets.flat_map(str::split_ascii_whitespace));
    if words.is_empty() {
        words = vec!["files", "dns"];
    }
    let mut services = Vec::new();
    for word in &words {
        let meant: &[_] = match *word {
            "files" => &[HostsFile],
            "dns" if has_variables => &[CLibrary, Dns],
            "dns" => &[Dns],
            _ if words.contains(&"dns") => &[CLibrary],
            // The module probably stands in for DNS, as `resolve` does.
            _ => &[CLibrary, Dns],
        };
        for service in meant {
            if !services.contains(service) {
                services.push(*service);
            }
        }
    }
    services
}

#[cfg(test)]
mod tests {
    use super::parse_name_services;

    #[test]
    fn c_library_is_asked_only_for_its_modules_and_variables() {
        for (text, has_variables, expected) in [
            ("passwd: sss", false, "[HostsFile, Dns]"),
            ("", true, "[HostsFile, CLibrary, Dns]"),
            (
                "hosts:\tdns [ !UNAVAIL=return ]\tfiles # nis",
                false,
                "[Dns, HostsFile]",
            ),
            (
                "hosts: files dns myhostname",
                false,
                "[HostsFile, Dns, CLibrary]",
            ),
            (
                "hosts: resolve files mdns dns",
                false,
                "[CLibrary, HostsFile, Dns]",
            ),
            ("hosts: resolve files", false, "[CLibrary, Dns, HostsFile]"),
        ] {
            let services = parse_name_services(text, has_variables);
            assert_eq!(format!("{services:?}"), expected, "{text}");
        }
    }
}
