//! Feature gates, which enable or disable features by name.
//!
//! `--feature-gates CompactHashCheck=true,AllBeta=false` sets some gates; the rest keep their defaults.
//! `AllAlpha` and `AllBeta` apply to all gates of that stage that are not set explicitly.
//!
//! Source: v3.7.1 `pkg/featuregate/feature_gate.go`, `server/features/etcd_features.go`.

use std::collections::BTreeMap;
use std::fmt;

use kvorum_go::to_bool;

/// A feature that has a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FeatureGate {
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

impl FeatureGate {
    /// The gate's name in `--feature-gates`.
    pub(super) fn name(self) -> &'static str {
        let row = GATES.iter().find(|(gate, _)| *gate == self);
        row.expect("every feature gate must have a row in GATES").1
    }

    fn stage(self) -> FeatureStage {
        match self {
            Self::FastLeaseKeepAlive | Self::TxnModeWriteWithSharedBuffer => FeatureStage::Beta,
            _ => FeatureStage::Alpha,
        }
    }

    fn is_on_by_default(self) -> bool {
        self.stage() == FeatureStage::Beta
    }

    /// The reason why the gate has no effect, if it has none.
    fn reason_for_no_effect(self) -> Option<&'static str> {
        match self {
            Self::FastLeaseKeepAlive => Some(ALWAYS_CONFIRMED),
            Self::LeaseCheckpointPersist => Some(ALWAYS_PERSISTED),
            Self::PriorityRequest => Some(ALWAYS_RETRIED),
            Self::TxnModeWriteWithSharedBuffer => Some(NO_BACKEND),
            _ => None,
        }
    }
}

/// The maturity of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeatureStage {
    /// An alpha feature is off by default and may change or be removed.
    Alpha,
    /// A beta feature is on by default and expected to stay.
    Beta,
}

impl FeatureStage {
    /// The feature stage's name in help and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }

    fn group_gate_name(self) -> &'static str {
        match self {
            Self::Alpha => "AllAlpha",
            Self::Beta => "AllBeta",
        }
    }
}

/// All gates with their names, sorted.
const GATES: [(FeatureGate, &str); 9] = [
    (FeatureGate::CompactHashCheck, "CompactHashCheck"),
    (FeatureGate::FastLeaseKeepAlive, "FastLeaseKeepAlive"),
    (FeatureGate::InitialCorruptCheck, "InitialCorruptCheck"),
    (FeatureGate::LeaseCheckpoint, "LeaseCheckpoint"),
    (
        FeatureGate::LeaseCheckpointPersist,
        "LeaseCheckpointPersist",
    ),
    (FeatureGate::PriorityRequest, "PriorityRequest"),
    (FeatureGate::SetMemberLocalAddr, "SetMemberLocalAddr"),
    (
        FeatureGate::StopGRPCServiceOnDefrag,
        "StopGRPCServiceOnDefrag",
    ),
    (
        FeatureGate::TxnModeWriteWithSharedBuffer,
        "TxnModeWriteWithSharedBuffer",
    ),
];

const ALWAYS_CONFIRMED: &str = "a keep-alive always waits until a quorum has confirmed the leader";
const ALWAYS_PERSISTED: &str = "lease checkpoints are always persisted since etcd 3.6";
const ALWAYS_RETRIED: &str = "lease revocations rejected under overload are always retried";
const NO_BACKEND: &str =
    "the feature gate tunes a buffer of etcd's bbolt backend, which Kvorum does not use";

/// The state of all feature gates.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FeatureGates {
    /// Feature gates and gate groups that were set explicitly.
    explicit: BTreeMap<&'static str, bool>,
    /// Feature gates that were set by the flag that they replace. `explicit` overrides them, except for its groups.
    by_old_flag: BTreeMap<&'static str, bool>,
}

impl FeatureGates {
    /// Applies a feature gate list such as `A=true,B=false`. On error, nothing changes.
    ///
    /// # Errors
    /// The text is malformed or names an unknown gate. The messages are etcd's.
    pub fn apply_gate_list(&mut self, text: &str) -> Result<(), String> {
        let mut requested: BTreeMap<&'static str, bool> = BTreeMap::new();
        for part in kvorum_proto::list::items(text) {
            let Some((name, value)) = part.split_once('=') else {
                return Err(format!("missing bool value for {}", part.trim()));
            };
            let (name, value) = (name.trim(), value.trim());
            let enabled = to_bool(value).ok_or_else(|| {
                let cause = format!("strconv.ParseBool: parsing {value:?}: invalid syntax");
                format!("invalid value of {name}={value}, err: {cause}")
            })?;
            let known = self.all().map(|(it, ..)| it).find(|it| *it == name);
            let known = known.ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            requested.insert(known, enabled);
        }
        // Feature gate groups are not expanded into their gates: `enabled` falls back to them.
        self.explicit.extend(requested);
        Ok(())
    }

