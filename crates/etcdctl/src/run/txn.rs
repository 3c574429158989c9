//! `txn`: reads a transaction from stdin, as three sections that each end with an empty line.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/txn_command.go`; `util.go`, `Argify`.

use std::io::BufRead as _;

use kvorum_client::{
    CompareResult, Operation, Txn, compare_create_revision, compare_lease, compare_mod_revision,
    compare_value, compare_version,
};
use kvorum_proto::etcdserverpb::Compare;

use super::{keys, settings};
use crate::commands::{Action, TOOL};
use crate::failure::failed;
use crate::output::Reply;
use kvorum_cli::Command;
use kvorum_cli::Failure;
use kvorum_cli::Line;
use kvorum_cli::failure::INVALID_INPUT;
use kvorum_cli::{complain, go, input, print_text, usage};

pub(super) async fn run(mut line: Line) -> Result<(), Failure> {
    if !line.arguments.is_empty() {
        return Err(Failure::arguments("txn command does not accept argument"));
    }
    let interactive = line.flag("interactive");
    let settings = settings(&mut line).await?;
    let client = settings.patient_client().await?;
    let prompt = |text: &str| {
        if interactive {
            print_text(text);
        }
    };
    let mut txn = Txn::new();
    prompt("compares:\n");
    while let Some(text) = next_line()? {
        txn = txn.when(condition(&text).map_err(invalid)?);
    }
    prompt("success requests (get, put, del):\n");
    while let Some(text) = next_line()? {
        txn = txn.and_then(operation(&text).await?);
    }
    prompt("failure requests (get, put, del):\n");
    while let Some(text) = next_line()? {
        txn = txn.or_else(operation(&text).await?);
    }
    let response = client.txn(&txn.build()).await.map_err(failed)?;
    settings.printer.print(&Reply::Txn(response))
}

fn invalid(message: String) -> Failure {
    Failure::new(INVALID_INPUT, message)
}

