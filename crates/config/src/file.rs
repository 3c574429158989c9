//! The YAML or JSON configuration file, which replaces all flags and environment variables.
//!
//! Keys are case-insensitive flag names, except that TLS, socket and discovery options are nested (see the
//! flag table). URL lists are comma-separated strings, other lists are sequences, and durations are integer
//! nanoseconds, though our own may be written as in their flags. Old names of settings are keys too; for other
//! keys, see `unknown_keys`.
//!
//! Source: v3.7.1 `server/embed/config.go` (`configFromFile`, `configJSON`, `securityConfig`).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::rc::Rc;

use super::flags;
use super::names::{self, SettingName};
use super::problem::Problem;
use super::settings::Config;
use super::url::Url;
use super::value::FlagValueType;
use super::yaml::{self, ScalarValue, YamlMapEntry, YamlNode};
use kvorum_go::{GoDuration, read_limited};
use kvorum_logging::LogLine;

/// Several times the number of settings. Each unknown key is compared with all of them, to find what was meant.
const KEYS_MAX: usize = 1000;

const SHAPE_REMEDY: &str =
    "make the file one YAML or JSON map of settings, such as \"data-dir: /var/lib/etcd\"";

/// A problem with the configuration file or one of its keys.
#[derive(Debug, thiserror::Error)]
#[error("{}", problem.description)]
pub(super) struct ConfigFileError {
    pub(super) problem: Problem,
    /// etcd reports an invalid URL on standard error instead of in its log.
    pub(super) is_invalid_url: bool,
}

impl ConfigFileError {
    pub(super) fn new(description: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            problem: Problem::new(description, remedy),
            is_invalid_url: false,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ParsedConfigFile {
    /// Names of the flags that were set in the configuration file.
    pub(super) set: BTreeSet<&'static str>,
    /// Log lines produced while reading the configuration file.
    pub(super) lines: Vec<LogLine>,
    /// Names of the flags whose value is invalid.
    pub(super) invalid: BTreeSet<&'static str>,
    /// Invalid values, and unknown keys once they are judged.
    pub(super) errors: Vec<ConfigFileError>,
    /// `unknown_keys` judges these once all settings are known.
    pub(super) unknown: Vec<UnknownKey>,
}

#[derive(Debug)]
pub(super) struct UnknownKey {
    /// Empty, or the enclosing keys with a dot after each.
    pub(super) section: String,
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) is_alias_target: bool,
    pub(super) value: Rc<YamlNode>,
}

/// Reads the file into `config`. Fails only if the file as a whole is unusable.
pub(super) fn apply_config_file(
    path: &OsStr,
    config: &mut Config,
) -> Result<ParsedConfigFile, ConfigFileError> {
    let read = File::open(path).and_then(|file| read_limited(file, yaml::FILE_BYTES_MAX));
    let bytes = read.map_err(|error| {
        let remedy = "correct --config-file, and let the member's user read the file";
        ConfigFileError::new(format!("open {}: {error}", path.display()), remedy)
    })?;
    apply_config_text(&bytes, config)
}

pub(super) fn apply_config_text(
    bytes: &[u8],
    config: &mut Config,
) -> Result<ParsedConfigFile, ConfigFileError> {
    const EMPTY: &str = "the configuration file is empty; write {} to start with the defaults";
    let malformed = |text: &str| ConfigFileError::new(text, SHAPE_REMEDY);
    let root = yaml::parse_yaml(bytes)
        .map_err(|error| malformed(&format!("error converting YAML to JSON: {error}")))?
        .ok_or_else(|| malformed(EMPTY))?;
    if root.count_keys() > KEYS_MAX {
        let text = format!("the configuration file has more than {KEYS_MAX} keys");
        return Err(malformed(&text));
    }
    let mut settings = ParsedConfigFile::default();
    match &*root {
        YamlNode::Map(entries) => settings.apply_section("", entries, config),
        node => {
            let is_environment = node
                .scalar_text()
                .is_some_and(|text| text.contains("ETCD_"));
            let hint = if is_environment {
                "; it looks like an environment file; load it with systemd's EnvironmentFile= \
                 or Docker's --env-file"
            } else {
                ""
            };
            let text = format!("the configuration file is not a YAML or JSON map{hint}");
            return Err(malformed(&text));
        }
    }
    Ok(settings)
}

impl ParsedConfigFile {
    /// Reads the keys of one section, which is the configuration file itself or a map in it.
    fn apply_section(&mut self, section: &str, entries: &[YamlMapEntry], config: &mut Config) {
        self.errors.extend(repeated_own_keys(entries));
        // As in etcd, if keys differ only in case, the last in byte order wins.
        let mut entries: Vec<&YamlMapEntry> = entries.iter().collect();
        entries.sort_by_key(|entry| &entry.key);
        // A key with a null value counts as unset.
        for entry in entries.into_iter().filter(|entry| !entry.value.is_null()) {
            let key = format!("{section}{}", entry.key.to_lowercase());
            let key = key_for_go_field_name(&key).unwrap_or(&key);
            let inner = format!("{key}.");
            let result = if let Some(flag) = find_setting(key) {
                self.set_flag(&flag, &entry.value, config)
            } else if !flags::all().any(|flag| flag.file_key.starts_with(&inner)) {
                self.unknown.push(UnknownKey {
                    section: section.to_owned(),
                    key: entry.key.clone(),
                    line: entry.line,
                    // This counts references, so it has to come before the clone.
                    is_alias_target: entry.value.is_referenced_by_alias(),
                    value: Rc::clone(&entry.value),
                });
                Ok(())
            } else if let YamlNode::Map(entries) = &*entry.value {
                self.apply_section(&inner, entries, config);
                Ok(())
            } else {
                Err(wrong_type_error(key, "a map", &entry.value))
            };
            self.errors.extend(result.err());
        }
    }

