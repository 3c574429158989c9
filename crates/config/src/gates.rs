//! Feature gates, which enable or disable features by name.
//!
//! `--feature-gates CompactHashCheck=true,AllBeta=false` sets some gates; the rest keep their defaults.
//! `AllAlpha` and `AllBeta` apply to all gates of that stage that are not set explicitly.
//!
//! Source: v3.7.1 `pkg/featuregate/feature_gate.go`, `server/features/etcd_features.go`.

use std::collections::BTreeMap;
use std::fmt;

use super::literal::go_bool;

/// A feature that has a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gate {
    /// The leader compares compaction hashes with its peers.
    CompactHashCheck,
    /// A keep-alive does not wait for the applied index.
    FastLeaseKeepAlive,
    /// Hashes are compared with the peers before serving.
    InitialCorruptCheck,
    /// The leader replicates the remaining TTL of leases.
    LeaseCheckpoint,
    /// Replicated remaining TTLs are persisted.
    LeaseCheckpointPersist,
    /// Lease revocations take priority under overload.
    PriorityRequest,
    /// Outgoing peer connections use the advertised address as their source.
    SetMemberLocalAddr,
    /// The health service says "not serving" during a defragmentation.
    StopGRPCServiceOnDefrag,
    /// The read part of a write transaction shares a buffer.
    TxnModeWriteWithSharedBuffer,
}

/// The maturity of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Off by default; may change or be removed.
    Alpha,
    /// On by default; expected to stay.
    Beta,
}

impl Stage {
    /// The name used in help and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }

    fn group(self) -> &'static str {
        match self {
            Self::Alpha => "AllAlpha",
            Self::Beta => "AllBeta",
        }
    }
}

const GATES: [(Gate, &str, Stage, Effect); 9] = [
    (
        Gate::CompactHashCheck,
        "CompactHashCheck",
        Stage::Alpha,
        Effect::Works,
    ),
    (
        Gate::FastLeaseKeepAlive,
        "FastLeaseKeepAlive",
        Stage::Beta,
        Effect::Confirmed,
    ),
    (
        Gate::InitialCorruptCheck,
        "InitialCorruptCheck",
        Stage::Alpha,
        Effect::Works,
    ),
    (
        Gate::LeaseCheckpoint,
        "LeaseCheckpoint",
        Stage::Alpha,
        Effect::Works,
    ),
    (
        Gate::LeaseCheckpointPersist,
        "LeaseCheckpointPersist",
        Stage::Alpha,
        Effect::Always,
    ),
    (
        Gate::PriorityRequest,
        "PriorityRequest",
        Stage::Alpha,
        Effect::Repeated,
    ),
    (
        Gate::SetMemberLocalAddr,
        "SetMemberLocalAddr",
        Stage::Alpha,
        Effect::Works,
    ),
    (
        Gate::StopGRPCServiceOnDefrag,
        "StopGRPCServiceOnDefrag",
        Stage::Alpha,
        Effect::Works,
    ),
    (
        Gate::TxnModeWriteWithSharedBuffer,
        "TxnModeWriteWithSharedBuffer",
        Stage::Beta,
        Effect::Elsewhere,
    ),
];

/// The effect of changing a gate, or the reason why it has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Works,
    Always,
    /// A keep-alive always waits for a read index.
    Confirmed,
    Repeated,
    Elsewhere,
}

impl Effect {
    fn reason(self) -> &'static str {
        match self {
            Self::Confirmed => "a keep-alive always waits until a quorum has confirmed the leader",
            Self::Works => "it enables or disables its feature",
            Self::Always => "lease checkpoints are always persisted since etcd 3.6",
            Self::Repeated => "lease revocations rejected under overload are always retried",
            Self::Elsewhere => "it tunes a buffer that this server does not have",
        }
    }
}

/// The state of all gates.
#[derive(Clone, Debug, Default)]
pub struct FeatureGates {
    /// Gates and groups that were set explicitly.
    named: BTreeMap<&'static str, bool>,
}

/// An invalid `--feature-gates` value. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateError {
    /// A name without a value.
    #[error("missing bool value for {0}")]
    NoValue(String),
    /// A value that is not a boolean.
    #[error(
        "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax"
    )]
    NotBool {
        /// The gate.
        name: String,
        /// The invalid value.
        value: String,
    },
    /// An unknown gate.
    #[error("unrecognized feature gate: {0}")]
    Unknown(String),
}

impl FeatureGates {
    /// Applies a list such as `A=true,B=false`. On error, nothing changes.
    ///
    /// # Errors
    /// The text is malformed or names an unknown gate.
    pub fn set(&mut self, text: &str) -> Result<(), GateError> {
        let mut requested: BTreeMap<&'static str, bool> = BTreeMap::new();
        for part in kvorum_proto::list::items(text) {
            let Some((name, value)) = part.split_once('=') else {
                return Err(GateError::NoValue(part.trim().to_owned()));
            };
            let (name, value) = (name.trim(), value.trim());
            let enabled = go_bool(value).ok_or_else(|| GateError::NotBool {
                name: name.to_owned(),
                value: value.to_owned(),
            })?;
            let known = known_name(name).ok_or_else(|| GateError::Unknown(name.to_owned()))?;
            requested.insert(known, enabled);
        }
        // Groups are not expanded: `enabled` falls back to them.
        self.named.extend(requested);
        Ok(())
    }

