//! Parses a configuration file into a tree.
//!
//! etcd uses a YAML 1.1 dialect: `yes` and `on` are booleans; `10_000`, `0x10`, `017` and `1e5` are numbers;
//! `<<` merges maps; and the last duplicate key wins. Scalars keep their source text until a setting
//! interprets them with [`YamlNode::scalar_value`], so a token such as `1.10` is preserved.
//!
//! Source: sigs.k8s.io/yaml v1.6.0 `yaml.go` (`Unmarshal`), go.yaml.in/yaml/v2 v2.4.2 `resolve.go`
//! (`resolve`), `decode.go` (`merge`), `readerc.go` (`yaml_parser_determine_encoding`).

use std::collections::HashMap;
use std::rc::Rc;

use kvorum_go::{to_i64, to_u64};
use saphyr_parser::{Event, Parser, ScalarStyle, Tag};

/// Maximum YAML nesting depth; etcd's settings need three levels.
const DEPTH_MAX: usize = 64;

/// Maximum size of a configuration or quota file.
pub(super) const FILE_BYTES_MAX: usize = 1 << 20;

/// Maximum size of all that aliases stand for. Each may be copied, so a small file could otherwise fill the memory.
const ALIASED_BYTES_MAX: usize = 8 << 20;

/// The size that a node counts with, beyond its text.
const NODE_BYTES: usize = 32;

fn syntax_error(line: usize, reason: impl std::fmt::Display) -> String {
    format!("yaml: line {line}: {reason}")
}

/// A YAML value and its children.
#[derive(Debug)]
pub(super) enum YamlNode {
    /// A string, number, boolean or null.
    Scalar(Scalar),
    List(Vec<Rc<YamlNode>>),
    /// A YAML map with unique keys.
    Map(Vec<YamlMapEntry>),
}

/// A YAML scalar as it was written.
#[derive(Debug)]
pub(super) struct Scalar {
    text: String,
    /// False if quotes or a tag force the scalar to be a string.
    is_plain: bool,
}

#[derive(Clone, Debug)]
pub(super) struct YamlMapEntry {
    pub(super) key: String,
    /// The entry's line number, starting at 1.
    pub(super) line: usize,
    /// The line of the first entry with this key in the same map, which this one has replaced.
    pub(super) repeated_line: Option<usize>,
    pub(super) value: Rc<YamlNode>,
}

/// A YAML scalar with its inferred type.
#[derive(Debug, PartialEq)]
pub(super) enum ScalarValue<'a> {
    Null,
    Bool(bool),
    /// A whole number, `1e5` and `2.0` included.
    Integer(i128),
    /// A string, or any YAML scalar that matches no other type.
    Text(&'a str),
}

impl YamlNode {
    /// Returns the scalar's typed value, or `None` for a list or map.
    pub(super) fn scalar_value(&self) -> Option<ScalarValue<'_>> {
        match self {
            Self::Scalar(scalar) if scalar.is_plain => Some(Scalar::infer_type(&scalar.text)),
            Self::Scalar(scalar) => Some(ScalarValue::Text(&scalar.text)),
            Self::List(_) | Self::Map(_) => None,
        }
    }

    /// Infers a scalar's type even if it is quoted, for settings that cannot be strings.
    pub(super) fn typed_value_ignoring_quotes(&self) -> Option<ScalarValue<'_>> {
        match self {
            Self::Scalar(scalar) => Some(Scalar::infer_type(scalar.text.trim())),
            Self::List(_) | Self::Map(_) => None,
        }
    }

    /// The source text of a scalar; `None` for a list, a map or null.
    pub(super) fn scalar_text(&self) -> Option<&str> {
        match self {
            Self::Scalar(scalar) if !self.is_null() => Some(&scalar.text),
            _ => None,
        }
    }

    pub(super) fn is_null(&self) -> bool {
        self.scalar_value() == Some(ScalarValue::Null)
    }

    /// The number of keys in a map and in the maps that are its values.
    pub(super) fn count_keys(&self) -> usize {
        match self {
            Self::Map(entries) => entries.iter().map(|it| 1 + it.value.count_keys()).sum(),
            Self::Scalar(_) | Self::List(_) => 0,
        }
    }

    /// Whether a YAML alias elsewhere uses this node or a part of it.
    pub(super) fn is_referenced_by_alias(self: &Rc<Self>) -> bool {
        Rc::strong_count(self) > 1
            || match &**self {
                Self::Scalar(_) => false,
                Self::List(items) => items.iter().any(Self::is_referenced_by_alias),
                Self::Map(entries) => entries
                    .iter()
                    .any(|entry| entry.value.is_referenced_by_alias()),
            }
    }
}

