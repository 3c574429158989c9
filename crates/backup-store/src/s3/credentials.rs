//! Keeps the S3 client from asking for the instance's role where the variables rule that out.
//!
//! The client falls back to that role whenever it finds no other source. It may be another identity than the one that was
//! meant, with other rights.

use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3ConfigKey as Key, AwsCredential};

use crate::failure::NO_CREDENTIALS;

/// Fails each request, so that a member still starts, as it does with wrong keys.
#[derive(Debug)]
pub(super) struct NoCredentials(&'static str);

impl NoCredentials {
    /// Returns `None` if the client's own choice is right. `has` says whether a setting is there.
    pub(super) fn find(has: impl Fn(Key) -> bool, is_metadata_disabled: bool) -> Option<Self> {
        let has_uri = has(Key::ContainerCredentialsFullUri);
        let has_source = has(Key::AccessKeyId)
            || has(Key::SecretAccessKey)
            || (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
            || has(Key::ContainerCredentialsRelativeUri)
            || (has_uri && has(Key::ContainerAuthorizationTokenFile));
        let reason = if has_source {
            return None;
        } else if has_uri {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI works only with AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"
        } else if has(Key::WebIdentityTokenFile) {
            "AWS_WEB_IDENTITY_TOKEN_FILE works only with AWS_ROLE_ARN"
        } else if is_metadata_disabled {
            "AWS_EC2_METADATA_DISABLED rules out the instance's role"
        } else {
            return None;
        };
        Some(Self(reason))
    }
}

#[async_trait]
impl CredentialProvider for NoCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Err(object_store::Error::Generic {
            store: "S3",
            source: format!("{NO_CREDENTIALS}: {}", self.0).into(),
        })
    }
}