/// Returns `None` at the empty line that ends the section.
fn next_line() -> Result<Option<Vec<u8>>, Failure> {
    let mut text = Vec::new();
    let read = std::io::stdin().lock().read_until(b'\n', &mut text);
    read.map_err(|error| invalid(error.to_string()))?;
    if !text.ends_with(b"\n") {
        return Err(invalid("EOF".to_owned()));
    }
    let text = text.trim_ascii();
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

/// Parses a comparison such as `mod("key") > "0"`.
fn condition(line: &[u8]) -> Result<Compare, String> {
    let malformed = || format!("malformed comparison: {}", input::shown(line));
    let open = line.iter().position(|&byte| byte == b'(');
    let open = open.ok_or_else(malformed)?;
    let (target, rest) = (&line[..open], &line[open + 1..]);
    let (key, operator, value) = parts(rest);
    let (Some(key), Some(value)) = (&key, &value) else {
        let text = |bytes: &Option<Vec<u8>>| go::quote(bytes.as_deref().unwrap_or_default());
        let (key, value) = (text(&key), text(&value));
        let (target, operator) = (input::shown(target), input::shown(operator));
        let malformed = malformed();
        return Err(format!(
            "{malformed}; got {target}({key}) {operator} {value}"
        ));
    };
    let result = match operator {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b"<" => CompareResult::Less,
        b">" => CompareResult::Greater,
        _ => {
            let operator = input::shown(operator);
            return Err(format!("{} (unknown result op {operator})", malformed()));
        }
    };
    let key = key.clone();
    let number = |base| {
        let invalid = || format!("invalid txn compare request: {}", input::shown(line));
        go::parse_int(value, base).map_err(|_| invalid())
    };
    Ok(match target {
        b"ver" | b"version" => compare_version(key, result, number(10)?),
        b"c" | b"create" => compare_create_revision(key, result, number(10)?),
        b"m" | b"mod" => compare_mod_revision(key, result, number(10)?),
        b"val" | b"value" => compare_value(key, result, value.clone()),
        // Hex, like all other lease IDs. Official releases crash here.
        b"lease" => compare_lease(key, result, number(16)?),
        _ => {
            let target = input::shown(target);
            return Err(format!("{} (unknown target {target})", malformed()));
        }
    })
}

/// Splits `"key") OP "value"` into key, operator and value. Any of them may be missing.
fn parts(rest: &[u8]) -> (Option<Vec<u8>>, &[u8], Option<Vec<u8>>) {
    let Some((key, rest)) = go::scan_quoted(rest.trim_ascii_start()) else {
        return (None, b"", None);
    };
    let Some(rest) = rest.strip_prefix(b")") else {
        return (Some(key), b"", None);
    };
    // The operator must be surrounded by whitespace.
    let blank = rest.first().is_some_and(u8::is_ascii_whitespace);
    let rest = if blank { rest.trim_ascii_start() } else { b"" };
    let (operator, rest) = rest.split_at(end_of_word(rest));
    let value = go::scan_quoted(rest.trim_ascii_start()).map(|(value, _)| value);
    (Some(key), operator, value)
}

/// Parses a request such as `put key "value"`.
async fn operation(text: &[u8]) -> Result<Operation, Failure> {
    let words = words(text).map_err(invalid)?;
    let refused = || invalid(format!("invalid txn request: {}", input::shown(text)));
    let [name, rest @ ..] = words.as_slice() else {
        return Err(refused());
    };
    if rest.is_empty() {
        let text = input::shown(text);
        return Err(invalid(format!("invalid txn compare request: {text}")));
    }
    let matches_name = |command: &&Command<Action>| {
        ["put", "get", "del"].contains(&command.name) && command.name.as_bytes().starts_with(name)
    };
    let mut matching = TOOL.root.children.iter().filter(matches_name);
    let (Some(command), None) = (matching.next(), matching.next()) else {
        return Err(refused());
    };
    let line = Line::parse_alone(command, rest).map_err(|_| {
        complain(&usage::usage_alone(command));
        refused()
    })?;
    match command.name {
        // Stdin holds the transaction, so it cannot supply the value.
        "put" => Ok(keys::put_request(&line, || None)?.into()),
        "get" => Ok(keys::get_request(&line)?.into()),
        _ => Ok(keys::delete_request(&line).await?.into()),
    }
}

/// Splits at unquoted whitespace. Escapes work only in double quotes.
pub(super) fn words(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut words = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.first() {
        let length = match first {
            b'"' => double_quoted(rest),
            b'\'' => {
                let end = rest[1..].iter().position(|&byte| byte == b'\'');
                end.map(|at| at + 2)
            }
            _ if first.is_ascii_whitespace() => None,
            _ => Some(end_of_word(rest)),
        };
        let Some(length) = length else {
            // Whitespace or an unterminated quote.
            rest = &rest[1..];
            continue;
        };
        let (word, tail) = rest.split_at(length);
        words.push(match first {
            b'"' => {
                let scanned = go::scan_quoted(word);
                scanned.ok_or("bad verb '%q' for string")?.0
            }
            b'\'' => word[1..length - 1].to_owned(),
            _ => word.to_owned(),
        });
        rest = tail;
    }
    Ok(words)
}

fn end_of_word(text: &[u8]) -> usize {
    let blank = text.iter().position(u8::is_ascii_whitespace);
    blank.unwrap_or(text.len())
}

fn double_quoted(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    for (at, byte) in text.iter().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_at_blanks_outside_quotes() {
        let check = |text: &[u8], split: &[&[u8]]| {
            let split: Vec<Vec<u8>> = split.iter().map(|word| word.to_vec()).collect();
            assert_eq!(words(text), Ok(split));
        };
        check(b"put k v", &[b"put", b"k", b"v"]);
        check(br#"put "a b" 'c "d'"#, &[b"put", b"a b", b"c \"d"]);
        check(br#"put k "\x41\"""#, &[b"put", b"k", b"A\""]);
        check(b"  get   k ", &[b"get", b"k"]);
        check(b"put it's", &[b"put", b"it's"]);
        check(br#"put "open"#, &[b"put", b"open"]);
        check(b"", &[]);
        // Invalid UTF-8 is preserved, quoted or not.
        check(b"\xff '\xfe' \"\xfd\"", &[b"\xff", b"\xfe", b"\xfd"]);
    }

    #[test]
    fn a_condition_has_a_target_a_key_an_operator_and_a_value() {
        let error = |text: &str| condition(text.as_bytes()).expect_err(text);
        assert!(condition(br#"lease("k") = "1f""#).is_ok());
        assert!(condition(br#"val("k")   !=   "v""#).is_ok());
        let binary = condition(b"val(\"\xff\") = \"\xfe\"").expect("valid comparison");
        assert_eq!(binary.key, b"\xff"[..]);
        assert_eq!(error("bad"), "malformed comparison: bad");
        assert_eq!(
            error(r#"mod("k1") > "abc""#),
            r#"invalid txn compare request: mod("k1") > "abc""#
        );
        assert_eq!(
            error(r#"mod("k")>"1""#),
            r#"malformed comparison: mod("k")>"1"; got mod("k")  """#
        );
        assert_eq!(
            error(r#"what("k") = "1""#),
            r#"malformed comparison: what("k") = "1" (unknown target what)"#
        );
    }
}
