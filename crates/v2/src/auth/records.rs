//! Users and roles as they are stored.

use kvorum_mvcc::View;
use kvorum_v2_store::{Tree as _, Write, path};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::responses::to_json;

/// The name of both the administrator and the built-in role.
pub(super) const ROOT: &str = "root";
/// The role of requests without credentials.
pub(super) const GUEST: &str = "guest";

const ENABLED: &str = "/2/enabled";

/// Go writes `null` for a list that was never set.
pub(super) type Names = Option<Vec<String>>;

pub(super) fn names(list: &Names) -> &[String] {
    list.as_deref().unwrap_or_default()
}

pub(super) fn is_enabled(view: &View) -> bool {
    view.node(ENABLED.as_bytes())
        .and_then(|node| node.value)
        .is_some_and(|value| value == "true")
}

pub(super) fn set_enabled(enabled: bool) -> Write {
    Write {
        value: enabled.to_string().into(),
        ..Write::new("PUT", ENABLED)
    }
}

/// A JSON file in a directory.
pub(super) trait Record: Serialize + DeserializeOwned {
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
    fn save(&self, name: &str, view: &View) -> Write {
        let path = Self::path(name);
        let previous = view.node(&path);
        Write {
            value: to_json(self).into(),
            previous_exists: Some(previous.is_some()),
            previous_index: previous.map_or(0, |node| node.modified),
            ..Write::new("PUT", path)
        }
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct User {
    pub(super) user: String,
    /// A bcrypt hash; in requests, the password itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) password: Option<String>,
    pub(super) roles: Names,
}

impl Record for User {
    const DIRECTORY: &'static str = path::USERS;
}

impl User {
    pub(super) fn is_root(&self) -> bool {
        names(&self.roles).iter().any(|role| role == ROOT)
    }

    /// Skips roles that do not exist.
    pub(super) fn load_roles(&self, view: &View) -> Vec<Role> {
        names(&self.roles)
            .iter()
            .filter_map(|name| Role::find(view, name))
            .collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Role {
    pub(super) role: String,
    pub(super) permissions: Permissions,
}

impl Record for Role {
    const DIRECTORY: &'static str = "/2/roles";
}

impl Role {
    pub(super) fn unrestricted(name: &str) -> Self {
        let all = || Some(vec!["/*".to_owned()]);
        Self {
            role: name.to_owned(),
            permissions: Permissions {
                kv: Patterns {
                    read: all(),
                    write: all(),
                },
            },
        }
    }

    /// Returns a stored role or the built-in one.
    pub(super) fn find(view: &View, name: &str) -> Option<Self> {
        if name == ROOT {
            Some(Self::unrestricted(ROOT))
        } else {
            Self::load(view, name)
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Permissions {
    pub(super) kv: Patterns,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Patterns {
    pub(super) read: Names,
    pub(super) write: Names,
}

impl Patterns {
    pub(super) fn is_empty(&self) -> bool {
        names(&self.read).is_empty() && names(&self.write).is_empty()
    }
}
