//! The layout of the keys that an API server writes.
//!
//! A key is `ROOT/FOLDER/NAMESPACE/NAME`, without the namespace for a cluster-scoped object. The root is the API
//! server's `--etcd-prefix`. A folder has one level or more, so the namespace has no fixed depth:
//!
//! | key below the root | folder |
//! |---|---|
//! | `pods/shop/web` | `pods` |
//! | `services/specs/shop/web` | `services/specs` |
//! | `example.com/widgets/shop/w` | `example.com/widgets` |
//!
//! The key alone says where an object belongs, so deleted, encrypted and damaged objects can be selected too.

use crate::resources::{NAMESPACES_FOLDER, RESOURCES, Resource};

const DEFAULT_ROOT: &[u8] = b"/registry/";

/// The last levels of the roots of Kubernetes and OpenShift.
const USUAL_ROOT_NAMES: [&[u8]; 3] = [b"registry", b"kubernetes.io", b"openshift.io"];

/// Folders of OpenShift that have one more level, although their names are no API groups.
const OPENSHIFT_PARENTS: [&[u8]; 2] = [b"oauth", b"registry"];

/// The prefix of all keys of one Kubernetes cluster. It ends with a slash.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Root(Vec<u8>);

/// The parts of a key below a [`Root`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location<'a> {
    /// The folder of the resource, without slashes at its ends.
    pub folder: &'a [u8],
    /// The namespace in the key, if there is one.
    pub namespace: Option<&'a [u8]>,
    /// The name of the object. It is empty if the key ends with a slash, as a prefix does.
    pub name: &'a [u8],
}

impl Root {
    /// Finds the root in a prefix that a user has typed, which may reach further down, as `/registry/pods/` does.
    /// A prefix of `/registry/`, such as the empty one, stands for that root.
    pub fn of_prefix(prefix: &[u8]) -> Self {
        if DEFAULT_ROOT.starts_with(prefix) {
            return Self(DEFAULT_ROOT.to_vec());
        }
        let (mut end, mut parent) = (0, &b""[..]);
        for level in prefix.split(|byte| *byte == b'/') {
            // A root may have dots too, so a name with dots counts as an API group only below a usual root.
            let is_group = level.contains(&b'.') && USUAL_ROOT_NAMES.contains(&parent);
            if !parent.is_empty() && (is_group || is_first_level_of_built_in_folder(level)) {
                return Self(prefix[..end].to_vec());
            }
            (end, parent) = (end + level.len() + 1, level);
        }
        Self([prefix.strip_suffix(b"/").unwrap_or(prefix), b"/"].concat())
    }

    /// The prefix, with its final slash.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The prefix of all keys in a folder.
    pub fn folder_prefix(&self, folder: &[u8]) -> Vec<u8> {
        [&self.0, folder, b"/"].concat()
    }

    /// The key of an object. The `path` is its name, after its namespace if it has one.
    pub(crate) fn key(&self, folder: &str, path: &[u8]) -> Vec<u8> {
        [&self.0, folder.as_bytes(), b"/", path].concat()
    }

    /// Splits a key, or a prefix that has a whole folder. Returns `None` for anything else.
    pub fn locate<'a>(&self, key: &'a [u8]) -> Option<Location<'a>> {
        let below = key.strip_prefix(&self.0[..])?;
        let (mut level, mut rest) = split_level(below)?;
        if has_second_level(level, rest) {
            (level, rest) = split_level(rest)?;
        }
        // An API group always has a dot, and neither a resource nor a namespace ever has one.
        while level.contains(&b'.') {
            (level, rest) = split_level(rest)?;
        }
        let (namespace, name) = match split_level(rest) {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, rest),
        };
        Some(Location {
            folder: &below[..below.len() - rest.len() - 1],
            namespace,
            name,
        })
    }
}

impl<'a> Location<'a> {
    /// The namespace that the object belongs to. A Namespace belongs to itself.
    pub fn home(&self) -> Option<&'a [u8]> {
        let is_namespace = self.folder == NAMESPACES_FOLDER.as_bytes();
        self.namespace.or(is_namespace.then_some(self.name))
    }
}

/// The built-in resource that is stored in a folder.
pub(crate) fn built_in_resource(folder: &[u8]) -> Option<&'static Resource> {
    RESOURCES.iter().find(|it| it.folder.as_bytes() == folder)
}

