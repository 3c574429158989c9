//! Parses backup URLs.

use std::path::PathBuf;
use std::str::FromStr;

use object_store::path::Path;
use percent_encoding::percent_decode_str;

const EXPECTED: &str = "expected s3://bucket/prefix or file:///path";

/// Where a backup is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A bucket that speaks the S3 protocol.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The folder in the bucket; may be empty.
        prefix: Path,
    },
    /// An absolute path.
    Folder(PathBuf),
}

impl FromStr for Location {
    type Err = String;

    /// Errors do not repeat a URL that may have a secret.
    fn from_str(url: &str) -> Result<Self, String> {
        let url = url.trim();
        if url.starts_with('/') {
            return Ok(Self::Folder(url.into()));
        }
        let (scheme, rest) = url.split_once("://").ok_or(EXPECTED)?;
        match &*scheme.to_ascii_lowercase() {
            "s3" => parse_bucket_and_prefix(rest),
            "file" if rest.starts_with('/') => match percent_decode_str(rest).decode_utf8() {
                Ok(path) => Ok(Self::Folder(PathBuf::from(&*path))),
                Err(_) => Err("the folder's path must be UTF-8".into()),
            },
            "file" => Err("a folder needs three slashes and an absolute path: file:///path".into()),
            "http" | "https" => Err(format!(
                "{EXPECTED}; the server's address goes into AWS_ENDPOINT_URL"
            )),
            _ => Err(format!("unknown scheme {scheme:?}: {EXPECTED}")),
        }
    }
}

fn parse_bucket_and_prefix(text: &str) -> Result<Location, String> {
    if text.contains(['@', '?']) {
        return Err(
            "the URL must not have credentials or options; set AWS_ACCESS_KEY_ID, \
                    AWS_SECRET_ACCESS_KEY and AWS_REGION instead"
                .into(),
        );
    }
    let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    if bucket.is_empty() || !bucket.chars().all(is_allowed) {
        return Err(format!(
            "{bucket:?} is not a bucket name; a server's address goes into AWS_ENDPOINT_URL"
        ));
    }
    Ok(Location::S3 {
        bucket: bucket.to_owned(),
        prefix: Path::parse(prefix).map_err(|error| error.to_string())?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_as_people_type_them() {
        let s3 = |prefix: &str| Location::S3 {
            bucket: "b".into(),
            prefix: prefix.into(),
        };
        for (url, location) in [
            ("s3://b", s3("")),
            ("s3://b/", s3("")),
            (" S3://b/x/y/\r\n", s3("x/y")),
            ("file:///a%20b", Location::Folder("/a b".into())),
            ("/a%20b", Location::Folder("/a%20b".into())),
        ] {
            assert_eq!(url.parse(), Ok(location));
        }
    }

    #[test]
    fn wrong_urls_are_explained_without_their_secrets() {
        for (url, hint) in [
            ("b/x", "expected s3://"),
            ("gs://b", "unknown scheme"),
            ("s3://", "not a bucket name"),
            ("s3://host:9000/b", "AWS_ENDPOINT_URL"),
            ("https://id:hunter2@host/b", "AWS_ENDPOINT_URL"),
            ("s3://id:hunter2/x@b", "AWS_SECRET_ACCESS_KEY"),
            ("file://backups", "three slashes"),
        ] {
            let error = url.parse::<Location>().unwrap_err();
            assert!(
                error.contains(hint) && !error.contains("hunter2"),
                "{url}: {error}"
            );
        }
    }
}
