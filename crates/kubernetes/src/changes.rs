//! Compares two versions of an object field by field, and says what a write did.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::object::Object;
use crate::value::{Field, Value, compare_names};

/// The fields that change with every write, or that repeat the rest of the object.
const BOOKKEEPING: [&[&str]; 4] = [
    &["metadata", "generation"],
    &["metadata", "managedFields"],
    &["metadata", "resourceVersion"],
    &[
        "metadata",
        "annotations",
        "kubectl.kubernetes.io/last-applied-configuration",
    ],
];

/// The fields that identify the items of Kubernetes' lists, the most common first.
const ITEM_NAMES: [&str; 7] = [
    "name",
    "type",
    "mountPath",
    "containerPort",
    "port",
    "ip",
    "uid",
];

/// Whether the values of Secrets may be seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// Tell only that they have changed.
    Hidden,
    /// Treat them like any other value.
    Shown,
}

/// A field that was added, removed or changed.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldChange<'a> {
    /// Such as `spec.containers[web].image`. The names in it are the object's, and may have any character.
    pub path: String,
    /// `None` if the field was added.
    pub old: Option<&'a Value<'a>>,
    /// `None` if the field was removed.
    pub new: Option<&'a Value<'a>>,
    /// Whether the values are those of a Secret, and were replaced by [`Value::Null`].
    pub is_hidden: bool,
    /// The names on the path, up to the first list.
    names: Vec<&'a str>,
}

/// What one write did to an object.
#[derive(Clone, Debug, PartialEq)]
pub enum Event<'a> {
    /// The object is new.
    Created,
    /// The object got its `deletionTimestamp`. It stays until its finalizers or its grace period are done.
    DeletionRequested,
    /// The key was removed.
    Deleted,
    /// These fields differ. There are none if only bookkeeping does.
    Changed(Vec<FieldChange<'a>>),
}

/// Says what a write did. `None` stands for an absent key.
pub fn what_happened<'a>(
    old: Option<&'a Object<'a>>,
    new: Option<&'a Object<'a>>,
    secrets: Secrets,
) -> Event<'a> {
    match (old, new) {
        (_, None) => Event::Deleted,
        (None, _) => Event::Created,
        (Some(old), Some(new)) if new.is_terminating() && !old.is_terminating() => {
            Event::DeletionRequested
        }
        (Some(old), Some(new)) => Event::Changed(compare(old, new, secrets)),
    }
}

/// Lists the fields that differ, without bookkeeping.
pub fn compare<'a>(
    old: &'a Object<'a>,
    new: &'a Object<'a>,
    secrets: Secrets,
) -> Vec<FieldChange<'a>> {
    let mut walk = Walk::default();
    walk.compare(Some(&old.0), Some(&new.0));
    if secrets == Secrets::Hidden && (old.is_secret() || new.is_secret()) {
        for change in walk
            .changes
            .iter_mut()
            .filter(|it| is_confidential(&it.names))
        {
            let hide = |value: Option<_>| value.map(|_| &Value::Null);
            (change.old, change.new, change.is_hidden) = (hide(change.old), hide(change.new), true);
        }
    }
    walk.changes
}

/// The field manager that made a write, such as `kubectl-edit`, or `None` if the object does not prove which it was.
///
/// The API server stamps the entry of a manager in `managedFields` when that manager sets a field. It records nobody for
/// a deletion, or for a write that only removes fields.
pub fn manager_of<'a>(old: Option<&'a Object<'a>>, new: &'a Object<'a>) -> Option<&'a str> {
    let stamp = |entry: &'a Value<'a>| {
        ["manager", "operation", "subresource", "time"].map(|it| entry.get(&[it]))
    };
    let before = Vec::from_iter(old.into_iter().flat_map(Object::managed_fields).map(stamp));
    let entries = new.managed_fields().iter();
    let mut writers = Vec::from_iter(entries.clone().filter(|it| !before.contains(&stamp(it))));
    // A stamp has only seconds. A second write within one shows in who owns the fields that it has set.
    if let Some(old) = old.filter(|_| writers.is_empty()) {
        let changes = compare(old, new, Secrets::Shown);
        let mut set = changes
            .iter()
            .filter(|it| it.new.is_some() && !it.path.contains('['));
        let set = set.next()?;
        writers.extend(entries.filter(|entry| owns(entry, &set.names)));
    }
    let managers = BTreeSet::from_iter(writers.iter().map(|it| it.get(&["manager"])?.as_str()));
    managers.first().copied().filter(|_| managers.len() == 1)?
}