impl Scalar {
    fn infer_type(text: &str) -> ScalarValue<'_> {
        match text {
            "" | "~" | "null" | "Null" | "NULL" => ScalarValue::Null,
            "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
                ScalarValue::Bool(true)
            }
            "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off"
            | "OFF" => ScalarValue::Bool(false),
            _ => parse_yaml_integer(text).map_or(ScalarValue::Text(text), ScalarValue::Integer),
        }
    }
}

/// YAML reads `100.000` as 100 and `0100` as 64, which nobody who types them means.
pub(super) fn is_misread_number(text: &str) -> bool {
    let digits = text.trim().trim_start_matches('+');
    let is_octal = matches!(digits.as_bytes(), [b'0', b'0'..=b'9' | b'_', ..]);
    is_octal || (digits.contains('.') && !digits.contains(['e', 'E']))
}

/// Accepts every integer syntax of etcd's YAML library.
fn parse_yaml_integer(text: &str) -> Option<i128> {
    let is_number = |first: char| first.is_ascii_digit() || matches!(first, '+' | '-' | '.');
    if !text.starts_with(is_number) {
        return None;
    }
    let plain = text.replace('_', "");
    if let Ok(number) = to_i64(&plain, 0) {
        return Some(number.into());
    }
    if let Ok(number) = to_u64(&plain, 0) {
        return Some(number.into());
    }
    if plain.contains(|c: char| c.is_ascii_alphabetic() && !matches!(c, 'e' | 'E')) {
        return None;
    }
    // Rust formats integral floats without an exponent or decimal point, so only those parse again.
    plain.parse::<f64>().ok()?.to_string().parse().ok()
}

/// Parses a YAML file. Returns `None` if it is empty or null.
pub(super) fn parse_yaml(bytes: &[u8]) -> Result<Option<Rc<YamlNode>>, String> {
    let text = decode(bytes)?;
    let mut tree = YamlTreeBuilder::default();
    for event in Parser::new_from_str(&text) {
        let (event, span) = event.map_err(|error| {
            let line = error.marker().line();
            syntax_error(
                line,
                format!("{}{}", error.info(), invisible_character_hint(&text, line)),
            )
        })?;
        tree.handle_event(event, span.start.line())?;
    }
    Ok(tree.root)
}

/// Names the last invisible character before an error. YAML does not treat such characters as spaces, and they often come
/// with copied text.
fn invisible_character_hint(text: &str, line: usize) -> String {
    let is_odd =
        |c: char| !c.is_ascii() && (c.is_whitespace() || ('\u{200b}'..='\u{200f}').contains(&c));
    let lines = text.lines().zip(1..=line);
    let odd = lines.filter(|(text, _)| !text.trim_start().starts_with('#'));
    let odd = odd.filter_map(|(text, number)| Some((text.chars().find(|c| is_odd(*c))?, number)));
    odd.last().map_or_else(String::new, |(c, number)| {
        let code = u32::from(c);
        format!("; line {number} has the invisible character U+{code:04X}")
    })
}

/// Reads UTF-8, or the UTF-16 that a byte order mark announces.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let mut lines = text.split('\n').zip(1..);
    if is_malformed
        && let Some((line, number)) = lines.find(|it| it.0.contains(char::REPLACEMENT_CHARACTER))
    {
        let name = encoding.name();
        return Err(format!("yaml: line {number} is not valid {name}: {line:?}"));
    }
    // The YAML parser would treat a NUL byte as the end of the file.
    let is_control = |c: char| c.is_ascii_control() && !matches!(c, '\t' | '\n' | '\r');
    match text.find(is_control) {
        Some(at) => {
            let line = text[..at].matches('\n').count() + 1;
            Err(syntax_error(line, "control characters are not allowed"))
        }
        None => Ok(text.into_owned()),
    }
}

