//! The YAML or JSON configuration file, which replaces all flags and environment variables.
//!
//! Keys are case-insensitive flag names, except that TLS, socket and discovery options are nested (see the
//! flag table). URL lists are comma-separated strings, other lists are sequences, and durations are integer
//! nanoseconds.
//!
//! etcd ignores unknown keys. We reject them, because a typo such as `data_dir` would start the member with
//! an empty store. The exceptions are settings of older releases, keys that start with `x-`, and values
//! referenced by a YAML alias.
//!
//! Source: v3.7.1 `server/embed/config.go` (`configFromFile`, `configJSON`, `securityConfig`).

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::rc::Rc;

use super::duration::Span;
use super::flags::{self, Flag};
use super::settings::Config;
use super::url::Url;
use super::value::Kind;
use super::yaml::{self, Entry, Node, Value, YamlError};
use super::{retired, spelling};
use kvorum_logging::Line;

#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    /// The file cannot be read.
    #[error("open {}: {source}", path.display())]
    Open {
        path: OsString,
        source: std::io::Error,
    },
    #[error("error converting YAML to JSON: {0}")]
    Syntax(#[from] YamlError),
    #[error("the configuration file is empty; write {{}} to start with the defaults")]
    Empty,
    #[error("the configuration file is not a YAML or JSON map{hint}")]
    NoMap { hint: &'static str },
    #[error("configuration file: line {line}: unknown key {key:?}{hint}")]
    UnknownKey {
        key: String,
        line: usize,
        hint: String,
    },
    #[error("configuration file: key {key:?}: expected {expected}, found {found}")]
    Form {
        key: String,
        expected: &'static str,
        found: String,
    },
    #[error("configuration file: key {key:?}: {error}")]
    Meaning { key: String, error: String },
    /// An invalid URL. Like etcd, we print this on standard error instead of logging it.
    #[error("unexpected error setting up {key}: {error}")]
    Url { key: String, error: String },
}

#[derive(Debug, Default)]
pub(super) struct Settings {
    /// Names of the flags that were set.
    pub(super) set: BTreeSet<&'static str>,
    /// Lines to log.
    pub(super) lines: Vec<Line>,
}

pub(super) fn read(path: &OsStr, config: &mut Config) -> Result<Settings, FileError> {
    let bytes = std::fs::read(path).map_err(|source| FileError::Open {
        path: path.to_owned(),
        source,
    })?;
    let root = yaml::read(&bytes)?.ok_or(FileError::Empty)?;
    let mut settings = Settings::default();
    match &*root {
        Node::Map(entries) => settings.read_map("", entries, config)?,
        node => {
            let is_environment = node.text().is_some_and(|text| text.contains("ETCD_"));
            let hint = if is_environment {
                "; it looks like an environment file; load it with systemd's EnvironmentFile= \
                 or Docker's --env-file"
            } else {
                ""
            };
            return Err(FileError::NoMap { hint });
        }
    }
    Ok(settings)
}

impl Settings {
    /// Reads the keys of one section, which is the file itself or a map in it.
    fn read_map(
        &mut self,
        section: &str,
        entries: &[Entry],
        config: &mut Config,
    ) -> Result<(), FileError> {
        // As in etcd, if keys differ only in case, the last in byte order wins.
        let mut entries: Vec<&Entry> = entries.iter().collect();
        entries.sort_by_key(|entry| &entry.key);
        // A null counts as missing.
        for entry in entries.into_iter().filter(|entry| !entry.value.is_null()) {
            let key = format!("{section}{}", entry.key.to_lowercase());
            let inner = format!("{key}.");
            if let Some(flag) = flags::all().find(|flag| flag.file_key == key) {
                store(flag, &entry.value, config)?;
                self.set.insert(flag.name);
            } else if !flags::all().any(|flag| flag.file_key.starts_with(&inner)) {
                self.pass_over(section, entry)?;
            } else if let Node::Map(entries) = &*entry.value {
                self.read_map(&inner, entries, config)?;
            } else {
                return Err(wrong_form(&key, "a map", &entry.value));
            }
        }
        Ok(())
    }

    fn pass_over(&mut self, section: &str, entry: &Entry) -> Result<(), FileError> {
        let name = entry.key.to_lowercase();
        let value = entry.value.text().unwrap_or("");
        let hint = if retired::FLAGS.contains(&&*name) {
            let Some(reason) = retired::refusal(&name, value) else {
                let line = Line::warn("ignoring a setting that was removed from etcd");
                self.lines.push(line.field("key", entry.key.clone()));
                return Ok(());
            };
            format!(": {reason}")
        } else if retired::WITHOUT_EFFECT.contains(&&*format!("{section}{name}")) {
            let line = Line::warn("setting is accepted but has no effect");
            self.lines.push(line.field("key", entry.key.clone()));
            return Ok(());
        } else if name.starts_with("x-") || entry.value.is_used_elsewhere() {
            return Ok(());
        } else {
            meant(section, &name).map_or_else(String::new, |key| format!("; did you mean {key:?}?"))
        };
        Err(FileError::UnknownKey {
            key: format!("{section}{}", entry.key),
            line: entry.line,
            hint,
        })
    }
}

fn meant(section: &str, name: &str) -> Option<&'static str> {
    let flags = || flags::all().filter(|flag| !flag.file_key.is_empty());
    let last = |key: &'static str| key.rsplit('.').next().unwrap_or(key);
    let find_key = |is_match: &dyn Fn(&Flag) -> bool| {
        let flag = flags().find(|flag| is_match(flag))?;
        Some(flag.file_key)
    };
    // The flag `--peer-crl-file` may have been written under that name or as `crl-file` in the peer section.
    let side = section.split('-').next().unwrap_or("");
    let with_side = format!("{side}-{name}");
    let by_name = |name: &str| find_key(&|flag| spelling::is_same(flag.name, name));
    let whole = format!("{section}{name}");
    find_key(&|flag| spelling::is_same(flag.file_key, &whole))
        .or_else(|| by_name(&with_side))
        .or_else(|| by_name(name))
        .or_else(|| {
            let here = flags().filter_map(|flag| flag.file_key.strip_prefix(section));
            let near =
                spelling::nearest(name, here.map(|key| key.split('.').next().unwrap_or(key)))?;
            let whole = format!("{section}{near}");
            find_key(&|flag| flag.file_key.starts_with(&whole)).map(|key| &key[..whole.len()])
        })
        .or_else(|| find_key(&|flag| spelling::is_same(last(flag.file_key), name)))
}

