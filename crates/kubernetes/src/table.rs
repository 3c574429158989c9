//! The types of Kubernetes' API, as `cargo xtask codegen` has found them in its Go packages.
//!
//! Each line of `generated/types.txt` is one of these:
//!
//! ```text
//! kind API_VERSION KIND TYPE
//! type NAME FIELD...
//! choice NAME FIELD...        a type whose JSON is that of one of its fields
//! ```
//!
//! A field is `NUMBER:NAME:SHAPE`, and has no name if JSON shows its fields among those of the parent. The shape is a
//! [`Rule`] or the name of a type. `*`, `[` or `{` before it make a pointer, list or map. `?` and `!` after it are Go's
//! `omitempty` and `omitzero`.

use std::collections::HashMap;
use std::sync::LazyLock;

const TEXT: &str = include_str!("generated/types.txt");

pub(crate) static TABLE: LazyLock<Table> = LazyLock::new(Table::parse);

pub(crate) struct Table {
    messages: Vec<Message>,
    /// By API version, and then by kind.
    kinds: HashMap<&'static str, HashMap<&'static str, usize>>,
    /// For a kind that the table lacks: it has only `metadata`, which is the first field of every stored kind.
    pub(crate) any_object: Message,
    /// The same without all other fields, and without the `managedFields` of the metadata.
    pub(crate) outline: Message,
}

#[derive(Clone)]
pub(crate) struct Message {
    /// In the order of their numbers.
    pub(crate) fields: Vec<FieldType>,
    pub(crate) is_choice: bool,
    /// Whether other fields are skipped, and not shown by their numbers.
    pub(crate) is_partial: bool,
}

#[derive(Clone)]
pub(crate) struct FieldType {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) rule: Rule,
    pub(crate) omits_empty: bool,
    pub(crate) omits_zero: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Plain,
    Pointer,
    List,
    Map,
}

/// How one stored item becomes JSON.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    String,
    Bytes,
    Bool,
    Int,
    Float,
    /// A message with nothing but a list of strings.
    Strings,
    Time,
    MicroTime,
    Duration,
    Quantity,
    IntOrString,
    /// A message with a document of JSON or CBOR.
    Json,
    Message(usize),
}

impl Table {
    pub(crate) fn message(&self, index: usize) -> &Message {
        &self.messages[index]
    }

    pub(crate) fn kind(&self, api_version: &str, kind: &str) -> Option<&Message> {
        Some(self.message(*self.kinds.get(api_version)?.get(kind)?))
    }

    /// Whether [`Self::outline`] fits a kind.
    pub(crate) fn has_outline(&self, kind: &Message) -> bool {
        let metadata = &self.any_object.fields[0];
        (kind.fields.first())
            .is_some_and(|it| (it.number, it.rule) == (metadata.number, metadata.rule))
    }

    /// The text is a part of the program, and every test of the decoder reads all of it.
    fn parse() -> Self {
        let lines = || TEXT.lines().filter_map(|line| line.split_once(' '));
        let types = || lines().filter(|(keyword, _)| matches!(*keyword, "type" | "choice"));
        let names = types().map(|(_, rest)| rest.split(' ').next().unwrap_or_default());
        let indexes = HashMap::from_iter(names.zip(0..));
        let message = |(keyword, rest): (&str, &'static str)| {
            let fields = rest.split(' ').skip(1);
            let fields =
                fields.map(|it| parse_field(it, &indexes).expect("fields are well-formed"));
            let mut fields = Vec::from_iter(fields);
            fields.sort_by_key(|field| field.number);
            Message {
                fields,
                is_choice: keyword == "choice",
                is_partial: false,
            }
        };
        let mut kinds = HashMap::<_, HashMap<_, _>>::new();
        for (_, rest) in lines().filter(|(keyword, _)| *keyword == "kind") {
            let words = Vec::from_iter(rest.split(' '));
            let versions = kinds.entry(words[0]).or_default();
            versions.insert(words[1], indexes[words[2]]);
        }
        let mut messages = Vec::from_iter(types().map(message));
        let any_object = message(("type", "Any 1:metadata:ObjectMeta?"));
        let (mut outline, mut metadata) =
            (any_object.clone(), messages[indexes["ObjectMeta"]].clone());
        metadata.fields.retain(|it| it.name != "managedFields");
        (outline.is_partial, metadata.is_partial) = (true, true);
        outline.fields[0].rule = Rule::Message(messages.len());
        messages.push(metadata);
        Self {
            messages,
            kinds,
            any_object,
            outline,
        }
    }
}

fn parse_field(text: &'static str, indexes: &HashMap<&str, usize>) -> Option<FieldType> {
    let (number, rest) = text.split_once(':')?;
    let (name, rest) = rest.split_once(':')?;
    let (shape, element) = match rest.split_at_checked(1)? {
        ("*", element) => (Shape::Pointer, element),
        ("[", element) => (Shape::List, element),
        ("{", element) => (Shape::Map, element),
        _ => (Shape::Plain, rest),
    };
    let rule = match element.trim_end_matches(['?', '!']) {
        "string" => Rule::String,
        "bytes" => Rule::Bytes,
        "bool" => Rule::Bool,
        "int" => Rule::Int,
        "float" => Rule::Float,
        "strings" => Rule::Strings,
        "time" => Rule::Time,
        "microtime" => Rule::MicroTime,
        "duration" => Rule::Duration,
        "quantity" => Rule::Quantity,
        "int-or-string" => Rule::IntOrString,
        "json" => Rule::Json,
        name => Rule::Message(*indexes.get(name)?),
    };
    Some(FieldType {
        number: number.parse().ok()?,
        name,
        shape,
        rule,
        omits_empty: element.contains('?'),
        omits_zero: element.contains('!'),
    })
}