#[derive(Default)]
struct YamlTreeBuilder {
    /// The root of the only non-empty YAML document.
    root: Option<Rc<YamlNode>>,
    /// Line number at the start of the current YAML document.
    document_line: usize,
    /// Lists and maps that are not closed yet, from the outside in.
    open: Vec<OpenCollection>,
    /// Each anchor's node, and its size with all aliases written out.
    anchors: HashMap<usize, (Rc<YamlNode>, usize)>,
    /// The size of all that the aliases so far stand for.
    aliased_bytes: usize,
}

/// A YAML list or map that is not closed yet.
struct OpenCollection {
    anchor: usize,
    node: YamlNode,
    /// The node's size so far, with all aliases written out.
    bytes: usize,
    /// Where each key is among the entries of a map.
    positions: HashMap<String, usize>,
    /// The map key whose value has not been parsed yet, with its line number.
    key: Option<(YamlMapKey, usize)>,
    /// The first line of each key that the map spells out. Merged keys are meant to be replaced.
    key_lines: HashMap<String, usize>,
}

enum YamlMapKey {
    Name(String),
    Merge,
}

impl YamlTreeBuilder {
    fn handle_event(&mut self, event: Event<'_>, line: usize) -> Result<(), String> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let scalar = build_scalar(text.into_owned(), style, tag.as_deref(), line)?;
                let is_merge = scalar.is_plain && scalar.text == "<<";
                let bytes = NODE_BYTES + scalar.text.len();
                self.add_node(
                    (YamlNode::Scalar(scalar).into(), bytes),
                    anchor,
                    line,
                    is_merge,
                )
            }
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                let (node, bytes) = node.ok_or_else(|| {
                    syntax_error(line, "a YAML alias refers to the anchor that contains it")
                })?;
                self.aliased_bytes += bytes;
                if self.aliased_bytes > ALIASED_BYTES_MAX {
                    let mebibytes = ALIASED_BYTES_MAX >> 20;
                    let reason = format!("the aliases stand for more than {mebibytes} MiB");
                    return Err(syntax_error(line, reason));
                }
                self.add_node((node, bytes), 0, line, false)
            }
            Event::SequenceStart(anchor, _) => {
                self.open_collection(anchor, YamlNode::List(Vec::new()), line)
            }
            Event::MappingStart(anchor, _) => {
                self.open_collection(anchor, YamlNode::Map(Vec::new()), line)
            }
            Event::SequenceEnd | Event::MappingEnd => match self.open.pop() {
                Some(open) => {
                    self.add_node((open.node.into(), open.bytes), open.anchor, line, false)
                }
                None => Ok(()),
            },
            Event::DocumentStart(_) => {
                self.document_line = line;
                Ok(())
            }
            Event::DocumentEnd | Event::StreamStart | Event::StreamEnd | Event::Nothing => Ok(()),
        }
    }

    fn open_collection(
        &mut self,
        anchor: usize,
        node: YamlNode,
        line: usize,
    ) -> Result<(), String> {
        if self.open.len() == DEPTH_MAX {
            return Err(syntax_error(
                line,
                format!("lists and maps are nested deeper than {DEPTH_MAX} levels"),
            ));
        }
        self.open.push(OpenCollection {
            anchor,
            node,
            bytes: NODE_BYTES,
            positions: HashMap::new(),
            key: None,
            key_lines: HashMap::new(),
        });
        Ok(())
    }

    /// Attaches a complete YAML node to its parent.
    fn add_node(
        &mut self,
        (node, bytes): (Rc<YamlNode>, usize),
        anchor: usize,
        line: usize,
        is_merge: bool,
    ) -> Result<(), String> {
        if anchor != 0 {
            self.anchors.insert(anchor, (Rc::clone(&node), bytes));
        }
        let Some(open) = self.open.last_mut() else {
            return self.finish_document(node);
        };
        open.bytes += bytes;
        match (&mut open.node, open.key.take()) {
            (YamlNode::List(items), _) => items.push(node),
            (YamlNode::Map(entries), Some((YamlMapKey::Name(key), line))) => {
                let repeated_line = open.key_lines.get(&key).copied();
                open.key_lines.entry(key.clone()).or_insert(line);
                let value = node;
                insert_or_replace(
                    (entries, &mut open.positions),
                    YamlMapEntry {
                        key,
                        line,
                        repeated_line,
                        value,
                    },
                );
            }
            (YamlNode::Map(entries), Some((YamlMapKey::Merge, line))) => {
                apply_merge_key((entries, &mut open.positions), &node, line)?;
            }
            (YamlNode::Map(_), None) if is_merge => open.key = Some((YamlMapKey::Merge, line)),
            (YamlNode::Map(_), None) => match &*node {
                YamlNode::Scalar(scalar) => {
                    open.key = Some((YamlMapKey::Name(scalar.text.clone()), line));
                }
                _ => {
                    return Err(syntax_error(
                        line,
                        "a list or map cannot be a key in a YAML map",
                    ));
                }
            },
            (YamlNode::Scalar(_), _) => {}
        }
        Ok(())
    }

    /// Empty YAML documents, which concatenated files often have, are skipped.
    fn finish_document(&mut self, node: Rc<YamlNode>) -> Result<(), String> {
        if node.is_null() {
            return Ok(());
        }
        if self.root.is_some() {
            let reason =
                "a second document begins, but the configuration file may contain only one";
            return Err(syntax_error(self.document_line, reason));
        }
        self.root = Some(node);
        Ok(())
    }
}