fn store(flag: &Flag, node: &Rc<Node>, config: &mut Config) -> Result<(), FileError> {
    let key = flag.file_key;
    let text = || node.text().ok_or_else(|| wrong_form(key, "a string", node));
    let invalid_value = |error| FileError::Meaning {
        key: key.to_owned(),
        error,
    };
    match &flag.kind {
        Kind::Bool(field) => match node.unquoted_value() {
            Some(Value::Bool(switch)) => *field(config) = switch,
            _ => return Err(wrong_form(key, "a boolean", node)),
        },
        Kind::Count(field) => {
            *field(config) = number(key, "a non-negative integer", node)?;
        }
        Kind::Count32(field) => *field(config) = number(key, "an unsigned 32-bit integer", node)?,
        Kind::Number(field) => *field(config) = number(key, "an integer", node)?,
        Kind::Span(field) => {
            *field(config) = Span::from_nanos(number(key, "a number of nanoseconds", node)?);
        }
        // Choices are validated later, to produce etcd's error message for files.
        Kind::Text(field) | Kind::Choice(_, field) => *field(config) = text()?.to_owned(),
        Kind::EnforcedChoice(_) => {
            text()?;
        }
        Kind::Urls(field) => {
            let list = text()?;
            if !list.is_empty() {
                *field(config) = Url::parse_list(list).map_err(|error| FileError::Url {
                    key: key.into(),
                    error: error.to_string(),
                })?;
            }
        }
        Kind::Origins(_) | Kind::Hosts(_) | Kind::Gates | Kind::Path(_) => {
            let value = text()?;
            if !value.is_empty() {
                flag.kind.set(config, value.as_ref()).map_err(invalid_value)?;
            }
        }
        Kind::Set(field) => *field(config) = texts(key, node)?,
        Kind::List(field) => *field(config) = texts(key, node)?,
        Kind::Paths(field) => *field(config) = texts(key, node)?,
        Kind::Ignored => {}
    }
    Ok(())
}

fn number<T: TryFrom<i128>>(
    key: &str,
    expected: &'static str,
    node: &Node,
) -> Result<T, FileError> {
    let Some(Value::Integer(number)) = node.unquoted_value() else {
        return Err(wrong_form(key, expected, node));
    };
    T::try_from(number).map_err(|_| wrong_form(key, expected, node))
}

fn texts<'a, T: From<&'a str>, C: FromIterator<T>>(
    key: &str,
    node: &'a Node,
) -> Result<C, FileError> {
    let Node::List(items) = node else {
        return Err(wrong_form(key, "a list of strings", node));
    };
    items
        .iter()
        .map(|item| {
            item.text()
                .map(T::from)
                .ok_or_else(|| wrong_form(key, "a list of strings", item))
        })
        .collect()
}

fn wrong_form(key: &str, expected: &'static str, node: &Node) -> FileError {
    let found = match (node, node.value(), node.text()) {
        (Node::List(_), ..) => "a list".to_owned(),
        (Node::Map(_), ..) => "a map".to_owned(),
        (_, Some(Value::Bool(_)), Some(text)) => format!("the boolean {text}"),
        (_, Some(Value::Integer(_)), Some(text)) => format!("the number {text}"),
        (_, _, Some(text)) => format!("the string {text:?}"),
        (_, _, None) => "nothing".to_owned(),
    };
    FileError::Form {
        key: key.to_owned(),
        expected,
        found,
    }
}