fn owns(entry: &Value<'_>, names: &[&str]) -> bool {
    let set = entry.get(&["fieldsV1"]);
    let owned = names
        .iter()
        .fold(set, |set, name| set?.get(&[&format!("f:{name}")]));
    owned.is_some()
}

/// Any annotation of a Secret can repeat its data, and so can a field that we do not know.
fn is_confidential(names: &[&str]) -> bool {
    match names {
        ["metadata"] | ["metadata", "annotations", ..] => true,
        [
            "metadata" | "apiVersion" | "kind" | "type" | "immutable",
            ..,
        ] => false,
        _ => true,
    }
}

impl<'a> Object<'a> {
    /// Whether this is a Secret.
    pub fn is_secret(&self) -> bool {
        self.group_and_kind() == ("", "Secret")
    }

    /// Removes the fields that [`compare`] leaves out.
    pub fn remove_bookkeeping(&mut self) {
        for path in BOOKKEEPING {
            let (parent, name) = path.split_at(path.len() - 1);
            self.0.remove(parent, name);
        }
        if self
            .get(&["metadata", "annotations"])
            .is_some_and(Value::is_empty)
        {
            self.0.remove(&["metadata"], &["annotations"]);
        }
    }

    /// Replaces the values of a Secret, and of the annotations that may repeat them, by `placeholder`.
    pub fn hide_secret_values(&mut self, placeholder: &'a str) {
        fn hide<'a>(value: &mut Value<'a>, parents: &[&str], placeholder: &'a str) {
            match value {
                Value::Map(fields) => {
                    for (name, inner) in fields {
                        hide(inner, &[parents, &[&**name]].concat(), placeholder);
                    }
                }
                _ if is_confidential(parents) => *value = placeholder.into(),
                _ => {}
            }
        }
        if self.is_secret() {
            hide(&mut self.0, &[], placeholder);
        }
    }

    fn managed_fields(&self) -> &[Value<'a>] {
        let entries = self.get(&["metadata", "managedFields"]);
        entries.and_then(Value::as_list).unwrap_or_default()
    }
}

/// The place that a comparison has reached, and its result so far.
#[derive(Default)]
struct Walk<'a> {
    path: String,
    names: Vec<&'a str>,
    /// The number of lists on the path.
    lists: usize,
    changes: Vec<FieldChange<'a>>,
}

impl<'a> Walk<'a> {
    fn compare(&mut self, old: Option<&'a Value<'a>>, new: Option<&'a Value<'a>>) {
        if old == new || BOOKKEEPING.contains(&&self.names[..]) {
            return;
        }
        match (old, new) {
            (Some(Value::Map(old)), Some(Value::Map(new))) => self.compare_maps(old, new),
            // The first label of an object should read like its second. A new item of a list is one change, though.
            (Some(Value::Map(old)), None) if self.opens(old) => self.compare_maps(old, &[]),
            (None, Some(Value::Map(new))) if self.opens(new) => self.compare_maps(&[], new),
            (Some(Value::List(old)), Some(Value::List(new)))
                if let Some(pairs) = pair_items(old, new) =>
            {
                self.compare_items(pairs);
            }
            _ => self.changes.push(FieldChange {
                path: self.path.clone(),
                old,
                new,
                is_hidden: false,
                names: self.names.clone(),
            }),
        }
    }

