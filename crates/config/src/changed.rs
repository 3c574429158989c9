//! Lists the flags that differ from their defaults, for display.

use std::collections::BTreeMap;

use super::settings::Config;
use super::value::FlagValueType;
use super::{flags, secrets};

impl Config {
    /// The flags that differ from their defaults, by name. Tokens and passwords are masked.
    #[must_use]
    pub fn changed_flags(&self) -> BTreeMap<String, String> {
        let (mut config, mut defaults) = (self.clone(), Self::defaults());
        let changed = flags::all().filter_map(|flag| {
            let value = format_flag_value(&flag.kind, &mut config);
            // `doctor` would ask to remove a setting that is gone.
            let is_used_up = self.one_use_variables.contains(&flag.env_var_name().into());
            if is_used_up || value == format_flag_value(&flag.kind, &mut defaults) {
                return None;
            }
            // `--discovery` is masked like a password, because its URL ends in a token.
            let is_secret = ["token", "password", "discovery"]
                .iter()
                .any(|end| flag.name.ends_with(end));
            Some((
                flag.name.to_owned(),
                if is_secret {
                    "********".to_owned()
                } else {
                    secrets::redact(flag.name, value.as_ref())
                },
            ))
        });
        changed.collect()
    }
}

pub(super) fn format_flag_value(kind: &FlagValueType, config: &mut Config) -> String {
    match kind {
        FlagValueType::Bool(field) => field(config).to_string(),
        FlagValueType::MemoryLimit(field) => {
            field(config).map_or("auto".to_owned(), |it| it.to_string())
        }
        FlagValueType::Uint(field) => field(config).to_string(),
        FlagValueType::Uint32(field) => field(config).to_string(),
        FlagValueType::Int(field) => field(config).to_string(),
        FlagValueType::Duration(field) => field(config).to_string(),
        FlagValueType::Text(field) | FlagValueType::Choice(_, field) => field(config).clone(),
        FlagValueType::Path(field) => field(config).display().to_string(),
        FlagValueType::Paths(field) => {
            join_with_commas(field(config).iter().map(|path| path.display()))
        }
        FlagValueType::Urls(field) | FlagValueType::OwnUrls(field) => {
            join_with_commas(field(config).iter())
        }
        FlagValueType::Origins(field) | FlagValueType::Hosts(field) | FlagValueType::Set(field) => {
            join_with_commas(field(config).iter())
        }
        FlagValueType::List(field) => field(config).join(","),
        FlagValueType::Gates => config.feature_gates.to_string(),
        FlagValueType::EnforcedChoice(_)
        | FlagValueType::Gate(_)
        | FlagValueType::DebugLevel
        | FlagValueType::Ignored => String::new(),
    }
}

pub(super) fn join_with_commas(items: impl Iterator<Item: ToString>) -> String {
    items
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::Config;

    #[test]
    fn changed_flags_mask_the_password_in_discovery_user() {
        let mut config = Config::defaults();
        config.discovery.user = "ann:secret".to_owned();
        assert_eq!(config.changed_flags()["discovery-user"], "ann:[redacted]");
    }
}