    /// Whether a feature is on.
    #[must_use]
    pub fn enabled(&self, gate: Gate) -> bool {
        let (_, name, stage, _) = row(gate);
        self.named
            .get(name)
            .or_else(|| self.named.get(stage.group()))
            .copied()
            .unwrap_or(*stage == Stage::Beta)
    }

    /// All groups and gates with their stage and state, sorted by name, for `etcd_server_feature_enabled`.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, Stage, bool)> {
        let groups = [Stage::Alpha, Stage::Beta].map(|stage| {
            let name = stage.group();
            (name, stage, self.named.get(name).copied().unwrap_or(false))
        });
        let gates: Vec<_> = GATES
            .iter()
            .map(|(gate, name, stage, _)| (*name, *stage, self.enabled(*gate)))
            .collect();
        groups.into_iter().chain(gates)
    }

    /// Non-default gates that have no effect, each with the reason.
    pub fn without_effect(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.changed()
            .filter(|(_, effect)| *effect != Effect::Works)
            .map(|(name, effect)| (name, effect.reason()))
    }

    /// Includes gates changed through their group.
    fn changed(&self) -> impl Iterator<Item = (&'static str, Effect)> {
        GATES
            .iter()
            .filter(|(gate, _, stage, _)| self.enabled(*gate) != (*stage == Stage::Beta))
            .map(|(_, name, _, effect)| (*name, *effect))
    }

    /// The lines of help: each gate with its stage and default.
    #[must_use]
    pub fn help() -> Vec<String> {
        GATES
            .iter()
            .map(|(_, name, stage, _)| {
                format!(
                    "{name}=true|false ({} - default={})",
                    stage.name(),
                    *stage == Stage::Beta
                )
            })
            .collect()
    }
}

impl fmt::Display for FeatureGates {
    /// Formats the explicitly set gates for the startup log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (name, switch)) in self.named.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{name}={switch}")?;
        }
        Ok(())
    }
}

fn row(gate: Gate) -> &'static (Gate, &'static str, Stage, Effect) {
    GATES
        .iter()
        .find(|(known, ..)| *known == gate)
        .expect("every gate has a row in the table")
}

fn known_name(name: &str) -> Option<&'static str> {
    GATES
        .iter()
        .map(|(_, known, ..)| *known)
        .chain([Stage::Alpha.group(), Stage::Beta.group()])
        .find(|known| *known == name)
}

#[cfg(test)]
mod tests {
    use super::{FeatureGates, Gate, Stage};

    fn gates(text: &str) -> FeatureGates {
        let mut gates = FeatureGates::default();
        gates
            .set(text)
            .unwrap_or_else(|error| panic!("{text:?}: {error}"));
        gates
    }

    #[test]
    fn lists_may_have_quotes_and_extra_commas() {
        let list = |text| {
            gates(text)
                .all()
                .map(|(name, _, is_on)| (name, is_on))
                .collect::<Vec<_>>()
        };
        assert_eq!(list("\"AllAlpha=true, \"\r"), list("AllAlpha=true"));
    }

    #[test]
    fn defaults_follow_the_stage() {
        for (name, stage, enabled) in gates("").all().skip(2) {
            assert_eq!(enabled, stage == Stage::Beta, "{name}");
        }
        assert_eq!(gates("").all().count(), 11);
    }

    #[test]
    fn a_group_sets_what_is_not_named() {
        let gates = gates("AllAlpha=true,LeaseCheckpoint=false,AllBeta=0");
        assert!(gates.enabled(Gate::CompactHashCheck));
        assert!(!gates.enabled(Gate::LeaseCheckpoint));
        assert!(!gates.enabled(Gate::FastLeaseKeepAlive));
        assert_eq!(
            gates.to_string(),
            "AllAlpha=true,AllBeta=false,LeaseCheckpoint=false"
        );
    }

    #[test]
    fn every_gate_off_its_default_is_named() {
        let check = |text: &str, without_effect: &[&str]| {
            let gates = gates(text);
            let names: Vec<_> = gates.without_effect().map(|(name, _)| name).collect();
            assert_eq!(names, without_effect, "{text:?}");
        };
        check("AllBeta=true,CompactHashCheck=false", &[]);
        check("PriorityRequest=true", &["PriorityRequest"]);
        check("LeaseCheckpoint=true", &[]);
        check(
            "AllBeta=false",
            &["FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"],
        );
        check(
            "AllAlpha=true",
            &["LeaseCheckpointPersist", "PriorityRequest"],
        );
    }

    #[test]
    fn refuses_with_the_texts_of_etcd() {
        let check = |text: &str, error: &str| {
            assert_eq!(
                FeatureGates::default().set(text).unwrap_err().to_string(),
                error
            );
        };
        check("Nonsense=true", "unrecognized feature gate: Nonsense");
        check(
            "CompactHashCheck",
            "missing bool value for CompactHashCheck",
        );
        check(
            "CompactHashCheck=yes",
            "invalid value of CompactHashCheck=yes, err: strconv.ParseBool: parsing \"yes\": invalid syntax",
        );
    }
}
