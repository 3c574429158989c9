//! The tree that all stored formats are decoded into. It borrows its text from the stored value where it can.

use std::borrow::Cow;
use std::cmp::Ordering;

/// A part of an object.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// No value.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A whole number.
    Int(i64),
    /// Any other number.
    Float(f64),
    /// A string. The bytes of a known field are text too, in base64, as in Kubernetes' JSON.
    Text(Cow<'a, str>),
    /// Bytes that are not text, in an unknown field or outside an object.
    Binary(Cow<'a, [u8]>),
    /// Items in their stored order.
    List(Vec<Value<'a>>),
    /// Fields with distinct names, in the order in which `kubectl` prints them. [`Value::map`] makes one.
    Map(Vec<Field<'a>>),
}

/// A name with its value.
pub type Field<'a> = (Cow<'a, str>, Value<'a>);

impl<'a> Value<'a> {
    /// Sorts the fields. Of those with one name, the last wins, as in Go.
    pub fn map(mut fields: Vec<Field<'a>>) -> Self {
        // Go writes the names of a map in order.
        if fields.is_sorted_by(|one, other| compare_names(&one.0, &other.0).is_lt()) {
            return Self::Map(fields);
        }
        fields.sort_by(|one, other| compare_names(&one.0, &other.0));
        fields.dedup_by(|later, earlier| {
            let is_same = later.0 == earlier.0;
            if is_same {
                std::mem::swap(later, earlier);
            }
            is_same
        });
        Self::Map(fields)
    }

    /// Text if the bytes are UTF-8, and otherwise binary.
    pub fn text_or_binary(bytes: &'a [u8]) -> Self {
        str::from_utf8(bytes).map_or(Self::Binary(bytes.into()), Self::from)
    }

    /// Follows the names of fields.
    pub fn get(&self, path: &[&str]) -> Option<&Self> {
        path.iter().try_fold(self, |value, name| {
            let fields = value.as_map()?;
            Some(&fields[find(fields, name).ok()?].1)
        })
    }

    /// The string, if this is one.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// The items, if this is a list.
    pub fn as_list(&self) -> Option<&[Self]> {
        match self {
            Self::List(items) => Some(items),
            _ => None,
        }
    }

    /// The fields, if this is a map.
    pub fn as_map(&self) -> Option<&[Field<'a>]> {
        match self {
            Self::Map(fields) => Some(fields),
            _ => None,
        }
    }

    pub(crate) fn get_mut(&mut self, path: &[&str]) -> Option<&mut Self> {
        path.iter().try_fold(self, |value, name| match value {
            Self::Map(fields) => {
                let position = find(fields, name).ok()?;
                Some(&mut fields[position].1)
            }
            _ => None,
        })
    }

    /// Sets a field, if this is a map.
    pub(crate) fn insert(&mut self, name: &'a str, value: Self) {
        if let Self::Map(fields) = self {
            match find(fields, name) {
                Ok(position) => fields[position].1 = value,
                Err(position) => fields.insert(position, (name.into(), value)),
            }
        }
    }

    /// Removes a field, if this is a map that has it.
    pub(crate) fn take(&mut self, name: &str) -> Option<Self> {
        let Self::Map(fields) = self else { return None };
        Some(fields.remove(find(fields, name).ok()?).1)
    }

    /// Removes the fields with these names from the map at `path`, if there is one.
    pub(crate) fn remove(&mut self, path: &[&str], names: &[&str]) {
        if let Some(Self::Map(fields)) = self.get_mut(path) {
            fields.retain(|(name, _)| !names.contains(&&**name));
        }
    }

    /// Whether Go's `omitempty` leaves out a field with this value, unless it is a pointer or a struct.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Int(value) => *value == 0,
            Self::Float(value) => *value == 0.0,
            Self::Text(text) => text.is_empty(),
            Self::Binary(bytes) => bytes.is_empty(),
            Self::List(items) => items.is_empty(),
            Self::Map(fields) => fields.is_empty(),
        }
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

fn find(fields: &[Field<'_>], name: &str) -> Result<usize, usize> {
    fields.binary_search_by(|field| compare_names(&field.0, name))
}

/// The order of `kubectl`'s YAML: punctuation comes before numbers and those before letters, and `a9` before `a10`.
pub(crate) fn compare_names(one: &str, other: &str) -> Ordering {
    let (one, other) = (one.as_bytes(), other.as_bytes());
    let shared = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    if let (Some(a), Some(b)) = (one.get(shared), other.get(shared))
        && a.is_ascii_alphabetic()
        && b.is_ascii_alphabetic()
    {
        return a.cmp(b);
    }
    // The names may part in the middle of a number.
    let digits = one[..shared]
        .iter()
        .rev()
        .take_while(|it| it.is_ascii_digit());
    let start = shared - digits.count();
    let rank = |rest| first_token_rank(rest);
    // Equal numbers are followed by the bytes that differ.
    let order = rank(&one[start..]).cmp(&rank(&other[start..]));
    order.then_with(|| rank(&one[shared..]).cmp(&rank(&other[shared..])))
}

/// The class of the first token, and then its value: a byte, or a number with its length and its leading zeros.
fn first_token_rank(text: &[u8]) -> (u8, usize, &[u8], usize) {
    match text.first() {
        None => (0, 0, text, 0),
        Some(b'0'..=b'9') => {
            let length = text.iter().take_while(|it| it.is_ascii_digit()).count();
            let zeros = text.iter().take_while(|it| **it == b'0').count();
            (2, length - zeros, &text[zeros..length], zeros)
        }
        Some(byte) if byte.is_ascii_alphabetic() || !byte.is_ascii() => (3, 0, &text[..1], 0),
        Some(_) => (1, 0, &text[..1], 0),
    }
}

#[cfg(test)]
mod tests {
    use super::{Value, compare_names};

    #[test]
    fn names_have_the_total_order_of_kubectl() {
        let names = [
            "", ".", "_", "0", "00", "1", "1.", "1a", "01", "2", "10", "B", "a", "a-", "a9", "a9b",
            "a10", "aB", "ab", "é", "ê",
        ];
        for (one, first) in names.iter().enumerate() {
            for (other, second) in names.iter().enumerate() {
                let order = compare_names(first, second);
                assert_eq!(order, one.cmp(&other), "{first:?} and {second:?}");
            }
        }
    }

    #[test]
    fn last_field_of_a_name_wins() {
        let field = |name: &'static str, number| (name.into(), Value::Int(number));
        let map = Value::map(vec![field("b", 1), field("a", 2), field("b", 3)]);
        assert_eq!(map, Value::Map(vec![field("a", 2), field("b", 3)]));
    }
}
