//! Decides what becomes of a key in the configuration file that is no setting.
//!
//! etcd ignores such keys, so they survive in files that work. A key gets a warning if the member runs the same
//! with and without what it asks for. It stops the start otherwise: with `data_dir`, the member would start on an
//! empty store, and with `client_cert_auth` it would let everyone in.

use kvorum_logging::LogLine;

use super::file::{
    ConfigFileError, ParsedConfigFile, UnknownKey, find_setting, set_flag_from_yaml,
};
use super::flags::{self, ServerFlag};
use super::names::SettingName;
use super::settings::Config;
use super::yaml::{ScalarValue, YamlNode};
use super::{retired, spelling};

/// A key with one of these in its name may be meant to keep someone out.
const SECURITY_WORDS: [&str; 19] = [
    "acl",
    "allow",
    "auth",
    "cafile",
    "cert",
    "cipher",
    "cors",
    "crl",
    "encrypt",
    "https",
    "keyfile",
    "login",
    "password",
    "secur",
    "ssl",
    "tls",
    "trust",
    "verif",
    "whitelist",
];

pub(super) const MAY_MATTER_HINT: &str =
    "; it looks like a setting but has no effect, so remove it, or put \"x-\" before it";

/// Turns the file's unknown keys into warnings and errors. `config` has all of its known keys.
pub(super) fn judge_all(file: &mut ParsedConfigFile, config: &Config) {
    for key in std::mem::take(&mut file.unknown) {
        match key.judge(config) {
            Ok(warning) => file.lines.extend(warning),
            Err(error) => file.errors.push(error),
        }
    }
}

impl UnknownKey {
    /// Returns the warning, if the key deserves one.
    fn judge(&self, config: &Config) -> Result<Option<LogLine>, ConfigFileError> {
        let (section, name) = (&self.section, self.key.to_lowercase());
        let warning = |text| Ok(Some(LogLine::warn(text).field("key", self.key.clone())));
        if retired::FLAGS.contains(&&*name) {
            let value = self.value.scalar_text().unwrap_or("");
            return match retired::rejection_reason(&name, value) {
                Some(reason) if !self.has_trusted_ca(config) => {
                    Err(self.error(format!(": {reason}")))
                }
                _ => warning("ignoring a setting that was removed from etcd"),
            };
        }
        if retired::WITHOUT_EFFECT.contains(&&*format!("{section}{name}")) {
            return warning("configuration file setting is accepted but has no effect");
        }
        if name.starts_with("x-") || self.is_alias_target {
            return Ok(None);
        }
        let meant = suggest_key(section, &name);
        let is_harmless = match meant {
            Some(key) => find_setting(key).is_some_and(|it| self.changes_nothing(&it, config)),
            None => !may_matter(&format!("{section}{name}"), &self.value),
        };
        if !is_harmless {
            return Err(self.error(match meant {
                Some(key) => format!("; did you mean {key:?}?"),
                None => MAY_MATTER_HINT.to_owned(),
            }));
        }
        let line = LogLine::warn("ignoring an unknown key in the configuration file, as etcd does")
            .field("key", format!("{section}{}", self.key))
            .display_field("line", self.line);
        Ok(Some(match meant {
            Some(key) => line.field("similar-key", key),
            None => line,
        }))
    }

    fn error(&self, hint: String) -> ConfigFileError {
        let (key, line) = (format!("{}{}", self.section, self.key), self.line);
        ConfigFileError::new(
            format!("configuration file: line {line}: unknown key {key:?}{hint}"),
            "correct the key, or remove it: etcd ignores it, so it has no effect there",
        )
    }

    /// Whether the port that this key is about demands certificates already.
    fn has_trusted_ca(&self, config: &Config) -> bool {
        let is_peer = [&self.section, &self.key.to_lowercase()]
            .iter()
            .any(|it| it.starts_with("peer-"));
        let tls = if is_peer {
            &config.peer_tls
        } else {
            &config.client_tls
        };
        !tls.trusted_ca_file.is_empty()
    }

    fn changes_nothing(&self, meant: &SettingName, config: &Config) -> bool {
        let (mut before, mut after) = (config.clone(), config.clone());
        if set_flag_from_yaml(meant, &self.value, &mut after).is_err() {
            return false;
        }
        // With a CA, the peer port demands certificates either way. On the client port, the setting also lets
        // certificates name users.
        for tls in [&mut before.peer_tls, &mut after.peer_tls] {
            tls.client_cert_auth |= !tls.trusted_ca_file.is_empty();
        }
        before == after
    }
}