    fn opens(&self, fields: &[Field<'_>]) -> bool {
        !fields.is_empty() && !self.path.ends_with(']')
    }

    fn compare_maps(&mut self, mut old: &'a [Field<'a>], mut new: &'a [Field<'a>]) {
        loop {
            let (name, order) = match (old.first(), new.first()) {
                (None, None) => return,
                (Some((name, _)), None) => (name, Ordering::Less),
                (None, Some((name, _))) => (name, Ordering::Greater),
                (Some((one, _)), Some((other, _))) => match compare_names(one, other) {
                    Ordering::Greater => (other, Ordering::Greater),
                    order => (one, order),
                },
            };
            let take = |side: &mut &'a [Field<'a>], has_it: bool| {
                has_it
                    .then(|| side.split_off_first())
                    .flatten()
                    .map(|it| &it.1)
            };
            let (old, new) = (take(&mut old, order.is_le()), take(&mut new, order.is_ge()));
            let (path_length, names_length) = (self.path.len(), self.names.len());
            self.push_name(name);
            self.compare(old, new);
            self.path.truncate(path_length);
            self.names.truncate(names_length);
        }
    }

    fn push_name(&mut self, name: &'a str) {
        if self.lists == 0 {
            self.names.push(name);
        }
        if !self.path.is_empty() {
            self.path.push('.');
        }
        let is_word = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_');
        match !name.is_empty() && name.chars().all(is_word) {
            true => self.path.push_str(name),
            false => drop(write!(self.path, "{}", Value::from(name))),
        }
    }

    fn compare_items(&mut self, pairs: Vec<ItemPair<'a>>) {
        self.lists += 1;
        for (label, old, new) in pairs {
            let length = self.path.len();
            self.path.extend(["[", &label, "]"]);
            self.compare(old, new);
            self.path.truncate(length);
        }
        self.lists -= 1;
    }
}

/// The label of an item, with its old and new version.
type ItemPair<'a> = (String, Option<&'a Value<'a>>, Option<&'a Value<'a>>);

/// Returns `None` if the lists are best shown whole, as lists of words are.
fn pair_items<'a>(old: &'a [Value<'a>], new: &'a [Value<'a>]) -> Option<Vec<ItemPair<'a>>> {
    let by_name = ITEM_NAMES
        .iter()
        .find_map(|name| pair_by_name(old, new, name));
    by_name.or_else(|| {
        let has_maps = old.iter().chain(new).all(|it| it.as_map().is_some());
        let positions = 0..old.len().max(new.len());
        has_maps.then(|| {
            positions
                .map(|at| (at.to_string(), old.get(at), new.get(at)))
                .collect()
        })
    })
}

/// Works if each item has its own value in the field `name`. The order can matter, as that of init containers does, so
/// items that have changed places are left to a comparison by position. Conditions have no order.
fn pair_by_name<'a>(
    old: &'a [Value<'a>],
    new: &'a [Value<'a>],
    name: &str,
) -> Option<Vec<ItemPair<'a>>> {
    let label = |item: &Value<'_>| match item.get(&[name])? {
        Value::Text(text) => Some(text.to_string()),
        Value::Int(number) => Some(number.to_string()),
        _ => None,
    };
    let positions = |items: &[Value<'_>]| {
        let labelled = items
            .iter()
            .enumerate()
            .map(|(at, it)| Some((label(it)?, at)));
        let positions: BTreeMap<_, _> = labelled.collect::<Option<_>>()?;
        (positions.len() == items.len()).then_some(positions)
    };
    let (in_old, in_new) = (positions(old)?, positions(new)?);
    let labels = |items: &[Value<'_>]| Vec::from_iter(items.iter().filter_map(label));
    let (old_labels, new_labels) = (labels(old), labels(new));
    let are_conditions = name == "type" && new.iter().all(|it| it.get(&["status"]).is_some());
    let old_positions = new_labels.iter().filter_map(|it| in_old.get(it));
    if !are_conditions && !old_positions.is_sorted() {
        return None;
    }
    let removed = old_labels.into_iter().filter(|it| !in_new.contains_key(it));
    let pairs = removed.chain(new_labels).map(|label| {
        let (old, new) = (
            in_old.get(&label).map(|at| &old[*at]),
            in_new.get(&label).map(|at| &new[*at]),
        );
        (label, old, new)
    });
    Some(pairs.collect())
}
