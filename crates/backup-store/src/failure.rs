//! Turns failed requests into errors that name the likely cause, and repeat no secret.

use std::io;
use std::os::unix::fs::MetadataExt as _;

use kvorum_proto::comment::read_variable;

/// A server's message is cut after this many bytes.
const TEXT_BYTES_MAX: usize = 1_000;
const SECRET_VARIABLES: [&str; 4] = [
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_TOKEN",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
];
/// Shorter values are not secret, and occur in any text.
const SECRET_BYTES_MIN: usize = 8;

/// The beginnings of errors that we hand to the S3 client, which returns only their text.
pub(crate) const OTHER_REGION: &str = "the bucket is in the region";
pub(crate) const NO_CREDENTIALS: &str = "there is no other source of credentials";

/// What the errors of S3 and its client contain, and what that means.
#[rustfmt::skip]
const SIGNS: [(&str, FailureCause, &str); 16] = [
    (OTHER_REGION, FailureCause::Region, "AWS_REGION is wrong"),
    ("AuthorizationHeaderMalformed", FailureCause::Region, "AWS_REGION is probably not the bucket's region"),
    ("redirect without LOCATION", FailureCause::Region, "AWS_REGION is probably not the bucket's region"),
    (NO_CREDENTIALS, FailureCause::Credentials, "AWS_ACCESS_KEY_ID is not set"),
    ("SignatureDoesNotMatch", FailureCause::Credentials, "AWS_SECRET_ACCESS_KEY is wrong"),
    ("InvalidAccessKeyId", FailureCause::Credentials, "AWS_ACCESS_KEY_ID is unknown to the server"),
    ("InvalidToken", FailureCause::Credentials, "AWS_SESSION_TOKEN is wrong"),
    ("ExpiredToken", FailureCause::Credentials, "the session token has expired"),
    ("/latest/api/token", FailureCause::Credentials, "AWS_ACCESS_KEY_ID is not set, and there is no instance role"),
    ("RequestTimeTooSkewed", FailureCause::Clock, "this machine's clock differs from the server's"),
    ("NoSuchBucket", FailureCause::NoBucket, "the bucket does not exist"),
    ("AccessDenied", FailureCause::Permission, "the credentials lack a permission"),
    ("XMinioStorageFull", FailureCause::NoSpace, "the server is full"),
    ("QuotaExceeded", FailureCause::NoSpace, "the bucket's quota is used up"),
    ("certificate", FailureCause::Certificate, "the server's certificate is rejected; AWS_CA_BUNDLE can name its CA"),
    ("error sending request", FailureCause::Unreachable, "the server does not answer"),
];

/// Why a request has failed, in a form that anyone may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The server does not accept the keys.
    Credentials,
    /// The server or the file system denies the request.
    Permission,
    /// The server takes the request for too old or too new.
    Clock,
    /// The bucket does not exist.
    NoBucket,
    /// The bucket is in another region.
    Region,
    /// The folder is missing, not mounted, or no folder.
    Folder,
    /// There is no space.
    NoSpace,
    /// The server's certificate is rejected.
    Certificate,
    /// There is no answer.
    Unreachable,
    /// Only the error's text says more.
    Other,
}

impl FailureCause {
    /// The cause of an error from a [`Bucket`](crate::Bucket).
    pub fn of(error: &io::Error) -> Self {
        let failure = error.get_ref().and_then(|it| it.downcast_ref::<Failure>());
        failure.map_or(Self::Other, |it| it.0)
    }

