//! Configures the S3 client from the `AWS_*` variables.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_net::handshake::{AllowedCertNames, Trust};
use kvorum_proto::comment::read_variable;
use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};

use super::credentials::NoCredentials;
use super::http::VerifyingConnector;
use super::pages::CheckedPages;
use crate::failure::describe_error;

/// Retries of one request. They keep a hiccup from failing a whole base or export; longer outages get reported.
const RETRIES_MAX: usize = 4;
const RETRY_TIME_MAX: Duration = Duration::from_secs(45);

#[derive(Default)]
pub(super) struct S3Settings {
    builder: AmazonS3Builder,
    checksum: Option<String>,
    is_metadata_disabled: bool,
    uses_fips: bool,
    pub(super) omits_checksums: bool,
    pub(super) warnings: Vec<String>,
}

impl S3Settings {
    pub(super) fn from_environment(bucket: &str) -> io::Result<Self> {
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIME_MAX,
            ..RetryConfig::default()
        };
        let mut settings = Self {
            builder: AmazonS3Builder::new().with_retry(retry),
            ..Self::default()
        };
        for (name, _) in std::env::vars_os() {
            let name = name.to_string_lossy();
            let value = name.starts_with("AWS_").then(|| read_variable(&name));
            let value = value.flatten().unwrap_or_default();
            let value = value.to_string_lossy();
            // A value from a file or a Kubernetes secret often ends with a line break.
            if !value.trim().is_empty() {
                (settings.set(&name, value.trim()))
                    .map_err(|problem| io::Error::other(format!("{name} {problem}")))?;
            }
        }
        settings.adapt_to_endpoint(bucket);
        if settings.uses_fips {
            settings.choose_fips_endpoints(bucket)?;
        }
        let has = |key| settings.builder.get_config_value(&key).is_some();
        if let Some(none) = NoCredentials::find(has, settings.is_metadata_disabled) {
            settings.change(|it| it.with_credentials(Arc::new(none)));
        }
        let bundle = read_variable("AWS_CA_BUNDLE").unwrap_or_default();
        let bundle: &std::ffi::OsStr = OsStrExt::from_bytes(bundle.as_bytes().trim_ascii());
        let bundle = (!bundle.is_empty()).then_some(Path::new(bundle));
        let trust = Trust::open(bundle, AllowedCertNames::default())
            .map_err(|error| io::Error::other(format!("AWS_CA_BUNDLE: {error}")))?;
        settings.change(|it| {
            it.with_bucket_name(bucket)
                .with_http_connector(CheckedPages(VerifyingConnector(trust)))
        });
        Ok(settings)
    }

    pub(super) fn full_client(&self) -> io::Result<AmazonS3> {
        let builder = match &self.checksum {
            Some(name) => self.builder.clone().with_config(Key::Checksum, name),
            None => self
                .builder
                .clone()
                .with_checksum_algorithm(Checksum::SHA256),
        };
        builder.build().map_err(describe_error)
    }

    pub(super) fn plain_client(&self) -> io::Result<AmazonS3> {
        let builder = self
            .builder
            .clone()
            .with_config(Key::DisableBulkDelete, "true");
        builder.build().map_err(describe_error)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        // The client does not know these variables of Amazon's tools.
        match name {
            "AWS_REQUEST_CHECKSUM_CALCULATION" => {
                self.omits_checksums = match &*value.to_ascii_lowercase() {
                    "when_required" => true,
                    "when_supported" => false,
                    _ => return Err("must be when_supported or when_required"),
                };
            }
            "AWS_EC2_METADATA_DISABLED" => self.is_metadata_disabled = parse_switch(value)?,
            "AWS_USE_FIPS_ENDPOINT" => self.uses_fips = parse_switch(value)?,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT" => {
                self.change(|it| it.with_metadata_endpoint(value.trim_end_matches('/')));
            }
            "AWS_PROFILE" | "AWS_SHARED_CREDENTIALS_FILE" | "AWS_CONFIG_FILE" => {
                (self.warnings).push(format!(
                    "{name} has no effect, because the files of Amazon's tools are not read"
                ));
            }
            _ => {}
        }
        match name.to_ascii_lowercase().parse() {
            Ok(Key::Checksum) => self.checksum = Some(value.to_owned()),
            Ok(key) => {
                check_setting(key, value)?;
                self.change(|it| it.with_config(key, value));
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// The consoles of some providers show the endpoint with the bucket's name, which the client would add again.
    fn adapt_to_endpoint(&mut self, bucket: &str) {
        let get = |key| self.builder.get_config_value(&key);
        let keys = [Key::S3Endpoint, Key::Endpoint];
        let Some((key, url)) = keys.into_iter().find_map(|key| Some((key, get(key)?))) else {
            return;
        };
        let is_bucket_url = get(Key::VirtualHostedStyleRequest).is_some_and(|it| is_true(&it));
        let (scheme, rest) = url
            .trim_end_matches('/')
            .split_once("://")
            .unwrap_or_default();
        self.change(|it| {
            if scheme == "http" {
                it.with_allow_http(true)
            } else {
                it
            }
        });
        if is_bucket_url {
            return;
        }
        if let Some(server) = rest.strip_suffix(&format!("/{bucket}")) {
            self.change(|it| it.with_config(key, format!("{scheme}://{server}")));
        } else if rest.starts_with(&format!("{bucket}.")) {
            // The server itself may have that name.
            self.warnings.push(format!(
                "AWS_ENDPOINT_URL begins with the name of the bucket; if it is the bucket's own address, remove \
                 \"{bucket}.\" or set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true"
            ));
        } else if rest.contains('/') {
            let text =
                "AWS_ENDPOINT_URL has a path; the bucket and the prefix belong in the backup's URL";
            self.warnings.push(text.to_owned());
        }
    }

    /// Amazon's FIPS endpoints serve a bucket only under a host name of its own.
    fn choose_fips_endpoints(&mut self, bucket: &str) -> io::Result<()> {
        let get = |key| self.builder.get_config_value(&key);
        if let Some(url) = get(Key::S3Endpoint).or(get(Key::Endpoint)) {
            return match url.contains("-fips") {
                true => Ok(()),
                false => Err(io::Error::other(
                    "AWS_USE_FIPS_ENDPOINT contradicts AWS_ENDPOINT_URL; remove one of them",
                )),
            };
        }
        let region = get(Key::Region).unwrap_or_else(|| "us-east-1".to_owned());
        let is_dual = get(Key::UseDualstackEndpoint).is_some_and(|it| is_true(&it));
        let stack = if is_dual { ".dualstack" } else { "" };
        // The usual endpoints of STS in GovCloud are the FIPS ones.
        let needs_sts = get(Key::StsEndpoint).is_none() && !region.starts_with("us-gov-");
        self.change(|it| {
            it.with_endpoint(format!(
                "https://{bucket}.s3-fips{stack}.{region}.amazonaws.com"
            ))
            .with_virtual_hosted_style_request(true)
        });
        if needs_sts {
            let url = format!("https://sts-fips.{region}.amazonaws.com");
            self.change(|it| it.with_config(Key::StsEndpoint, url));
        }
        Ok(())
    }

    fn change(&mut self, change: impl FnOnce(AmazonS3Builder) -> AmazonS3Builder) {
        self.builder = change(std::mem::take(&mut self.builder));
    }
}

/// The spellings that the client accepts.
pub(super) fn is_true(text: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&&*text.to_ascii_lowercase())
}

