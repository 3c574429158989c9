//! Endpoints, certificates and credentials, from flags or `ETCDCTL_*` variables.

use std::path::PathBuf;

use kvorum_cli::{CommandError, ParsedArgs, go, input};
use kvorum_client::TlsOptions;

use super::text::plain_error;
use crate::password::split_or_prompt_password;
use crate::settings::discover_allowed_endpoints;

const DEFAULT_ENDPOINTS: &str = "127.0.0.1:2379,127.0.0.1:4001";

pub(super) async fn resolve_endpoints(line: &ParsedArgs) -> Result<Vec<String>, CommandError> {
    if let Some(domain) = string_from_flag_or_env(line, "discovery-srv")? {
        let service = input::require_utf8(
            "ETCDCTL_DISCOVERY_SRV_NAME",
            &env_value_for_flag("discovery-srv-name"),
        )?;
        let found = discover_allowed_endpoints(&domain, &service, is_discovery_insecure(line))
            .await
            .map_err(plain_error)?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    let given = ["endpoints", "endpoint", "peers"]
        .into_iter()
        .find_map(|name| string_from_flag_or_env(line, name).transpose())
        .transpose()?;
    let urls = kvorum_proto::list::items(given.as_deref().unwrap_or(DEFAULT_ENDPOINTS));
    let with_scheme = |url: &str| {
        if url.contains("://") {
            url.to_owned()
        } else {
            format!("http://{url}")
        }
    };
    Ok(urls.into_iter().map(with_scheme).collect())
}

pub(super) fn tls_options(line: &ParsedArgs) -> Result<TlsOptions, CommandError> {
    let [ca_file, cert_file, key_file] =
        ["ca-file", "cert-file", "key-file"].map(|name| path_from_flag_or_env(line, name));
    if cert_file.is_some() != key_file.is_some() {
        let [key, cert] = [key_file, cert_file].map(Option::unwrap_or_default);
        let (key, cert) = (input::display_path(&key), input::display_path(&cert));
        return Err(plain_error(format!(
            "KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
        )));
    }
    for path in [&cert_file, &key_file, &ca_file].into_iter().flatten() {
        path.metadata().map_err(|error| {
            plain_error(format!(
                "open {}: {}",
                input::display_path(path),
                go::format_os_error(&error)
            ))
        })?;
    }
    // SRV records are not authenticated, so the certificate must name the domain instead of the host.
    let server_name =
        string_from_flag_or_env(line, "discovery-srv")?.filter(|_| !is_discovery_insecure(line));
    Ok(TlsOptions {
        ca_file,
        cert_file,
        key_file,
        server_name,
        skip_verify: false,
    })
}

/// Returns the user name and password if a user is given, prompting for a missing password.
pub(super) async fn read_or_prompt_credentials(
    line: &ParsedArgs,
) -> Result<Option<(String, String)>, CommandError> {
    let Some(user) = string_from_flag_or_env(line, "username")? else {
        return Ok(None);
    };
    let (user, password) = split_or_prompt_password(&user, "Password: ", plain_error).await?;
    Ok(Some((user.to_owned(), password)))
}

fn is_discovery_insecure(line: &ParsedArgs) -> bool {
    line.bool_flag("insecure-discovery") || !env_value_for_flag("insecure-discovery").is_empty()
}

fn string_from_flag_or_env(line: &ParsedArgs, flag: &str) -> Result<Option<String>, CommandError> {
    let mut value = line.string_flag(flag);
    if value.is_empty() {
        value = String::from_utf8(env_value_for_flag(flag)).map_err(|_| {
            plain_error(format!(
                "the environment variable for --{flag} is not valid UTF-8"
            ))
        })?;
    }
    Ok(Some(value).filter(|value| !value.is_empty()))
}

fn path_from_flag_or_env(line: &ParsedArgs, flag: &str) -> Option<PathBuf> {
    let path = [line.bytes_flag(flag), env_value_for_flag(flag)]
        .into_iter()
        .find(|path| !path.is_empty())?;
    Some(input::bytes_to_path(&path).to_owned())
}

fn env_value_for_flag(flag: &str) -> Vec<u8> {
    let name = format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"));
    match flag {
        // It may include a password, which may be any text.
        "username" => input::env_var(&name),
        _ => crate::settings::setting_from_variable(&name),
    }
}