    fn set_flag(
        &mut self,
        flag: &SettingName,
        node: &Rc<YamlNode>,
        config: &mut Config,
    ) -> Result<(), ConfigFileError> {
        let parse = |config: &mut Config| set_flag_from_yaml(flag, node, config);
        let Err(error) = flag.store(config, &mut self.set, parse) else {
            return Ok(());
        };
        self.invalid.insert(flag.name);
        if !flag.is_unknown_to_etcd_3_7() {
            return Err(error);
        }
        self.lines
            .push(names::invalid_old_value_warning(error.to_string()));
        Ok(())
    }
}

fn repeated_own_keys(entries: &[YamlMapEntry]) -> impl Iterator<Item = ConfigFileError> {
    let mut lines = BTreeMap::new();
    entries.iter().filter_map(move |entry| {
        let (key, line) = (entry.key.to_lowercase(), entry.line);
        let first = entry.repeated_line.or(lines.insert(key.clone(), line))?;
        let text =
            format!("configuration file: line {line}: key {key:?} is already set in line {first}");
        names::is_own(&key).then(|| ConfigFileError::new(text, "remove one of the two"))
    })
}

pub(super) fn find_setting(key: &str) -> Option<SettingName> {
    names::all().find(|flag| !key.is_empty() && flag.file_key == key)
}

/// Early releases of etcd 3.4 and 3.5 have no key for these settings, and read the name of the Go field instead.
fn key_for_go_field_name(key: &str) -> Option<&'static str> {
    match key {
        "snapshotcatchupentries" => Some("snapshot-catchup-entries"),
        "socketopts" => Some("socket-options"),
        "socket-options.reuseaddress" => Some("socket-options.reuse-address"),
        "socket-options.reuseport" => Some("socket-options.reuse-port"),
        _ => None,
    }
}

