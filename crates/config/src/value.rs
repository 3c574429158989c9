//! Flag value types and their parsers. Error messages match Go's, because tests and scripts rely on them.
//!
//! Source: v3.7.1 `pkg/flags/*.go`.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use kvorum_go::{GoDuration, NumberError, to_bool, to_i64, to_u64};
use kvorum_proto::{comment, list};

use super::gates::FeatureGate;
use super::settings::Config;
use super::url::Url;

/// The type of a flag's value, with an accessor for its field in [`Config`].
pub(super) enum FlagValueType {
    /// `true` or `false`; on the command line the name alone means true.
    Bool(fn(&mut Config) -> &mut bool),
    /// A Go `uint` or `uint64`.
    Uint(fn(&mut Config) -> &mut u64),
    /// A flag of Go type `uint32`. Its parse errors use the longer wording of `strconv`.
    Uint32(fn(&mut Config) -> &mut u32),
    /// A Go `int` or `int64`.
    Int(fn(&mut Config) -> &mut i64),
    Duration(fn(&mut Config) -> &mut GoDuration),
    /// A size with an optional unit, or `auto`.
    MemoryLimit(fn(&mut Config) -> &mut Option<u64>),
    Text(fn(&mut Config) -> &mut String),
    /// The path of a file or directory: any bytes.
    Path(fn(&mut Config) -> &mut OsString),
    /// Comma-separated unique paths or names such as `stderr`; a list in a configuration file. Empty items are dropped.
    Paths(fn(&mut Config) -> &mut BTreeSet<OsString>),
    /// One of a fixed set of strings.
    Choice(&'static [&'static str], fn(&mut Config) -> &mut String),
    /// A comma-separated list of choices that is validated but not stored.
    EnforcedChoice(&'static [&'static str]),
    /// Comma-separated unique URLs. An empty string keeps the current value.
    Urls(fn(&mut Config) -> &mut Vec<Url>),
    /// The same for a flag of our own, whose errors need not be Go's.
    OwnUrls(fn(&mut Config) -> &mut Vec<Url>),
    /// Allowed CORS origins: `*` or comma-separated URLs, stored as strings.
    Origins(fn(&mut Config) -> &mut BTreeSet<String>),
    /// Comma-separated unique strings; a single string in a configuration file.
    Hosts(fn(&mut Config) -> &mut BTreeSet<String>),
    /// Comma-separated unique strings; a list in a configuration file.
    Set(fn(&mut Config) -> &mut BTreeSet<String>),
    /// Comma-separated strings in order; a list in a configuration file.
    List(fn(&mut Config) -> &mut Vec<String>),
    /// Feature gates; repeated flags accumulate.
    Gates,
    /// A boolean that sets one feature gate.
    Gate(FeatureGate),
    /// A boolean that, if true, sets the log level to `debug`.
    DebugLevel,
    /// A legacy flag that is ignored, with or without a value.
    Ignored,
}

impl FlagValueType {
    /// Whether the flag's name without a value is enough on the command line.
    pub(super) fn is_boolean(&self) -> bool {
        matches!(
            self,
            Self::Bool(_) | Self::Gate(_) | Self::DebugLevel | Self::Ignored
        )
    }

    /// Tells the operator how to write a value of this type.
    pub(super) fn remedy(&self) -> String {
        let expected = match self {
            Self::Bool(_) | Self::Gate(_) | Self::DebugLevel | Self::Ignored => "true or false",
            Self::Uint(_) | Self::Uint32(_) => {
                "a whole number that is not negative, without a unit"
            }
            Self::Int(_) => "a whole number, without a unit",
            Self::Duration(_) => "a duration with a unit, such as 500ms or 10m",
            Self::MemoryLimit(_) => "a size such as 512MiB or 2GB, auto, or 0 for no limit",
            Self::Text(_) => "text in UTF-8",
            Self::Path(_) => "a path without quotes, blanks or a comment around it",
            Self::Choice(valid, _) | Self::EnforcedChoice(valid) => {
                return format!("set it to one of: {}", valid.join(", "));
            }
            Self::Urls(_) | Self::OwnUrls(_) => {
                "comma-separated URLs with a port, such as https://10.0.0.1:2379"
            }
            Self::Origins(_) => "* or comma-separated URLs with a port",
            Self::Paths(_) | Self::Hosts(_) | Self::Set(_) | Self::List(_) => {
                "a comma-separated list"
            }
            Self::Gates => "a list of Name=true or Name=false, with the names in etcd --help",
        };
        format!("set it to {expected}")
    }

