//! The Namespace or definition that was deleted, and the search for the last revision before that.

use std::fmt;

use super::facts::{Facts, Identity};
use crate::keys::Root;
use crate::resources::{DEFINITIONS_FOLDER, NAMESPACES_FOLDER};
use crate::selection::SelectionError;

/// A Namespace or a CustomResourceDefinition.
#[derive(Clone, Debug)]
pub struct Target {
    root: Root,
    name: String,
    is_namespace: bool,
}

/// Reads the versions of a target from the newest to the oldest.
#[derive(Debug)]
pub struct DeletionSearch {
    /// The target that the cluster has now, unless it is terminating.
    live: Option<Identity>,
    has_seen_version: bool,
    /// The oldest revision so far of the deletion.
    deleted_at: Option<i64>,
}

/// The state to bring back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The last one before the deletion began.
    Revision(i64),
    /// The newest one of the source, which ends before the deletion.
    Newest,
    /// The target is encrypted, so no version tells whether its deletion has begun.
    Unknowable,
}

impl Target {
    /// The Namespace with this name.
    ///
    /// # Errors
    /// Kubernetes does not allow the name.
    pub fn namespace(root: Root, name: &str) -> Result<Self, SelectionError> {
        SelectionError::check_namespace(name)?;
        Ok(Self {
            root,
            name: name.to_owned(),
            is_namespace: true,
        })
    }

    /// The definition with this name, such as `widgets.example.com`.
    ///
    /// # Errors
    /// Kubernetes does not allow the name.
    pub fn definition(root: Root, name: &str) -> Result<Self, SelectionError> {
        let is_label = |label| SelectionError::check_namespace(label).is_ok();
        if name.split('.').count() < 3 || !name.split('.').all(is_label) {
            return Err(SelectionError::InvalidDefinition(name.to_owned()));
        }
        Ok(Self {
            root,
            name: name.to_owned(),
            is_namespace: false,
        })
    }

    /// The root of the cluster's keys.
    pub fn root(&self) -> &Root {
        &self.root
    }

    /// It has only lower-case letters, digits, `-` and `.`. No Namespace has the name of a definition.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its key.
    pub fn key(&self) -> Vec<u8> {
        let folder = if self.is_namespace {
            NAMESPACES_FOLDER
        } else {
            DEFINITIONS_FOLDER
        };
        self.root.key(folder, self.name.as_bytes())
    }
}

/// As `kubectl` takes it: `namespace shop` or `crd widgets.example.com`.
impl fmt::Display for Target {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_namespace {
            "namespace"
        } else {
            "crd"
        };
        write!(output, "{kind} {}", self.name)
    }
}

impl DeletionSearch {
    /// `present` is the target's value in the cluster that is to be repaired.
    pub fn new(present: Option<&[u8]>) -> Self {
        let live = present.map(Facts::of).filter(|it| !it.is_terminating);
        Self {
            live: live.map(|it| it.identity),
            has_seen_version: false,
            deleted_at: None,
        }
    }

    /// Takes the next older version, which has no value if it is a delete. Returns `None` if it needs more.
    pub fn add(&mut self, revision: i64, value: Option<&[u8]>) -> Option<Found> {
        let is_newest = !std::mem::replace(&mut self.has_seen_version, true);
        let Some(facts) = value.map(Facts::of).filter(|it| !it.is_terminating) else {
            self.deleted_at = Some(revision);
            return None;
        };
        let is_live = self.live.as_ref() == Some(&facts.identity);
        match self.deleted_at {
            _ if facts.is_opaque() && (is_live || !is_newest) => Some(Found::Unknowable),
            Some(revision) => Some(Found::Revision(revision - 1)),
            // It was created again, or an unfinished undo has brought it back. Either way, the loss is older.
            None if is_live => None,
            None => Some(Found::Newest),
        }
    }

    /// Whether there were versions, and none of them belonged to a deletion.
    pub fn was_never_deleted(&self) -> bool {
        self.has_seen_version && self.deleted_at.is_none()
    }
}
