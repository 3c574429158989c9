//! Converts client errors to command errors.
//!
//! Scripts see exactly etcd's messages. On a terminal, a hint with the endpoint and a suggested fix is added.

use std::io::IsTerminal as _;

use kvorum_cli::failure::{BAD_CONNECTION, ERROR, log_json};
use kvorum_cli::{CommandError, print_stderr};
use kvorum_client::{Code, Error};

pub(crate) fn client_error_with_code(code: u8, error: &Error) -> CommandError {
    let mut text = error.to_string();
    if !stderr_is_terminal() {
        log_timeout_details(error);
    } else if let Some(hint) = troubleshooting_hint(error) {
        text += &format!("\n{hint}");
    }
    CommandError::new(code, text)
}

pub(crate) fn from_client_error(error: Error) -> CommandError {
    client_error_with_code(ERROR, &error)
}

pub(crate) fn connection_failure(error: Error) -> CommandError {
    client_error_with_code(BAD_CONNECTION, &error)
}

/// Logs the endpoints tried and the last connection error, which a timeout's message omits.
pub(crate) fn log_timeout_details(error: &Error) {
    let Error::DeadlineExceeded {
        method,
        endpoints,
        reason,
    } = error
    else {
        return;
    };
    if stderr_is_terminal() {
        return print_stderr(&troubleshooting_hint(error).unwrap_or_default());
    }
    let reason = reason
        .as_deref()
        .unwrap_or("the endpoint is not responding; is the cluster healthy?");
    let message = match *method {
        "" => "cannot connect to any endpoint",
        _ => "retrying of unary invoker failed",
    };
    log_json(
        "warn",
        message,
        &[
            ("logger", "etcd-client"),
            ("target", endpoints),
            ("method", method),
            ("error", reason),
        ],
    );
}

fn stderr_is_terminal() -> bool {
    std::io::stderr().is_terminal()
}

/// Hints for the user, keyed by a substring of the connection error.
const CONNECTION_ERROR_HINTS: [(&str, &str); 14] = [
    (
        "proxyconnect",
        "Check the proxy in HTTPS_PROXY, or add the endpoint's host to NO_PROXY.",
    ),
    (
        "refused",
        "Check that the server is running and that --endpoints is correct.",
    ),
    ("lookup", "Cannot resolve the host name: check --endpoints."),
    (
        "i/o timeout",
        "The host does not respond: check --endpoints, the network and firewalls.",
    ),
    (
        "signed by unknown authority",
        "The server's certificate is not trusted: specify its CA with --cacert.",
    ),
    (
        "subjectAltName",
        "The server's certificate does not match the endpoint's host name.",
    ),
    (
        "certificate has expired",
        "The server's certificate has expired.",
    ),
    (
        "certificate required",
        "The server requires a client certificate: use --cert and --key.",
    ),
    (
        "unknown certificate authority",
        "The server does not trust the client certificate in --cert.",
    ),
    (
        "failed to verify certificate",
        "The server's certificate is invalid.",
    ),
    (
        "does not look like a TLS handshake",
        "The server does not use TLS on this port: use http:// in --endpoints.",
    ),
    (
        "no response",
        "The server may be frozen, overloaded, at its open file limit, or waiting to start, join or restore; see its log.\n--dial-timeout sets how long to wait.",
    ),
    (
        "no connection available",
        "The member is starting or cannot serve; see `status`.",
    ),
    (
        "server preface",
        "Check that this is a client port, and whether it needs https:// and a client certificate.",
    ),
];

/// Hints for the user, keyed by the server's exact error message.
const SERVER_ERROR_HINTS: [(&str, &str); 9] = [
    (
        "etcdserver: unhealthy cluster",
        "Nothing was changed: too few members are healthy for this; see `status`.",
    ),
    (
        "there is no connection available",
        "Nothing was changed: the member is not ready to serve; see `status`.",
    ),
    (
        "etcdserver: user name is empty",
        "Authenticate with --user NAME[:PASSWORD].",
    ),
    (
        "etcdserver: authentication failed, invalid user ID or password",
        "Check the user name and password in --user.",
    ),
    (
        "etcdserver: mvcc: database space exceeded",
        "`doctor` prints the commands that free space and clear the alarm.",
    ),
    (
        "RangeStream does not support custom sort orders",
        "--stream always sorts by key: remove either --stream, or --order and --sort-by.",
    ),
    (
        "RangeStream does not support revision filters",
        "Revision filters do not work with --stream: remove one or the other.",
    ),
    (
        "etcdserver: no leader",
        "The member has no leader and may be unable to reach a quorum; see `endpoint status \
         --cluster`.",
    ),
    (
        "etcdserver: request timed out",
        "The cluster is slow or has no leader; see `endpoint status --cluster`.",
    ),
];

pub(crate) fn troubleshooting_hint(error: &Error) -> Option<String> {
    match error {
        Error::DeadlineExceeded {
            endpoints,
            reason: None,
            ..
        } => Some(format!(
            "No response from {endpoints}. The cluster may have no leader (see `endpoint status`); \
             increase --command-timeout to wait longer."
        )),
        Error::DeadlineExceeded {
            reason: Some(reason),
            ..
        } => {
            let known = CONNECTION_ERROR_HINTS
                .iter()
                .find(|(part, _)| reason.contains(part));
            let advice = known.map_or("", |(_, advice)| advice);
            Some(format!("{reason}\n{advice}").trim_end().to_owned())
        }
        Error::Status(status) if status.code == Code::PERMISSION_DENIED => Some(
            "Run `user get NAME --detail` as root to see if the user exists, and what it may do."
                .to_owned(),
        ),
        Error::Status(status) if status.code == Code::UNAVAILABLE => {
            let message = &*status.message;
            let is_cut_short = ["timed out", "stopped"]
                .iter()
                .any(|it| message.contains(it));
            let hint = match server_error_hint(message) {
                Some(hint) => hint,
                None if is_cut_short => "The request may or may not have been applied.",
                // The member has answered, and refused.
                None if message.starts_with("etcdserver: ") => return None,
                None => "The connection was lost: the request may or may not have been applied.",
            };
            Some(hint.to_owned())
        }
        Error::Status(status) => server_error_hint(&status.message).map(str::to_owned),
        _ => None,
    }
}

fn server_error_hint(text: &str) -> Option<&'static str> {
    let known = SERVER_ERROR_HINTS.iter().find(|(known, _)| *known == text);
    known.map(|(_, advice)| *advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_hint_contains(reason: Option<&str>, advice: &str) {
        let error = Error::DeadlineExceeded {
            method: "/m",
            endpoints: "node:1".to_owned(),
            reason: reason.map(str::to_owned),
        };
        let hint = troubleshooting_hint(&error).expect("timeouts have a hint");
        assert!(hint.contains("node:1") && hint.contains(advice), "{hint}");
    }

    #[test]
    fn timeout_hint_depends_on_the_last_connection_error() {
        assert_hint_contains(None, "--command-timeout");
        assert_hint_contains(
            Some("connection error: node:1: Connection refused"),
            "server is running",
        );
        assert_hint_contains(
            Some("node:1: x509: certificate signed by unknown authority"),
            "--cacert",
        );
        assert_hint_contains(
            Some("node:1: there is no connection available"),
            "is starting",
        );
        assert_hint_contains(Some("node:1: something new"), "something new");
    }
}