pub(super) fn set_flag_from_yaml(
    flag: &SettingName,
    node: &Rc<YamlNode>,
    config: &mut Config,
) -> Result<(), ConfigFileError> {
    let key = flag.file_key;
    let text = || {
        node.scalar_text()
            .ok_or_else(|| wrong_type_error(key, "a string", node))
    };
    let invalid_value = |error: String| {
        let text = format!("configuration file: invalid value for key {key:?}: {error}");
        ConfigFileError::new(text, flag.kind.remedy())
    };
    let switch = || match node.typed_value_ignoring_quotes() {
        Some(ScalarValue::Bool(switch)) => Ok(switch),
        _ => Err(wrong_type_error(key, "a boolean", node)),
    };
    match flag.kind {
        FlagValueType::Bool(field) => *field(config) = switch()?,
        FlagValueType::Gate(_) | FlagValueType::DebugLevel => flag
            .kind
            .parse_into(config, switch()?.to_string().as_ref())
            .map_err(invalid_value)?,
        FlagValueType::Uint(field) => {
            *field(config) = expect_integer(key, "a non-negative integer", node)?;
        }
        FlagValueType::Uint32(field) => {
            *field(config) = expect_integer(key, "an unsigned 32-bit integer", node)?;
        }
        FlagValueType::Int(field) => *field(config) = expect_integer(key, "an integer", node)?,
        FlagValueType::Duration(field) if key.starts_with("kvorum-") => {
            *field(config) = own_duration(key, node)?;
        }
        FlagValueType::Duration(field) => {
            *field(config) =
                GoDuration::from_nanos(expect_integer(key, "a number of nanoseconds", node)?);
        }
        // Values from a fixed set of choices are validated later, to produce etcd's error message for files.
        FlagValueType::Text(field) | FlagValueType::Choice(_, field) => {
            *field(config) = text()?.to_owned();
        }
        FlagValueType::EnforcedChoice(_) => {
            text()?;
        }
        FlagValueType::Urls(field) | FlagValueType::OwnUrls(field) => {
            let list = text()?;
            if !list.is_empty() {
                *field(config) = Url::parse_list(list).map_err(|error| ConfigFileError {
                    problem: Problem::new(
                        format!("unexpected error setting up {key}: {error}"),
                        flag.kind.remedy(),
                    ),
                    is_invalid_url: true,
                })?;
            }
        }
        FlagValueType::Origins(_)
        | FlagValueType::Hosts(_)
        | FlagValueType::Gates
        | FlagValueType::Path(_)
        | FlagValueType::MemoryLimit(_) => {
            let value = text()?;
            if !value.is_empty() {
                flag.kind
                    .parse_into(config, value.as_ref())
                    .map_err(invalid_value)?;
            }
        }
        FlagValueType::Set(field) => *field(config) = expect_string_list(key, node)?,
        FlagValueType::List(field) => {
            *field(config) = match node.scalar_text() {
                // etcd 3.5.14 takes one name here instead of a list.
                Some(name) if key.contains(".allowed-") => {
                    Vec::from_iter((!name.is_empty()).then(|| name.to_owned()))
                }
                _ => expect_string_list(key, node)?,
            };
        }
        FlagValueType::Paths(field) => {
            let mut names: BTreeSet<OsString> = expect_string_list(key, node)?;
            // As in the flag. An empty prefix would exclude every write from the audit log.
            names.retain(|name| !name.is_empty());
            *field(config) = names;
        }
        FlagValueType::Ignored => {}
    }
    Ok(())
}

/// etcd's keys take only nanoseconds. Ours also take what their flags do.
fn own_duration(key: &str, node: &YamlNode) -> Result<GoDuration, ConfigFileError> {
    const EXPECTED: &str = "a duration such as 72h or 500ms";
    if let Some(duration) = node.scalar_text().and_then(GoDuration::parse) {
        return Ok(duration);
    }
    match expect_integer(key, EXPECTED, node)? {
        // Its unit was forgotten, and all history would be old enough.
        1..1_000_000 if key == "kvorum-compact-when-full" => {
            Err(wrong_type_error(key, EXPECTED, node))
        }
        nanoseconds => Ok(GoDuration::from_nanos(nanoseconds)),
    }
}

fn expect_integer<T: TryFrom<i128>>(
    key: &str,
    expected: &'static str,
    node: &YamlNode,
) -> Result<T, ConfigFileError> {
    let Some(ScalarValue::Integer(number)) = node.typed_value_ignoring_quotes() else {
        return Err(wrong_type_error(key, expected, node));
    };
    if names::is_own(key) && node.scalar_text().is_some_and(yaml::is_misread_number) {
        return Err(wrong_type_error(
            key,
            "a number without a dot or a leading zero",
            node,
        ));
    }
    T::try_from(number).map_err(|_| wrong_type_error(key, expected, node))
}

fn expect_string_list<'a, T: From<&'a str>, C: FromIterator<T>>(
    key: &str,
    node: &'a YamlNode,
) -> Result<C, ConfigFileError> {
    let YamlNode::List(items) = node else {
        return Err(wrong_type_error(key, "a list of strings", node));
    };
    items
        .iter()
        .map(|item| {
            item.scalar_text()
                .map(T::from)
                .ok_or_else(|| wrong_type_error(key, "a list of strings", item))
        })
        .collect()
}

fn wrong_type_error(key: &str, expected: &'static str, node: &YamlNode) -> ConfigFileError {
    let found = match (node, node.scalar_value(), node.scalar_text()) {
        (YamlNode::List(_), ..) => "a list".to_owned(),
        (YamlNode::Map(_), ..) => "a map".to_owned(),
        (_, Some(ScalarValue::Bool(_)), Some(text)) => format!("the boolean {text}"),
        (_, Some(ScalarValue::Integer(_)), Some(text)) => format!("the number {text}"),
        (_, _, Some(text)) => format!("the string {text:?}"),
        (_, _, None) => "nothing".to_owned(),
    };
    let text = format!("configuration file: key {key:?}: expected {expected}, found {found}");
    ConfigFileError::new(text, format!("set {key} to {expected}"))
}
