//! Shows how Kubernetes objects differ, for `diff` and `history`.

use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_kubernetes::{FieldChange, Value};

use super::columns::escape;

/// How much of the equal start of two long values is shown, before the place where they part.
const CONTEXT_CHARS: usize = 12;

/// Stands for a change without changed fields.
pub(super) const ONLY_BOOKKEEPING: &str = "only bookkeeping, such as managedFields";

/// One line such as `spec.replicas: 2 -> 3`. Each value is cut to about `chars_max`.
pub(crate) fn field_line(change: &FieldChange<'_>, chars_max: usize) -> String {
    let path = escape(change.path.as_bytes());
    if change.is_hidden {
        let verb = match (change.old, change.new) {
            (None, _) => "added",
            (_, None) => "removed",
            _ => "changed",
        };
        return format!("{path}: {verb} (hidden without --values)");
    }
    let [old, new] = [change.old, change.new].map(|side| side.map(to_safe_json));
    let shared = match (&old, &new) {
        (Some(old), Some(new)) => old
            .chars()
            .zip(new.chars())
            .take_while(|(a, b)| a == b)
            .count(),
        _ => 0,
    };
    let [old, new] = [old, new].map(|side| match side {
        Some(text) => excerpt(&text, shared, chars_max),
        None => "(none)".to_owned(),
    });
    format!("{path}: {old} -> {new}")
}

/// A list of objects with `path`, and with `old` and `new` as far as they exist and may be seen.
pub(crate) fn fields_to_json(changes: &[FieldChange<'_>]) -> String {
    json::array(changes.iter().map(|change| {
        let side = |value: Option<_>| value.filter(|_| !change.is_hidden).map(to_safe_json);
        ObjectBuilder::new()
            .string_field("path", &change.path)
            .optional_field("old", side(change.old))
            .optional_field("new", side(change.new))
            .bool_field("hidden", change.is_hidden)
    }))
}

fn to_safe_json(value: &Value<'_>) -> String {
    json::escape_invisible(value.to_string())
}

/// Cuts a text so that the character at `position` stays visible.
fn excerpt(text: &str, position: usize, chars_max: usize) -> String {
    let length = text.chars().count();
    if length <= chars_max {
        return text.to_owned();
    }
    let start = position
        .saturating_sub(CONTEXT_CHARS)
        .min(length - chars_max);
    let kept = String::from_iter(text.chars().skip(start).take(chars_max));
    let ellipsis = |is_cut| if is_cut { "..." } else { "" };
    [
        ellipsis(start > 0),
        &kept,
        ellipsis(start + chars_max < length),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    #[test]
    fn excerpt_keeps_the_place_where_values_part() {
        let text = format!("{}X{}", "a".repeat(50), "b".repeat(50));
        assert_eq!(super::excerpt(&text, 50, 16), "...aaaaaaaaaaaaXbbb...");
        assert_eq!(super::excerpt(&text, 0, 4), "aaaa...");
        assert_eq!(
            super::excerpt(&text, 101, 20),
            format!("...{}", "b".repeat(20))
        );
        assert_eq!(super::excerpt("é", 0, 1), "é");
    }
}
