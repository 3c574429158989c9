//! Configures the S3 client from the `AWS_*` variables.

use std::io;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::{ClientConfigKey, RetryConfig};

/// Retries of one request. They keep a hiccup from failing a whole base or export; longer outages get reported.
const RETRIES_MAX: usize = 4;
const RETRY_TIME_MAX: Duration = Duration::from_secs(45);

/// Creates a client without sending a request.
pub(crate) fn create_client(bucket: &str) -> io::Result<AmazonS3> {
    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_TIME_MAX,
        ..RetryConfig::default()
    };
    let mut builder = AmazonS3Builder::new()
        .with_retry(retry)
        .with_checksum_algorithm(Checksum::SHA256);
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        // A value from a file or a Kubernetes secret often ends with a line break.
        let value = value.trim();
        if name.starts_with("AWS_")
            && !value.is_empty()
            && let Ok(key) = name.to_ascii_lowercase().parse()
        {
            check_setting(key, value)
                .map_err(|problem| io::Error::other(format!("{name} {problem}")))?;
            builder = builder.with_config(key, value);
        }
    }
    let endpoint = [Key::S3Endpoint, Key::Endpoint]
        .iter()
        .find_map(|key| builder.get_config_value(key));
    if endpoint.is_some_and(|url| url.starts_with("http://")) {
        builder = builder.with_allow_http(true);
        if builder.get_config_value(&Key::AccessKeyId).is_some() {
            // Nothing uses TLS then, and the client would refuse to start in an image without CA certificates.
            builder =
                builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
        }
    }
    builder
        .with_bucket_name(bucket)
        .build()
        .map_err(describe_error)
}

/// Refuses values that cannot be part of a request, so that the error comes at the start and names the variable.
fn check_setting(key: Key, value: &str) -> Result<(), &'static str> {
    let is_url = |url: http::Uri| {
        let is_host_and_port =
            |it: &http::uri::Authority| it.port().is_some() || it.as_str() == it.host();
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(is_host_and_port)
    };
    match key {
        Key::Endpoint | Key::S3Endpoint if !value.parse().is_ok_and(is_url) => {
            Err("must be a URL such as https://host:9000")
        }
        Key::Region | Key::DefaultRegion
            if !value
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_".contains(it)) =>
        {
            Err("must be a name such as us-east-1")
        }
        Key::AccessKeyId | Key::Token if !value.chars().all(|it| it.is_ascii_graphic()) => {
            Err("has a space or a character that is not ASCII")
        }
        _ => Ok(()),
    }
}

/// Puts the likely cause first, and appends the causes that the client leaves out, such as a refused connection.
pub(crate) fn describe_error(error: object_store::Error) -> io::Error {
    const CAUSES: [(&str, &str); 5] = [
        ("SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY is wrong"),
        (
            "InvalidAccessKeyId",
            "AWS_ACCESS_KEY_ID is unknown to the server",
        ),
        ("NoSuchBucket", "the bucket does not exist"),
        ("AccessDenied", "the credentials lack a permission"),
        (
            "/latest/api/token",
            "AWS_ACCESS_KEY_ID is not set, and there is no instance role",
        ),
    ];
    let mut text = kvorum_backup::error_with_causes(&error).replace('\n', " ");
    if let Some((_, cause)) = CAUSES.iter().find(|(code, _)| text.contains(code)) {
        text = format!("{cause}: {text}");
    }
    io::Error::other(text)
}
