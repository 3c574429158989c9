//! Lists the flags that differ from their defaults, for display.

use std::collections::BTreeMap;

use super::flags;
use super::settings::Config;
use super::value::Kind;

impl Config {
    /// The flags that differ from their defaults, by name. Tokens and passwords are masked.
    #[must_use]
    pub fn changed_flags(&self) -> BTreeMap<String, String> {
        let (mut config, mut defaults) = (self.clone(), Self::defaults());
        let changed = flags::all().filter_map(|flag| {
            let value = print(&flag.kind, &mut config);
            if value == print(&flag.kind, &mut defaults) {
                return None;
            }
            // The URL of `--discovery` ends in a token.
            let is_secret = ["token", "password", "discovery"]
                .iter()
                .any(|end| flag.name.ends_with(end));
            Some((
                flag.name.to_owned(),
                if is_secret {
                    "********".to_owned()
                } else {
                    value
                },
            ))
        });
        changed.collect()
    }
}

fn print(kind: &Kind, config: &mut Config) -> String {
    match kind {
        Kind::Bool(field) => field(config).to_string(),
        Kind::Count(field) => field(config).to_string(),
        Kind::Count32(field) => field(config).to_string(),
        Kind::Number(field) => field(config).to_string(),
        Kind::Span(field) => field(config).to_string(),
        Kind::Text(field) | Kind::Choice(_, field) => field(config).clone(),
        Kind::Path(field) => field(config).display().to_string(),
        Kind::Paths(field) => join(field(config).iter().map(|path| path.display())),
        Kind::Urls(field) => join(field(config).iter()),
        Kind::Origins(field) | Kind::Hosts(field) | Kind::Set(field) => join(field(config).iter()),
        Kind::List(field) => field(config).join(","),
        Kind::Gates => config.feature_gates.to_string(),
        Kind::EnforcedChoice(_) | Kind::Ignored => String::new(),
    }
}

fn join(items: impl Iterator<Item: ToString>) -> String {
    items
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(",")
}
