//! Selects keys by namespace, kind and name.
//!
//! [`Selection::matches`] decides what is selected. [`Selection::ranges`] only saves work: it leaves out the parts of
//! known folders that cannot match. The keys between the known folders are always covered, so a resource that neither
//! our table nor a definition names is still found.

mod kind;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;

use crate::keys::{Location, Root, built_in_resource};
use crate::object::Object;
use crate::recreate::PREREQUISITE_FOLDERS;
use crate::resources::{DEFINITIONS_FOLDER, NAMESPACES_FOLDER, RESOURCES};
use crate::value::Value;
use kind::Kind;

/// The objects that a user has asked for.
#[derive(Clone, Debug)]
pub struct Selection {
    root: Root,
    /// Begins with the root.
    prefix: Vec<u8>,
    namespaces: Vec<String>,
    kinds: Vec<Kind>,
    name: Option<Vec<u8>>,
    /// The folders of the built-in resources, and of the definitions that were learned.
    known_folders: BTreeSet<Vec<u8>>,
    /// The folders whose ranges come before all others, in this order.
    first_folders: &'static [&'static str],
}

/// A selection that can never match.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    /// The text has characters that Kubernetes does not allow in the name of a namespace.
    #[error(
        "{0:?} is not the name of a namespace, which has only lower-case letters, digits and '-'"
    )]
    InvalidNamespace(String),
    /// A namespace was combined with a cluster-scoped kind.
    #[error("a {0} belongs to no namespace")]
    NotNamespaced(&'static str),
    /// The text is not a plural with its group.
    #[error("{0:?} is not the full name of a CRD, such as widgets.example.com")]
    InvalidDefinition(String),
}

impl SelectionError {
    pub(crate) fn check_namespace(name: &str) -> Result<(), Self> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        match !name.is_empty() && name.bytes().all(is_allowed) {
            true => Ok(()),
            false => Err(Self::InvalidNamespace(name.to_owned())),
        }
    }
}

impl Selection {
    /// Selects the objects with one of `namespaces` and one of `kinds`, where an empty list allows all.
    ///
    /// `argument` is a prefix of their keys if it has a slash, and otherwise their name. No name has a slash, and every
    /// root begins with one. If it is empty, the root is `/registry`. As for `kubectl`, `deploy/web` is a kind and a name.
    ///
    /// # Errors
    /// No object can match.
    pub fn new(
        argument: &[u8],
        namespaces: &[String],
        kinds: &[String],
    ) -> Result<Self, SelectionError> {
        for namespace in namespaces {
            SelectionError::check_namespace(namespace)?;
        }
        let mut kinds = Vec::from_iter(kinds.iter().map(|it| Kind::new(it)));
        let typed = str::from_utf8(argument).ok().filter(|_| kinds.is_empty());
        let argument = match typed.and_then(|it| it.split_once('/')) {
            Some((kind, name)) if !kind.is_empty() && !name.is_empty() && !name.contains('/') => {
                kinds.push(Kind::new(kind));
                name.as_bytes()
            }
            _ => argument,
        };
        let mut built_in = kinds.iter().filter_map(Kind::built_in);
        if !namespaces.is_empty()
            && let Some(resource) =
                built_in.find(|it| !it.is_namespaced && it.folder != NAMESPACES_FOLDER)
        {
            return Err(SelectionError::NotNamespaced(resource.kind));
        }
        let (prefix, name) = match argument.is_empty() || argument.contains(&b'/') {
            true => (argument, None),
            false => (&b""[..], Some(argument.to_vec())),
        };
        let root = Root::of_prefix(prefix);
        Ok(Self {
            prefix: match prefix.starts_with(root.as_bytes()) {
                true => prefix.to_vec(),
                false => root.as_bytes().to_vec(),
            },
            root,
            namespaces: namespaces.to_vec(),
            kinds,
            name,
            known_folders: RESOURCES.iter().map(|it| it.folder.into()).collect(),
            first_folders: &[],
        })
    }

    /// Makes the ranges begin with the objects that must exist before others can be created.
    pub fn put_prerequisites_first(&mut self) {
        self.first_folders = &PREREQUISITE_FOLDERS;
    }

    /// The root of the cluster's keys.
    pub fn root(&self) -> &Root {
        &self.root
    }

    /// The prefix that all selected keys have.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Whether the user has named kinds.
    pub fn has_kinds(&self) -> bool {
        !self.kinds.is_empty()
    }

    /// Whether the user has named namespaces or an object.
    pub fn looks_below_folders(&self) -> bool {
        !self.namespaces.is_empty() || self.name.is_some()
    }

    /// Whether the user has named one object.
    pub fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// Whether a key is selected.
    pub fn matches(&self, key: &[u8]) -> bool {
        if !key.starts_with(&self.prefix) {
            return false;
        }
        match self.root.locate(key) {
            Some(location) => self.matches_location(&location),
            None => !self.has_kinds() && !self.looks_below_folders(),
        }
    }