    /// The value of a metric's label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Credentials => "credentials",
            Self::Permission => "permission",
            Self::Clock => "clock",
            Self::NoBucket => "no-bucket",
            Self::Region => "region",
            Self::Folder => "folder",
            Self::NoSpace => "no-space",
            Self::Certificate => "certificate",
            Self::Unreachable => "unreachable",
            Self::Other => "other",
        }
    }

    pub(crate) fn error(self, text: String) -> io::Error {
        io::Error::other(Failure(self, text))
    }

    fn of_file_error(error: &io::Error) -> Self {
        use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        match error.kind() {
            PermissionDenied | ReadOnlyFilesystem => Self::Permission,
            StorageFull | QuotaExceeded => Self::NoSpace,
            _ => Self::Folder,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct Failure(FailureCause, String);

pub(crate) fn describe_file_error(path: &std::path::Path, error: &io::Error) -> io::Error {
    let text = format!("{}: {error}{}", path.display(), describe_owner(path, error));
    FailureCause::of_file_error(error).error(text)
}

/// Names the user who may use a path that was denied. On NFS, root usually has no more rights than any other user.
fn describe_owner(path: &std::path::Path, error: &io::Error) -> String {
    let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
    let found = path.ancestors().find_map(|it| it.metadata().ok());
    match found.map(|it| it.uid()) {
        Some(owner) if is_denied && owner != rustix::process::geteuid().as_raw() => format!(
            ", because it belongs to the user ID {owner}; use that ID, as with `sudo -u '#{owner}'`, or give \
             the backup to a group of both users, with `chgrp -R GROUP` and `chmod -R g+rwX`"
        ),
        _ => String::new(),
    }
}

/// Puts the likely cause first, and appends the causes that the client leaves out, such as a refused connection.
pub(crate) fn describe_error(error: object_store::Error) -> io::Error {
    let text = without_secrets(&kvorum_go::format_error_chain(&error));
    if text.contains("LocalFileSystem") {
        let first: &dyn std::error::Error = &error;
        let mut causes = std::iter::successors(Some(first), |it| it.source());
        let found = causes.find_map(|it| it.downcast_ref::<io::Error>());
        return (found.map_or(FailureCause::Folder, FailureCause::of_file_error)).error(text);
    }
    match SIGNS.iter().find(|(sign, ..)| text.contains(sign)) {
        Some((_, cause, meaning)) => cause.error(format!("{meaning}: {text}")),
        // The answer to a request for an object's size has no body that would say more.
        None if text.contains("403 Forbidden") => FailureCause::Permission.error(format!(
            "the server denies the request; reading a backup needs s3:GetObject: {text}"
        )),
        None => FailureCause::Other.error(text),
    }
}

/// The place of the first `user:password@` after a scheme.
fn url_password(text: &str) -> Option<std::ops::Range<usize>> {
    text.match_indices("://").find_map(|(at, mark)| {
        let start = at + mark.len();
        let authority = text[start..].split(['/', ' ']).next()?;
        Some(start..start + authority.rfind('@')? + 1)
    })
}

/// Servers repeat the request in their errors, also encoded, and with tokens that this process got from elsewhere.
fn without_secrets(text: &str) -> String {
    let mut text = match text.split_once("<Error>") {
        None => text.to_owned(),
        Some((before, body)) => {
            let field = |name| {
                let (_, rest) = body.split_once(&format!("<{name}>"))?;
                rest.split('<').next()
            };
            let before = before.split("<?xml").next().unwrap_or_default();
            let fields: Vec<_> = ["Code", "Message"].into_iter().filter_map(field).collect();
            format!("{before}{}", fields.join(": "))
        }
    };
    // A password in the URL of the server or of a proxy.
    while let Some(password) = url_password(&text) {
        text.replace_range(password, "");
    }
    for secret in SECRET_VARIABLES.into_iter().filter_map(read_variable) {
        let secret = secret.to_string_lossy();
        if secret.trim().len() >= SECRET_BYTES_MIN {
            text = text.replace(secret.trim(), "(secret)");
        }
    }
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_keep_only_the_servers_code_and_message() {
        let body = "400 Bad Request: <?xml version=\"1.0\"?>\n<Error><Code>InvalidToken</Code><Message>It is \
                    malformed.</Message><Token-0>from-a-role</Token-0></Error>";
        assert_eq!(
            without_secrets(body),
            "400 Bad Request: InvalidToken: It is malformed."
        );
    }
}
