//! Users and roles as they are stored.

use kvorum_mvcc::View;
use kvorum_v2_store::{V2Tree, V2Write, path};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::responses::to_json;

/// The name of both the administrator and the built-in role.
pub(super) const ROOT: &str = "root";
/// The role of requests without credentials.
pub(super) const GUEST: &str = "guest";

const ENABLED: &str = "/2/enabled";

/// A JSON list of strings that may be `null`, as Go writes a list that was never set.
pub(super) type NullableStrings = Option<Vec<String>>;

pub(super) fn strings_or_empty(list: &NullableStrings) -> &[String] {
    list.as_deref().unwrap_or_default()
}

pub(super) fn is_enabled(view: &View) -> bool {
    view.node(ENABLED.as_bytes())
        .and_then(|node| node.value)
        .is_some_and(|value| value == "true")
}

pub(super) fn build_auth_enabled_write(enabled: bool) -> V2Write {
    V2Write {
        value: enabled.to_string().into(),
        ..V2Write::new("PUT", ENABLED)
    }
}

/// A user or role, stored as a JSON file in a v2 directory.
pub(super) trait AuthRecord: Serialize + DeserializeOwned {
    const DIRECTORY: &'static str;

    fn path(name: &str) -> Vec<u8> {
        path::join(Self::DIRECTORY.as_bytes(), name.as_bytes())
    }

    fn load(view: &View, name: &str) -> Option<Self> {
        serde_json::from_slice(&view.node(&Self::path(name))?.value?).ok()
    }

    fn load_all(view: &View) -> Vec<Self> {
        let files = view.children(Self::DIRECTORY.as_bytes());
        files
            .filter_map(|(_, file)| serde_json::from_slice(&file.value?).ok())
            .collect()
    }

    /// Returns a write that fails if the record has changed since `view`.
    fn to_conditional_write(&self, name: &str, view: &impl V2Tree) -> V2Write {
        let path = Self::path(name);
        let previous = view.node(&path);
        V2Write {
            value: to_json(self).into(),
            previous_exists: Some(previous.is_some()),
            previous_index: previous.map_or(0, |node| node.modified),
            ..V2Write::new("PUT", path)
        }
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct V2User {
    pub(super) user: String,
    /// A bcrypt hash; in requests, the password itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) password: Option<String>,
    pub(super) roles: NullableStrings,
}

impl AuthRecord for V2User {
    const DIRECTORY: &'static str = path::USERS;
}

impl V2User {
    pub(super) fn is_root(&self) -> bool {
        strings_or_empty(&self.roles)
            .iter()
            .any(|role| role == ROOT)
    }

    /// Loads the user's roles, skipping those that do not exist.
    pub(super) fn load_roles(&self, view: &View) -> Vec<V2Role> {
        strings_or_empty(&self.roles)
            .iter()
            .filter_map(|name| V2Role::find(view, name))
            .collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct V2Role {
    pub(super) role: String,
    pub(super) permissions: V2Permissions,
}

impl AuthRecord for V2Role {
    const DIRECTORY: &'static str = "/2/roles";
}

impl V2Role {
    pub(super) fn with_access_to_all_keys(name: &str) -> Self {
        let all = || Some(vec!["/*".to_owned()]);
        Self {
            role: name.to_owned(),
            permissions: V2Permissions {
                kv: KeyPatterns {
                    read: all(),
                    write: all(),
                },
            },
        }
    }

    /// Returns the stored v2 role with this name, or the built-in root role.
    pub(super) fn find(view: &View, name: &str) -> Option<Self> {
        if name == ROOT {
            Some(Self::with_access_to_all_keys(ROOT))
        } else {
            Self::load(view, name)
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct V2Permissions {
    pub(super) kv: KeyPatterns,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KeyPatterns {
    pub(super) read: NullableStrings,
    pub(super) write: NullableStrings,
}

impl KeyPatterns {
    pub(super) fn is_empty(&self) -> bool {
        strings_or_empty(&self.read).is_empty() && strings_or_empty(&self.write).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_v2_store::LegacyStore;

    use super::{AuthRecord as _, V2User};

    /// Otherwise a slow change of the password could bring back a role that was revoked meanwhile.
    #[test]
    fn write_from_an_outdated_record_changes_nothing() {
        let mut store = LegacyStore::default();
        for change in ["create", "update"] {
            let before = store.pairs().clone();
            let write = || V2User::default().to_conditional_write("ann", &before);
            store.apply(write());
            let after = store.pairs().clone();
            assert_ne!(after, before, "{change}");
            store.apply(write());
            assert_eq!(*store.pairs(), after, "{change}");
        }
    }
}
