//! Every name that a setting is accepted under: its current name, and those of etcd 3.4 to 3.6.
//!
//! An old name works as a flag, a variable and a key of the configuration file. If the current name is set too,
//! it wins. Refusing both, as etcd 3.6 does, would stop members whose environment serves several releases, each of
//! which ignores the other's name.
//!
//! Source: `embed/config.go` and `etcdmain/config.go` of all releases from 3.4.0 to 3.6.18.

use std::collections::BTreeSet;

use kvorum_logging::LogLine;

use super::flags;
use super::gates::FeatureGate;
use super::settings::Config;
use super::value::FlagValueType;

/// Old names, each with the flag that takes the same values.
#[rustfmt::skip]
const RENAMED: [(&str, &str); 20] = [
    ("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type"),
    ("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes"),
    ("experimental-compact-hash-check-time", "compact-hash-check-time"),
    ("experimental-compaction-batch-limit", "compaction-batch-limit"),
    ("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
    ("experimental-corrupt-check-time", "corrupt-check-time"),
    ("experimental-distributed-tracing-address", "distributed-tracing-address"),
    ("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    ("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
    ("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
    ("experimental-downgrade-check-time", "downgrade-check-time"),
    ("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
    ("experimental-memory-mlock", "memory-mlock"),
    ("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
    // etcd spells the configuration key differently from the flag.
    ("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
    ("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
    ("experimental-warning-apply-duration", "warning-apply-duration"),
    ("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
    ("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
    ("log-output", "log-outputs"),
];

/// Old boolean flags that have become a value of another flag.
#[rustfmt::skip]
static SWITCHES: [(&str, &str, FlagValueType); 7] = [
    ("debug", "log-level", FlagValueType::DebugLevel),
    ("experimental-compact-hash-check-enabled", "feature-gates", FlagValueType::Gate(FeatureGate::CompactHashCheck)),
    ("experimental-enable-lease-checkpoint", "feature-gates", FlagValueType::Gate(FeatureGate::LeaseCheckpoint)),
    ("experimental-enable-lease-checkpoint-persist", "feature-gates", FlagValueType::Gate(FeatureGate::LeaseCheckpointPersist)),
    ("experimental-initial-corrupt-check", "feature-gates", FlagValueType::Gate(FeatureGate::InitialCorruptCheck)),
    ("experimental-stop-grpc-service-on-defrag", "feature-gates", FlagValueType::Gate(FeatureGate::StopGRPCServiceOnDefrag)),
    ("experimental-txn-mode-write-with-shared-buffer", "feature-gates", FlagValueType::Gate(FeatureGate::TxnModeWriteWithSharedBuffer)),
];

/// One name of a setting.
#[derive(Clone, Copy)]
pub(super) struct SettingName {
    /// The name as a flag, without dashes.
    pub(super) name: &'static str,
    /// Dotted key path in the configuration file; empty if the setting has no key.
    pub(super) file_key: &'static str,
    pub(super) kind: &'static FlagValueType,
    /// For an old name, the flag that replaces it.
    pub(super) replaced_by: Option<&'static str>,
}

/// The current names, then the old ones.
pub(super) fn all() -> impl Iterator<Item = SettingName> {
    let current = flags::all().map(|flag| SettingName {
        name: flag.name,
        file_key: flag.file_key,
        kind: &flag.kind,
        replaced_by: None,
    });
    current.chain(old())
}

pub(super) fn old() -> impl Iterator<Item = SettingName> {
    let renamed = RENAMED.iter().filter_map(|&(name, current)| {
        let flag = flags::find(current)?;
        Some((name, current, &flag.kind))
    });
    let switches = SWITCHES
        .iter()
        .map(|(name, current, kind)| (*name, *current, kind));
    renamed
        .chain(switches)
        .map(|(name, current, kind)| SettingName {
            name,
            file_key: name,
            kind,
            replaced_by: Some(current),
        })
}

/// Whether a flag or key is one that etcd lacks. etcd's are read as leniently as etcd reads them; ours need not be.
pub(super) fn is_own(name: &str) -> bool {
    name.starts_with("kvorum-")
}

pub(super) fn find(name: &str) -> Option<SettingName> {
    all().find(|setting| setting.name == name)
}

/// The warning for an invalid value that is ignored; see [`SettingName::is_unknown_to_etcd_3_7`].
pub(super) fn invalid_old_value_warning(error: String) -> LogLine {
    LogLine::warn("ignoring the invalid value of a deprecated setting").field("error", error)
}

/// The one warning about all old names in `set`. `spell` writes a name the way in which the old one was given.
pub(super) fn old_names_warning(
    set: &BTreeSet<&'static str>,
    spell: impl Fn(&SettingName, &str) -> String,
) -> Option<LogLine> {
    let advice = old()
        .filter(|old| set.contains(old.name))
        .filter_map(|old| {
            let current = old.replacement(|name| spell(&old, name))?;
            Some(format!("{} is {current}", spell(&old, old.name)))
        });
    let advice: Vec<String> = advice.collect();
    let text = "settings with deprecated names take effect, unless their current name is set too";
    (!advice.is_empty()).then(|| LogLine::warn(text).list_field("settings", &advice))
}

impl SettingName {
    /// Runs `parse` on `config` and adds this name to `set`. If the current name is in `set`, the value of an old one
    /// is only validated.
    pub(super) fn store<E>(
        &self,
        config: &mut Config,
        set: &mut BTreeSet<&'static str>,
        parse: impl FnOnce(&mut Config) -> Result<(), E>,
    ) -> Result<(), E> {
        // `--feature-gates` overrides only the gates that it names, which `FeatureGates` sees to.
        let is_overridden = !matches!(self.kind, FlagValueType::Gate(_))
            && self.replaced_by.is_some_and(|name| set.contains(name));
        if is_overridden {
            parse(&mut config.clone())?;
        } else {
            parse(config)?;
        }
        set.insert(self.name);
        Ok(())
    }

    /// Whether etcd 3.7 ignores this name as a variable or key. An invalid value must then not stop the member.
    pub(super) fn is_unknown_to_etcd_3_7(&self) -> bool {
        self.replaced_by
            .is_some_and(|name| !name.starts_with("kvorum-"))
    }

    /// What to write instead of an old name. `spell` turns a flag's name into a flag, variable or key.
    pub(super) fn replacement(&self, spell: impl Fn(&str) -> String) -> Option<String> {
        let current = spell(self.replaced_by?);
        Some(match self.kind {
            FlagValueType::Gate(gate) => format!("{current}={}=true|false", gate.name()),
            FlagValueType::DebugLevel => format!("{current}=debug"),
            _ => current,
        })
    }
}
