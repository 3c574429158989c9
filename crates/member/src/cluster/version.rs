//! The cluster version, which is the lowest version among the members.
//!
//! Source: etcd v3.7.1 server/etcdserver/v3_server.go (Downgrade), version/downgrade.go,
//! server/etcdserver/api/membership/cluster.go (SetVersion).

use std::fmt;
use std::str::FromStr;

use kvorum_proto::etcdserverpb::DowngradeInfo;

use crate::request_error::RequestError;

/// The etcd version that this server implements and reports.
pub const SERVER_VERSION: Version = Version {
    major: 3,
    minor: 7,
    patch: 1,
};
/// The cluster version once all members run this release.
pub const CLUSTER_VERSION: Version = Version::v3(7);
/// The oldest release that can be a peer. etcd 3.4 panics on the entries that publish a member or set the cluster version.
pub const PEER_VERSION_MIN: Version = Version::v3(5);
/// The storage version once all members run this release.
pub const STORAGE_VERSION: Version = Version::v3(7);

/// A `major.minor.patch` version. Cluster versions have patch 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// The major version.
    pub major: u64,
    /// The minor version.
    pub minor: u64,
    /// The patch version.
    pub patch: u64,
}

impl Version {
    /// The version `3.minor.0`.
    pub const fn v3(minor: u64) -> Self {
        Self {
            major: 3,
            minor,
            patch: 0,
        }
    }

    /// Sets the patch to 0, as in cluster versions.
    pub fn without_patch(self) -> Self {
        Self { patch: 0, ..self }
    }

    /// Major and minor as text, such as `3.7`.
    pub fn major_minor_string(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }

    /// The previous minor version, which is the only valid downgrade target.
    pub fn previous_minor(self) -> Option<Self> {
        Some(Self {
            minor: self.minor.checked_sub(1)?,
            patch: 0,
            ..self
        })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A version string could not be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("not in major.minor.patch format")]
pub struct VersionError;

impl FromStr for Version {
    type Err = VersionError;

    /// Parses a version, ignoring pre-release and build suffixes.
    fn from_str(text: &str) -> Result<Self, VersionError> {
        let numbers = text.split(['-', '+']).next().unwrap_or_default();
        // A fourth part stays in the third, which then is no number.
        let mut parts = numbers.splitn(3, '.').map(|part| part.parse::<u64>().ok());
        let mut next = || parts.next().flatten().ok_or(VersionError);
        Ok(Self {
            major: next()?,
            minor: next()?,
            patch: next()?,
        })
    }
}

/// The cluster's downgrade status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DowngradeStatus {
    /// The target version as logged; `None` if no downgrade is in progress.
    pub target: Option<String>,
}

impl DowngradeStatus {
    /// The target of the running downgrade, if there is a valid one.
    pub fn target_version(&self) -> Option<Version> {
        parse_downgrade_target(self.target.as_deref()?).ok()
    }

    /// The downgrade target, once the cluster has that version. From then on members may be replaced by the
    /// older release.
    pub fn target_if_cluster_reached_it(&self, cluster: Option<Version>) -> Option<Version> {
        self.target_version()
            .filter(|target| Some(*target) == cluster)
    }

    /// Converts the downgrade status to the client API's protobuf message.
    pub fn to_wire(&self) -> DowngradeInfo {
        DowngradeInfo {
            enabled: self.target.is_some(),
            target_version: self.target.clone().unwrap_or_default(),
        }
    }
}

/// Parses a downgrade target, `X.Y` or `X.Y.Z`. The patch is ignored.
///
/// # Errors
/// `WrongDowngradeVersionFormat`.
pub fn parse_downgrade_target(text: &str) -> Result<Version, RequestError> {
    let version = text
        .parse::<Version>()
        .or_else(|_| format!("{text}.0").parse());
    version
        .map(Version::without_patch)
        .map_err(|_| RequestError::WrongDowngradeVersionFormat)
}

/// Checks that a downgrade to `target` may start. Used by both `validate` and `enable`.
///
/// # Errors
/// `ClusterVersionUnavailable`, `InvalidDowngradeTargetVersion` or `DowngradeInProcess`.
pub fn check_downgrade(
    cluster: Option<Version>,
    running: &DowngradeStatus,
    target: Version,
) -> Result<(), RequestError> {
    let cluster = cluster.ok_or(RequestError::ClusterVersionUnavailable)?;
    if cluster.without_patch().previous_minor() != Some(target) {
        return Err(RequestError::InvalidDowngradeTargetVersion);
    }
    if running.target.is_some() {
        return Err(RequestError::DowngradeInProcess);
    }
    Ok(())
}
