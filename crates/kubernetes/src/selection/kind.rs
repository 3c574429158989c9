//! Finds the folders that the name of a kind stands for.
//!
//! Users name a kind as they do for `kubectl`: `Deployment`, `deployments`, `deploy` or `deployments.apps`, in any case.
//! A built-in resource wins over a custom one of the same name, unless the name has the group.

use crate::keys::{built_in_resource, plural_and_group};
use crate::resources::{RESOURCES, Resource};

/// One name in `--kind`.
#[derive(Clone, Debug)]
pub(super) struct Kind {
    pub(super) typed: String,
    /// In lower case, without the group.
    name: String,
    /// Empty if any group will do.
    group: String,
    /// Empty until a built-in resource or a definition has this name.
    pub(super) folders: Vec<Vec<u8>>,
}

impl Kind {
    pub(super) fn new(typed: &str) -> Self {
        let lower = typed.to_lowercase();
        let (name, group) = lower.split_once('.').unwrap_or((&lower, ""));
        let mut kind = Self {
            typed: typed.to_owned(),
            name: name.to_owned(),
            group: without_version(group).to_owned(),
            folders: Vec::new(),
        };
        let built_in = RESOURCES.iter().find(|it| kind.names_resource(it));
        kind.folders = Vec::from_iter(built_in.map(|it| it.folder.into()));
        kind
    }

    pub(super) fn built_in(&self) -> Option<&'static Resource> {
        built_in_resource(self.folders.first()?)
    }

    /// Adds the folder of a custom resource if this kind is its plural, or one of its other `names`.
    pub(super) fn learn(&mut self, folder: &[u8], names: &[&str]) {
        let is_named = names.iter().any(|it| it.eq_ignore_ascii_case(&self.name));
        let is_meant =
            self.resembles(folder) || is_named && self.allows(plural_and_group(folder).1);
        if is_meant && self.built_in().is_none() && !self.folders.iter().any(|it| it == folder) {
            self.folders.push(folder.to_vec());
        }
    }

    pub(super) fn is_stored_in(&self, folder: &[u8]) -> bool {
        match self.folders.is_empty() {
            // The objects of an aggregated API have no definition, and those in the history may have outlived theirs.
            true => self.resembles(folder) && built_in_resource(folder).is_none(),
            false => self.folders.iter().any(|it| it == folder),
        }
    }

    fn names_resource(&self, resource: &Resource) -> bool {
        let names = [resource.kind, resource.plural].into_iter();
        let mut names = names.chain(resource.short_names.iter().copied());
        names.any(|it| it.eq_ignore_ascii_case(&self.name))
            && self.allows(resource.group.as_bytes())
    }

    /// Whether the folder is named like this kind or its regular English plural.
    fn resembles(&self, folder: &[u8]) -> bool {
        let (plural, group) = plural_and_group(folder);
        let name = self.name.as_bytes();
        let stem = name.strip_suffix(b"y");
        let is_plural = matches!(plural.strip_prefix(name), Some(b"" | b"s" | b"es"))
            || stem.is_some_and(|stem| plural.strip_prefix(stem) == Some(b"ies"));
        // OpenShift's folders do not tell their group.
        is_plural && (group.is_empty() || self.allows(group))
    }

    fn allows(&self, group: &[u8]) -> bool {
        self.group.is_empty() || self.group.as_bytes() == group
    }
}

/// All versions of a resource share one folder, so the version in `deployments.v1.apps` changes nothing.
fn without_version(group: &str) -> &str {
    let (first, rest) = group.split_once('.').unwrap_or((group, ""));
    match first.as_bytes() {
        [b'v', b'0'..=b'9', ..] => rest,
        _ => group,
    }
}