    pub(super) fn set_by_old_flag(&mut self, gate: FeatureGate, enabled: bool) {
        self.by_old_flag.insert(gate.name(), enabled);
    }

    /// Whether a feature is on.
    #[must_use]
    pub fn enabled(&self, gate: FeatureGate) -> bool {
        let name = gate.name();
        self.explicit
            .get(name)
            .or_else(|| self.by_old_flag.get(name))
            .or_else(|| self.explicit.get(gate.stage().group_gate_name()))
            .copied()
            .unwrap_or(gate.is_on_by_default())
    }

    /// All groups and gates with their stage and state, sorted by name, for `etcd_server_feature_enabled`.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, FeatureStage, bool)> {
        let groups = [FeatureStage::Alpha, FeatureStage::Beta].map(|stage| {
            let name = stage.group_gate_name();
            (name, stage, self.explicit.get(name) == Some(&true))
        });
        let gates = GATES.map(|(gate, name)| (name, gate.stage(), self.enabled(gate)));
        groups.into_iter().chain(gates)
    }

    /// Non-default feature gates that have no effect, each with the reason.
    pub fn changed_gates_without_effect(
        &self,
    ) -> impl Iterator<Item = (&'static str, &'static str)> {
        GATES
            .iter()
            .filter(|(gate, _)| self.enabled(*gate) != gate.is_on_by_default())
            .filter_map(|&(gate, name)| Some((name, gate.reason_for_no_effect()?)))
    }

    /// The lines of help: each feature gate with its stage and default.
    #[must_use]
    pub fn help_lines() -> Vec<String> {
        let line = |(gate, name): (FeatureGate, &str)| {
            let (stage, default) = (gate.stage().name(), gate.is_on_by_default());
            format!("{name}=true|false ({stage} - default={default})")
        };
        GATES.map(line).into()
    }
}

impl fmt::Display for FeatureGates {
    /// Formats the explicitly set gates for the startup log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set: BTreeMap<_, _> = self.by_old_flag.iter().chain(&self.explicit).collect();
        let pairs = set.iter().map(|(name, switch)| format!("{name}={switch}"));
        f.write_str(&Vec::from_iter(pairs).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::{FeatureGate, FeatureGates, FeatureStage};

    fn parse_gates(text: &str) -> FeatureGates {
        let mut gates = FeatureGates::default();
        gates
            .apply_gate_list(text)
            .unwrap_or_else(|error| panic!("{text:?}: {error}"));
        gates
    }

    #[test]
    fn feature_gate_lists_tolerate_quotes_and_extra_commas() {
        let list = |text| {
            parse_gates(text)
                .all()
                .map(|(name, _, is_on)| (name, is_on))
                .collect::<Vec<_>>()
        };
        assert_eq!(list("\"AllAlpha=true, \"\r"), list("AllAlpha=true"));
    }

    #[test]
    fn only_beta_gates_are_enabled_by_default() {
        for (name, stage, enabled) in parse_gates("").all().skip(2) {
            assert_eq!(enabled, stage == FeatureStage::Beta, "{name}");
        }
        assert_eq!(parse_gates("").all().count(), 11);
    }

    #[test]
    fn explicit_feature_gate_overrides_its_group() {
        let gates = parse_gates("AllAlpha=true,LeaseCheckpoint=false,AllBeta=0");
        assert!(gates.enabled(FeatureGate::CompactHashCheck));
        assert!(!gates.enabled(FeatureGate::LeaseCheckpoint));
        assert!(!gates.enabled(FeatureGate::FastLeaseKeepAlive));
        assert_eq!(
            gates.to_string(),
            "AllAlpha=true,AllBeta=false,LeaseCheckpoint=false"
        );
    }

    #[test]
    fn changed_feature_gates_without_effect_are_reported() {
        let check = |text: &str, without_effect: &[&str]| {
            let gates = parse_gates(text);
            let names: Vec<_> = gates
                .changed_gates_without_effect()
                .map(|(name, _)| name)
                .collect();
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
    fn invalid_feature_gates_get_etcd_errors() {
        let check = |text: &str, error: &str| {
            assert_eq!(
                FeatureGates::default().apply_gate_list(text).unwrap_err(),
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
