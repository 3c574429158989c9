//! Writes a [`Value`] as YAML in the layout of `kubectl`, except that long lines are not folded.

mod style;

use std::fmt::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::value::{Field, Value};
use style::{Style, is_printable, style_of};

/// YAML allows 1,024 characters between the start of a name and its colon. A longer name needs a question mark.
const SIMPLE_NAME_BYTES_MAX: usize = 1000;

/// Appends one document, without a separator. It ends with a line break.
pub fn write_yaml(output: &mut String, value: &Value<'_>) {
    write_block(output, value, 0);
}

/// Continues a line that is at column `indent`.
fn write_block(output: &mut String, value: &Value<'_>, indent: usize) {
    match value {
        Value::Map(fields) if !fields.is_empty() => {
            for (position, field) in fields.iter().enumerate() {
                write_indent(output, if position == 0 { 0 } else { indent });
                write_field(output, field, indent);
            }
        }
        Value::List(items) if !items.is_empty() => {
            for (position, item) in items.iter().enumerate() {
                write_indent(output, if position == 0 { 0 } else { indent });
                output.push_str("- ");
                write_block(output, item, indent + 2);
            }
        }
        Value::Text(text) => match style_of(text) {
            // The indentation of a block scalar is relative to its parent, and a whole document has none.
            Style::Literal if indent > 0 => write_literal(output, text, indent),
            style => {
                write_text(output, text, style);
                output.push('\n');
            }
        },
        _ => {
            write_other_scalar(output, value);
            output.push('\n');
        }
    }
}

fn write_field(output: &mut String, (name, value): &Field<'_>, indent: usize) {
    let start = output.len();
    write_text(output, name, style_of(name));
    if output.len() - start > SIMPLE_NAME_BYTES_MAX {
        output.insert_str(start, "? ");
        output.push('\n');
        write_indent(output, indent);
    }
    // kubectl does not indent the items of a list.
    let inner = match value {
        Value::Map(fields) if !fields.is_empty() => indent + 2,
        Value::List(items) if !items.is_empty() => indent,
        _ => {
            output.push_str(": ");
            return write_block(output, value, indent + 2);
        }
    };
    output.push_str(":\n");
    write_indent(output, inner);
    write_block(output, value, inner);
}

fn write_indent(output: &mut String, indent: usize) {
    const SPACES: &str = "                                ";
    for _ in 0..indent / SPACES.len() {
        output.push_str(SPACES);
    }
    output.push_str(&SPACES[..indent % SPACES.len()]);
}

/// Writes a string on one line.
fn write_text(output: &mut String, text: &str, style: Style) {
    match style {
        Style::Plain => output.push_str(text),
        Style::SingleQuoted => output.extend(["'", &text.replace('\'', "''"), "'"]),
        Style::DoubleQuoted | Style::Literal => {
            output.push('"');
            for character in text.chars() {
                write_escaped(output, character);
            }
            output.push('"');
        }
    }
}

fn write_escaped(output: &mut String, character: char) {
    match character {
        '"' | '\\' => output.extend(['\\', character]),
        '\n' => output.push_str("\\n"),
        '\r' => output.push_str("\\r"),
        '\t' => output.push_str("\\t"),
        '\x1b' => output.push_str("\\e"),
        _ if is_printable(character) => output.push(character),
        // Writing to a string cannot fail, and all unprintable characters are in the first plane.
        _ => drop(write!(output, "\\u{:04X}", u32::from(character))),
    }
}

fn write_literal(output: &mut String, text: &str, indent: usize) {
    output.push('|');
    // A reader would take leading spaces for indentation.
    if text.starts_with([' ', '\n']) {
        output.push('2');
    }
    match text.strip_suffix('\n') {
        None => output.push('-'),
        Some(rest) if rest.ends_with('\n') => output.push('+'),
        Some(_) => {}
    }
    output.push('\n');
    for line in text.lines() {
        write_indent(output, if line.is_empty() { 0 } else { indent });
        output.extend([line, "\n"]);
    }
}

fn write_other_scalar(output: &mut String, value: &Value<'_>) {
    match value {
        Value::Binary(bytes) => {
            output.push_str("!!binary \"");
            BASE64_STANDARD.encode_string(bytes, output);
            output.push('"');
        }
        Value::Float(number) => output.push_str(&format_float(*number)),
        Value::Map(_) => output.push_str("{}"),
        // JSON spells the rest as YAML does.
        _ => drop(write!(output, "{value}")),
    }
}

/// Uses no exponent, because YAML 1.1 takes `1e3` for a string.
fn format_float(number: f64) -> String {
    const EXACT_INTEGER_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    match number {
        f64::INFINITY => ".inf".to_owned(),
        f64::NEG_INFINITY => "-.inf".to_owned(),
        _ if number.is_nan() => ".nan".to_owned(),
        // Without the fraction, it would be read as an integer with other digits.
        _ if number.abs() > EXACT_INTEGER_MAX => format!("{number}.0"),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests;