    /// Whether the kind of a folder is selected.
    pub fn matches_folder(&self, folder: &[u8]) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|it| it.is_stored_in(folder))
    }

    /// The prefix of the keys that [`learn_definition_key`](Self::learn_definition_key) takes, unless they would add
    /// nothing.
    pub fn wanted_definitions(&self) -> Option<Vec<u8>> {
        let is_wanted = match self.has_kinds() {
            true => self.kinds.iter().any(|it| it.built_in().is_none()),
            false => !self.namespaces.is_empty(),
        };
        is_wanted.then(|| self.root.folder_prefix(DEFINITIONS_FOLDER.as_bytes()))
    }

    /// Learns the folder of a custom resource from the key of its definition.
    pub fn learn_definition_key(&mut self, key: &[u8]) {
        self.learn(key, &[]);
    }

    /// Also learns the resource's kind and short names, which only the definition's value has.
    pub fn learn_definition(&mut self, key: &[u8], definition: &Object<'_>) {
        let field = |name| definition.get(&["spec", "names", name]);
        let short_names = field("shortNames").and_then(Value::as_list);
        let names = [field("kind"), field("singular")].into_iter().flatten();
        let names = names.chain(short_names.into_iter().flatten());
        self.learn(key, &Vec::from_iter(names.filter_map(Value::as_str)));
    }

    /// A selection of all keys of each kind that no built-in resource or definition has named so far.
    pub fn undefined_kinds(&self) -> impl Iterator<Item = (&str, Self)> {
        let undefined = self.kinds.iter().filter(|it| it.folders.is_empty());
        undefined.map(|kind| {
            let anywhere = Self {
                namespaces: Vec::new(),
                kinds: vec![kind.clone()],
                name: None,
                ..self.clone()
            };
            (kind.typed.as_str(), anywhere)
        })
    }

    /// A selection of all objects of each namespace that the user has named.
    pub fn whole_namespaces(&self) -> impl Iterator<Item = (&str, Self)> {
        self.namespaces.iter().map(|namespace| {
            let whole = Self {
                namespaces: vec![namespace.clone()],
                kinds: Vec::new(),
                name: None,
                ..self.clone()
            };
            (namespace.as_str(), whole)
        })
    }

    /// Disjoint key ranges that contain every key that [`matches`](Self::matches). They are in key order, unless
    /// [prerequisites come first](Self::put_prerequisites_first).
    pub fn ranges(&self) -> Vec<Range<Vec<u8>>> {
        let whole = prefix_range(self.prefix.clone());
        if self.kinds.is_empty() && self.namespaces.is_empty() && self.first_folders.is_empty() {
            return vec![whole];
        }
        let covers_gaps = self.kinds.is_empty() || self.undefined_kinds().next().is_some();
        // A folder's prefix ends with a slash, which sorts after the `-` and `.` of longer names.
        let mut folders = Vec::from_iter(&self.known_folders);
        folders.sort_by_cached_key(|folder| self.root.folder_prefix(folder));
        let (mut ranges, mut gap_start) = (Vec::new(), whole.start.clone());
        for folder in folders {
            let keys = prefix_range(self.root.folder_prefix(folder));
            if covers_gaps {
                ranges.push(gap_start..keys.start.clone());
            }
            gap_start = keys.end.clone();
            if self.matches_folder(folder) {
                ranges.extend(self.narrow(folder, keys));
            }
        }
        if covers_gaps {
            ranges.push(gap_start..whole.end.clone());
        }
        let clipped = ranges
            .into_iter()
            .map(|it| it.start.max(whole.start.clone())..it.end.min(whole.end.clone()));
        let mut ranges = Vec::from_iter(clipped.filter(|it| !it.is_empty()));
        ranges.sort_by_cached_key(|range| {
            let folder = self.root.locate(&range.start).map(|it| it.folder);
            let mut first = self.first_folders.iter();
            let rank = first.position(|it| Some(it.as_bytes()) == folder);
            rank.unwrap_or(usize::MAX)
        });
        ranges
    }

    fn matches_location(&self, location: &Location<'_>) -> bool {
        let is_home = |it: &String| location.home() == Some(it.as_bytes());
        (self.namespaces.is_empty() || self.namespaces.iter().any(is_home))
            && self.name.as_ref().is_none_or(|it| it == location.name)
            && self.matches_folder(location.folder)
    }

    fn learn(&mut self, key: &[u8], names: &[&str]) {
        let Some(folder) = self.defined_folder(key) else {
            return;
        };
        for kind in &mut self.kinds {
            kind.learn(&folder, names);
        }
        self.known_folders.insert(folder);
    }

    /// Turns the key of the definition `widgets.example.com` into `example.com/widgets`.
    fn defined_folder(&self, key: &[u8]) -> Option<Vec<u8>> {
        let name = self.root.locate(key)?.name;
        let dot = name.iter().position(|byte| *byte == b'.')?;
        let folder = [&name[dot + 1..], b"/", &name[..dot]].concat();
        // A malformed name must not make one known folder a part of another.
        let prefix = self.root.folder_prefix(&folder);
        let is_whole = self.root.locate(&prefix)?.folder == folder;
        (is_whole && built_in_resource(&folder).is_none()).then_some(folder)
    }

    /// The parts of a folder's `keys` that the namespaces and the name allow, in order.
    fn narrow(&self, folder: &[u8], keys: Range<Vec<u8>>) -> Vec<Range<Vec<u8>>> {
        if self.namespaces.is_empty() {
            return vec![keys];
        }
        let single_key = |key: Vec<u8>| key.clone()..[key, vec![0]].concat();
        let mut ranges = Vec::new();
        for namespace in BTreeSet::from_iter(&self.namespaces) {
            let start = [&keys.start, namespace.as_bytes()].concat();
            if folder == NAMESPACES_FOLDER.as_bytes() {
                ranges.push(single_key(start.clone()));
            }
            ranges.push(match &self.name {
                Some(name) => single_key([&start[..], b"/", name].concat()),
                None => prefix_range([&start[..], b"/"].concat()),
            });
        }
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        ranges
    }
}

/// Each prefix here has a slash, so it has a byte that can be raised.
fn prefix_range(prefix: Vec<u8>) -> Range<Vec<u8>> {
    let mut end = prefix.clone();
    while end.pop_if(|last| *last == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    prefix..end
}