fn build_scalar(
    text: String,
    style: ScalarStyle,
    tag: Option<&Tag>,
    line: usize,
) -> Result<Scalar, String> {
    let is_plain = match tag {
        None => style == ScalarStyle::Plain,
        Some(tag) if !tag.is_yaml_core_schema() => false,
        Some(tag) => match &*tag.suffix {
            "str" => false,
            "int" | "float" | "bool" | "null" | "timestamp" => true,
            other => {
                return Err(syntax_error(
                    line,
                    format!("unsupported YAML tag !!{other}"),
                ));
            }
        },
    };
    Ok(Scalar { text, is_plain })
}

/// The entries of an open map, and the position of each key among them.
type OpenMap<'a> = (&'a mut Vec<YamlMapEntry>, &'a mut HashMap<String, usize>);

fn insert_or_replace((entries, positions): OpenMap<'_>, entry: YamlMapEntry) {
    let position = *positions.entry(entry.key.clone()).or_insert(entries.len());
    match entries.get_mut(position) {
        Some(other) => *other = entry,
        None => entries.push(entry),
    }
}

/// Merges the map or maps after `<<`. Earlier maps take precedence.
fn apply_merge_key(
    (entries, positions): OpenMap<'_>,
    node: &YamlNode,
    line: usize,
) -> Result<(), String> {
    let maps = match node {
        YamlNode::List(maps) => maps.iter().rev().map(|it| &**it).collect(),
        _ => vec![node],
    };
    for map in maps {
        let YamlNode::Map(merged) = map else {
            let reason = "map merge requires map or sequence of maps as the value";
            return Err(syntax_error(line, reason));
        };
        for entry in merged {
            insert_or_replace((entries, positions), entry.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_and_merged_keys_replace_earlier_ones_in_place() {
        let text = "{a: 1, b: 2, a: 3, <<: [{b: 4, c: 5}, {c: 6, d: 7}], d: 8}";
        let root = parse_yaml(text.as_bytes()).unwrap().unwrap();
        let YamlNode::Map(entries) = &*root else {
            panic!("{root:?}");
        };
        let shown = |it: &YamlMapEntry| format!("{}{}", it.key, it.value.scalar_text().unwrap());
        assert_eq!(String::from_iter(entries.iter().map(shown)), "a3b4c5d8");
    }

    /// Each of these small files stands for a gigabyte, which merges and lists of strings would copy.
    #[test]
    fn aliases_that_stand_for_too_much_are_refused() {
        let keys = String::from_iter((0..5000).map(|number| format!("k{number}: 1, ")));
        let (map, text) = (format!("{{{keys}}}"), "x".repeat(200_000));
        for (anchored, item) in [(&map, "{<<: *a}"), (&text, "*a"), (&text, "{*a : 1}")] {
            let file = |uses| format!("- &a {anchored}\n{}", format!("- {item}\n").repeat(uses));
            assert!(parse_yaml(file(10).as_bytes()).is_ok());
            let error = parse_yaml(file(5000).as_bytes()).map(drop).unwrap_err();
            assert!(error.ends_with("stand for more than 8 MiB"), "{error}");
        }
    }
}