/// For a key that resembles no setting: whether it is about security or about Kvorum, or has settings below it.
fn may_matter(key: &str, value: &YamlNode) -> bool {
    if let YamlNode::Map(entries) = value {
        // One level is enough for a wrapper such as `etcd:`, and aliases could make a full walk very long.
        let is_setting = |key: &str| suggest_key("", key).is_some() || is_sensitive(key);
        let may_hold_settings = |node: &YamlNode| matches!(node, YamlNode::Map(_));
        if !is_off(value)
            && entries
                .iter()
                .any(|it| is_setting(&it.key.to_lowercase()) || may_hold_settings(&it.value))
        {
            return true;
        }
    }
    // `insecure: false` tightens security.
    let is_negated = ["insecure", "skip", "allow", "disable"]
        .iter()
        .any(|it| key.contains(it));
    is_sensitive(key) && (!is_off(value) || is_negated)
}

fn is_off(value: &YamlNode) -> bool {
    let is_false =
        |it: &YamlNode| it.typed_value_ignoring_quotes() == Some(ScalarValue::Bool(false));
    match value {
        YamlNode::List(items) => items.is_empty(),
        YamlNode::Map(entries) => entries
            .iter()
            .all(|it| it.key == "enabled" && is_false(&it.value)),
        _ => value.scalar_text() == Some("") || is_false(value),
    }
}

fn is_sensitive(key: &str) -> bool {
    let letters = spelling::lowercase_alphanumerics(key);
    let is_about_security = SECURITY_WORDS.iter().any(|word| letters.contains(word));
    letters.contains("kvorum")
        || letters == "configfile"
        || (is_about_security && !matches!(&*letters, "author" | "authors"))
}

/// Whether `written` has some of a setting's words in their order, as `cluster-state` has of `initial-cluster-state`.
fn is_abbreviation(written: &str, setting: &str) -> bool {
    let mut words = written.split(['-', '_']).map(|word| match word {
        "path" | "folder" | "directory" => "dir",
        _ => word,
    });
    let mut available = setting.split('-');
    written.contains(['-', '_']) && words.all(|word| available.any(|it| it == word))
}

fn suggest_key(section: &str, name: &str) -> Option<&'static str> {
    // A variable's name in place of the key.
    let name = name.strip_prefix("etcd_").unwrap_or(name);
    let flags = || flags::all().filter(|flag| !flag.file_key.is_empty());
    let last = |key: &'static str| key.rsplit('.').next().unwrap_or(key);
    let find_key = |is_match: &dyn Fn(&ServerFlag) -> bool| {
        let flag = flags().find(|flag| is_match(flag))?;
        Some(flag.file_key)
    };
    // The flag `--peer-crl-file` may have been written under that name or as `crl-file` in the peer section.
    let side = section.split('-').next().unwrap_or("");
    let with_side = format!("{side}-{name}");
    let by_name =
        |name: &str| find_key(&|flag| spelling::eq_ignoring_case_and_separators(flag.name, name));
    let whole = format!("{section}{name}");
    find_key(&|flag| spelling::eq_ignoring_case_and_separators(flag.file_key, &whole))
        .or_else(|| by_name(&with_side))
        .or_else(|| by_name(name))
        .or_else(|| by_name(&format!("kvorum-{name}")))
        // A word too many, such as `experimental-`.
        .or_else(|| by_name(&name[name.find("kvorum-")?..]))
        .or_else(|| find_key(&|flag| section.is_empty() && is_abbreviation(name, flag.file_key)))
        .or_else(|| {
            let here = flags().filter_map(|flag| flag.file_key.strip_prefix(section));
            let near =
                spelling::closest_name(name, here.map(|key| key.split('.').next().unwrap_or(key)))?;
            let whole = format!("{section}{near}");
            find_key(&|flag| flag.file_key.starts_with(&whole)).map(|key| &key[..whole.len()])
        })
        .or_else(|| {
            find_key(&|flag| spelling::eq_ignoring_case_and_separators(last(flag.file_key), name))
        })
}
