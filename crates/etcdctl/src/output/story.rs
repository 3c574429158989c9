//! Says what a write did to a Kubernetes object.

use kvorum_kubernetes::{Event, Object, Root, Secrets, Stored, decode, manager_of, what_happened};
use kvorum_proto::mvccpb::KeyValue;

use super::columns::escape;
use super::objects::{ONLY_BOOKKEEPING, field_line, fields_to_json};

/// Longer values of a field are cut, unless the user asks for values.
const VALUE_CHARS_MAX: usize = 60;

const CREATED: &str = "created";
const CHANGED: &str = "changed";
pub(super) const DELETED: &str = "deleted";

/// One write of an object. It holds no more of the values than is printed.
#[derive(Default)]
pub(super) struct Story {
    pub(super) event: &'static str,
    /// The kind and the name, or why they are unknown.
    pub(super) object: String,
    pub(super) manager: String,
    /// The changed fields, or why they are unknown. They are safe to print.
    pub(super) lines: Vec<String>,
    pub(super) fields_json: Option<String>,
    /// Whether the value is a Secret's, or may be.
    pub(super) is_confidential: bool,
}

/// Returns `None` if the pair has nothing to do with Kubernetes.
pub(super) fn tell(
    pair: &KeyValue,
    previous: Option<&KeyValue>,
    secrets: Secrets,
) -> Option<Story> {
    let root = Root::of_prefix(b"");
    let folder = root.locate(&pair.key).map(|it| it.folder);
    let opaque = |reason: String, is_confidential| Story {
        event: if pair.version == 1 { CREATED } else { CHANGED },
        lines: vec![escape(reason.as_bytes())],
        object: reason,
        is_confidential,
        ..Story::default()
    };
    match decode(&pair.value, pair.mod_revision) {
        _ if pair.version == 0 => folder.map(|_| Story {
            event: DELETED,
            ..Story::default()
        }),
        Ok(Stored::Object(new)) => Some(tell_of_object(&new, pair.version, previous, secrets)),
        Ok(Stored::Encrypted(encryption)) => Some(opaque(encryption.to_string(), false)),
        Err(error) => Some(opaque(error.to_string(), true)),
        // A Secret whose first bytes are damaged looks like any other value.
        Ok(Stored::Other) if folder == Some(b"secrets") => {
            Some(opaque("not an object".to_owned(), true))
        }
        Ok(Stored::Other) => None,
    }
}

fn tell_of_object(
    new: &Object<'_>,
    version: i64,
    previous: Option<&KeyValue>,
    secrets: Secrets,
) -> Story {
    let mut story = Story {
        event: CHANGED,
        object: new.to_string(),
        is_confidential: new.is_secret(),
        ..Story::default()
    };
    let old = match previous.map(|it| decode(&it.value, it.mod_revision)) {
        _ if version == 1 => None,
        Some(Ok(Stored::Object(old))) => Some(old),
        unusable => {
            let reason = if unusable.is_some() {
                "cannot be decoded"
            } else {
                "is compacted"
            };
            story.lines.push(format!("the version before {reason}"));
            return story;
        }
    };
    manager_of(old.as_ref(), new)
        .unwrap_or_default()
        .clone_into(&mut story.manager);
    match what_happened(old.as_ref(), Some(new), secrets) {
        Event::Created => story.event = CREATED,
        Event::DeletionRequested => story.event = "deletion requested",
        Event::Deleted => story.event = DELETED,
        Event::Changed(fields) => {
            let chars_max = match secrets {
                Secrets::Hidden => VALUE_CHARS_MAX,
                Secrets::Shown => usize::MAX,
            };
            story
                .lines
                .extend(fields.iter().map(|it| field_line(it, chars_max)));
            story
                .lines
                .extend(fields.is_empty().then(|| ONLY_BOOKKEEPING.to_owned()));
            story.fields_json = Some(fields_to_json(&fields));
        }
    }
    story
}