fn parse_switch(text: &str) -> Result<bool, &'static str> {
    let is_false = ["0", "false", "off", "no", "n"].contains(&&*text.to_ascii_lowercase());
    (is_false || is_true(text))
        .then_some(!is_false)
        .ok_or("must be true or false")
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
        // Errors repeat the URL.
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint if value.contains('@') => {
            Err("must not have a user or password; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fips_endpoints_follow_the_region() {
        let endpoints = |variables: &[(&str, &str)]| {
            let mut settings = S3Settings::default();
            for (name, value) in variables {
                settings.set(name, value).unwrap();
            }
            settings.choose_fips_endpoints("b").ok()?;
            let urls =
                [Key::Endpoint, Key::StsEndpoint].map(|it| settings.builder.get_config_value(&it));
            Some(urls.map(Option::unwrap_or_default).join(" "))
        };
        for (variables, expected) in [
            (
                &[("AWS_REGION", "us-west-2")][..],
                Some(
                    "https://b.s3-fips.us-west-2.amazonaws.com https://sts-fips.us-west-2.amazonaws.com",
                ),
            ),
            (
                &[
                    ("AWS_DEFAULT_REGION", "us-gov-west-1"),
                    ("AWS_USE_DUALSTACK_ENDPOINT", "true"),
                ],
                Some("https://b.s3-fips.dualstack.us-gov-west-1.amazonaws.com "),
            ),
            (&[("AWS_ENDPOINT_URL", "https://s3.example.com")], None),
        ] {
            assert_eq!(endpoints(variables).as_deref(), expected);
        }
    }
}