/// Names the resource of a folder as `kubectl` does: `pods`, `deployments.apps`, `widgets.example.com`.
pub fn resource_name(folder: &[u8]) -> Vec<u8> {
    match plural_and_group(folder) {
        (plural, []) => plural.to_vec(),
        (plural, group) => [plural, b".", group].concat(),
    }
}

/// The group is empty for the core group, and if the folder does not tell it.
pub(crate) fn plural_and_group(folder: &[u8]) -> (&[u8], &[u8]) {
    if let Some(resource) = built_in_resource(folder) {
        return (resource.plural.as_bytes(), resource.group.as_bytes());
    }
    let mut levels = folder.rsplit(|byte| *byte == b'/');
    let plural = levels.next().unwrap_or_default();
    let group = levels.next().filter(|it| it.contains(&b'.'));
    (plural, group.unwrap_or_default())
}

fn split_level(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = path.iter().position(|byte| *byte == b'/')?;
    Some((&path[..end], &path[end + 1..]))
}

fn has_second_level(first: &[u8], rest: &[u8]) -> bool {
    match first {
        // A prefix that ends here has no whole folder yet.
        b"services" => {
            rest.is_empty() || rest.starts_with(b"specs/") || rest.starts_with(b"endpoints/")
        }
        _ => OPENSHIFT_PARENTS.contains(&first),
    }
}

fn is_first_level_of_built_in_folder(level: &[u8]) -> bool {
    let first_levels = RESOURCES.iter().map(|it| it.folder.split('/').next());
    first_levels.flatten().any(|it| it.as_bytes() == level)
}

#[cfg(test)]
mod tests {
    use super::{Root, resource_name};

    fn text(bytes: &[u8]) -> &str {
        str::from_utf8(bytes).expect("the cases are text")
    }

    #[test]
    fn root_is_found_in_whatever_prefix_is_typed() {
        for (prefix, root) in [
            ("", "/registry/"),
            ("/", "/registry/"),
            ("/registry", "/registry/"),
            ("/registry/pods", "/registry/"),
            ("/registry/pods/shop/web", "/registry/"),
            ("/registry/services/specs/", "/registry/"),
            ("/registry/example.com/widgets/", "/registry/"),
            ("/registry/tenant-a", "/registry/tenant-a/"),
            ("/kubernetes.io", "/kubernetes.io/"),
            ("/kubernetes.io/example.com/", "/kubernetes.io/"),
            ("/clusters/prod.example.com/", "/clusters/prod.example.com/"),
            ("/clusters/a.b/secrets/shop/", "/clusters/a.b/"),
            ("/events", "/events/"),
        ] {
            let found = Root::of_prefix(prefix.as_bytes());
            assert_eq!(text(found.as_bytes()), root, "{prefix}");
        }
    }

    #[test]
    fn namespace_is_found_at_any_depth() {
        let root = Root::of_prefix(b"");
        for (below, expected) in [
            ("pods/shop/web", Some(("pods", "shop", "web"))),
            ("pods/shop/", Some(("pods", "shop", ""))),
            (
                "minions/a.example.com",
                Some(("nodes", "", "a.example.com")),
            ),
            ("namespaces/shop", Some(("namespaces", "shop", "shop"))),
            ("services/specs/shop/db", Some(("services", "shop", "db"))),
            ("services/endpoints/a/db", Some(("endpoints", "a", "db"))),
            ("deployments/a/b", Some(("deployments.apps", "a", "b"))),
            ("a.io/widgets/shop/w", Some(("widgets.a.io", "shop", "w"))),
            ("a.io/gadgets/shop", Some(("gadgets.a.io", "", "shop"))),
            ("a.io/a.io/flunders/n/f", Some(("flunders.a.io", "n", "f"))),
            ("oauth/clients/console", Some(("clients", "", "console"))),
            ("health", None),
            ("services/", None),
            ("a.io/", None),
        ] {
            let key = format!("/registry/{below}");
            let found = root.locate(key.as_bytes());
            let resource = found.map(|it| resource_name(it.folder));
            let found = found.zip(resource.as_deref()).map(|(it, resource)| {
                let home = it.home().unwrap_or_default();
                (text(resource), text(home), text(it.name))
            });
            assert_eq!(found, expected, "{key}");
        }
        assert_eq!(root.locate(b"/registry-two/pods/shop/web"), None);
    }
}