    /// Reads `value` and stores it in `config`, which is unchanged on an error.
    ///
    /// # Errors
    /// The value is invalid. The message matches Go's where it has one.
    pub(super) fn parse_into(&self, config: &mut Config, value: &OsStr) -> Result<(), String> {
        let text = match value.to_str() {
            Some(text) => text,
            // Paths are parsed from the raw bytes, so they need not be UTF-8.
            None if matches!(self, Self::Path(_) | Self::Paths(_)) => "",
            None => return Err("not valid UTF-8".to_owned()),
        };
        // Environment files may leave quotes and whitespace around numbers and keywords.
        let word = list::trim_quotes_and_whitespace(text);
        let switch = || to_bool(word).ok_or_else(|| NumberError::Syntax.flag_error_text());
        match self {
            Self::Path(field) => {
                reject_path_with_stray_characters(value)?;
                *field(config) = value.to_owned();
            }
            Self::Paths(field) => {
                let names = value.as_bytes().split(|byte| *byte == b',');
                let names = names
                    .map(<[u8]>::trim_ascii)
                    .filter(|name| !name.is_empty());
                *field(config) = names.map(|name| OsStr::from_bytes(name).into()).collect();
            }
            Self::Bool(field) => *field(config) = switch()?,
            Self::Gate(gate) => config.feature_gates.set_by_old_flag(*gate, switch()?),
            Self::DebugLevel => {
                if switch()? {
                    "debug".clone_into(&mut config.log.level);
                }
            }
            Self::Uint(field) => {
                *field(config) = to_u64(word, 0).map_err(NumberError::flag_error_text)?;
            }
            Self::Uint32(field) => {
                let number = to_u64(word, 0)
                    .and_then(|number| u32::try_from(number).map_err(|_| NumberError::Range));
                *field(config) =
                    number.map_err(|error| error.strconv_error_text("ParseUint", text))?;
            }
            Self::Int(field) => {
                *field(config) = to_i64(word, 0).map_err(NumberError::flag_error_text)?;
            }
            Self::Duration(field) => {
                *field(config) =
                    GoDuration::parse(word).ok_or_else(|| NumberError::Syntax.flag_error_text())?;
            }
            Self::MemoryLimit(field) => *field(config) = super::size::parse_memory_limit(word)?,
            Self::Text(field) => *field(config) = text.to_owned(),
            Self::Choice(valid, field) => {
                if !valid.contains(&word) {
                    return Err("invalid value".to_owned());
                }
                *field(config) = word.to_owned();
            }
            Self::EnforcedChoice(valid) => {
                if let Some(bad) = list::items(text).iter().find(|part| !valid.contains(part)) {
                    return Err(format!("invalid value {bad:?}"));
                }
            }
            Self::OwnUrls(field) => {
                let parsed = Self::Urls(*field).parse_into(config, value);
                parsed.map_err(|_| {
                    "expected URLs with a scheme and a port, such as https://10.0.0.1:2380"
                        .to_owned()
                })?;
            }
            Self::Urls(field) => {
                if !text.is_empty() {
                    *field(config) = parse_unique_urls(text)?;
                }
            }
            Self::Origins(field) => {
                if text == "*" {
                    field(config).insert(text.to_owned());
                } else {
                    *field(config) = parse_unique_urls(text)?
                        .iter()
                        .map(Url::to_string)
                        .collect();
                }
            }
            Self::Hosts(field) | Self::Set(field) => {
                *field(config) = list::items(text).into_iter().map(str::to_owned).collect();
            }
            Self::List(field) => {
                *field(config) = list::items(text).into_iter().map(str::to_owned).collect();
            }
            Self::Gates => config.feature_gates.apply_gate_list(text)?,
            Self::Ignored => {}
        }
        Ok(())
    }

    /// Applies a default from the flag table; an empty string means unset.
    pub(super) fn set_default(&self, config: &mut Config, text: &str) {
        if text.is_empty() {
            return;
        }
        self.parse_into(config, text.as_ref())
            .expect("flag defaults must parse");
    }
}

/// Rejects a nonexistent path that looks mistyped, or the member would silently start with a new, empty
/// directory. An existing path is always accepted.
fn reject_path_with_stray_characters(path: &OsStr) -> Result<(), String> {
    let attached = || comment::seems_attached_to_path(path).then_some("a trailing comment");
    match describe_stray_characters(path).or_else(attached) {
        Some(what) if !Path::new(path).exists() => Err(format!(
            "the path does not exist and looks mistyped: it has {what}"
        )),
        _ => Ok(()),
    }
}

/// Characters that a shell would have removed from a value. `docker --env-file` keeps them all, and
/// `EnvironmentFile=` of systemd keeps comments.
pub(super) fn describe_stray_characters(value: &OsStr) -> Option<&'static str> {
    match value.as_bytes() {
        [.., b'\r'] => Some("a trailing carriage return"),
        [b'"', .., b'"'] | [b'\'', .., b'\''] => Some("surrounding quotes"),
        [b' ' | b'\t', ..] | [.., b' ' | b'\t' | b'\n'] => Some("leading or trailing whitespace"),
        _ if comment::remove(value).is_some() && !comment::is_in_file_name(value) => {
            Some("a trailing comment")
        }
        _ => None,
    }
}

/// Parses comma-separated URLs, sorted and deduplicated.
pub(super) fn parse_unique_urls(text: &str) -> Result<Vec<Url>, String> {
    let mut urls = Url::parse_list(text).map_err(|error| error.to_string())?;
    urls.dedup();
    Ok(urls)
}
