//! `txn`: reads a transaction from stdin, as three sections that each end with an empty line.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/txn_command.go`.

use kvorum_client::{
    CompareResult, Operation, Txn, compare_create_revision, compare_lease, compare_mod_revision,
    compare_value, compare_version,
};
use kvorum_proto::etcdserverpb::Compare;

use super::{keys, load_settings};
use crate::failure::from_client_error;
use crate::flags::READ_FLAGS;
use crate::output::PrintableReply;
use crate::stdin;
use kvorum_cli::failure::INVALID_INPUT;
use kvorum_cli::words::{split_comparison, split_quoted_words};
use kvorum_cli::{
    CommandError, CommandSpec, ParsedArgs, ToolSpec, go, input, print_stderr, print_text, usage,
};

pub(crate) async fn run_txn<A: 'static>(
    tool: &ToolSpec<A>,
    mut line: ParsedArgs,
) -> Result<(), CommandError> {
    let [] = line.exact_arguments("txn command does not accept argument")?;
    super::if_lock::refuse_guard("txn")?;
    let interactive = line.bool_flag("interactive");
    let settings = load_settings(&mut line).await?;
    let client = settings.connect_with_response_timeout().await?;
    let prompt = |text: &str| {
        if interactive {
            print_text(text);
        }
    };
    let (mut txn, bytes_max) = (Txn::new(), stdin::request_input_bytes_max(&line));
    prompt("compares:\n");
    while let Some(text) = read_section_line(bytes_max)? {
        txn = txn.when(parse_comparison(&text).map_err(invalid_input_error)?);
    }
    prompt("success requests (get, put, del):\n");
    while let Some(text) = read_section_line(bytes_max)? {
        txn = txn.and_then(parse_operation(tool, &text).await?);
    }
    prompt("failure requests (get, put, del):\n");
    while let Some(text) = read_section_line(bytes_max)? {
        txn = txn.or_else(parse_operation(tool, &text).await?);
    }
    let response = client.txn(&txn.build()).await.map_err(from_client_error)?;
    settings.printer.print(&PrintableReply::Txn(response))
}

fn invalid_input_error(message: String) -> CommandError {
    CommandError::new(INVALID_INPUT, message)
}

/// Reads one txn line from stdin; returns `None` at the empty line that ends the section.
fn read_section_line(bytes_max: usize) -> Result<Option<Vec<u8>>, CommandError> {
    let text =
        stdin::read_line(bytes_max).map_err(|error| invalid_input_error(error.to_string()))?;
    if !text.ends_with(b"\n") {
        return Err(invalid_input_error("EOF".to_owned()));
    }
    let text = text.trim_ascii();
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

/// Parses a comparison such as `mod("key") > "0"`.
fn parse_comparison(line: &[u8]) -> Result<Compare, String> {
    let malformed = format!("malformed comparison: {}", input::display_bytes(line));
    let open = line.iter().position(|&byte| byte == b'(');
    let open = open.ok_or(&malformed)?;
    let (target, rest) = (&line[..open], &line[open + 1..]);
    let (key, operator, value) = split_comparison(rest);
    let (Some(key), Some(value)) = (&key, &value) else {
        let text = |bytes: &Option<Vec<u8>>| go::quote(bytes.as_deref().unwrap_or_default());
        let (key, value) = (text(&key), text(&value));
        let (target, operator) = (input::display_bytes(target), input::display_bytes(operator));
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
            let operator = input::display_bytes(operator);
            return Err(format!(
                "{malformed} (unknown result op {operator}; expected =, !=, < or >)"
            ));
        }
    };
    let key = key.clone();
    let number = |base| {
        let line = input::display_bytes(line);
        go::parse_int(value, base).map_err(|_| format!("invalid txn compare request: {line}"))
    };
    Ok(match target {
        b"ver" | b"version" => compare_version(key, result, number(10)?),
        b"c" | b"create" => compare_create_revision(key, result, number(10)?),
        b"m" | b"mod" => compare_mod_revision(key, result, number(10)?),
        b"val" | b"value" => compare_value(key, result, value.clone()),
        // The lease ID is in hex, like all other lease IDs. Official releases crash here.
        b"lease" => compare_lease(key, result, number(16)?),
        _ => {
            // The text is etcdctl's.
            let target = input::display_bytes(target);
            return Err(format!("{malformed} (unknown target {target})"));
        }
    })
}

/// Parses a transaction operation such as `put key "value"`.
async fn parse_operation<A: 'static>(
    tool: &ToolSpec<A>,
    text: &[u8],
) -> Result<Operation, CommandError> {
    let words = split_quoted_words(text).map_err(invalid_input_error)?;
    let text = input::display_bytes(text);
    let refused = || invalid_input_error(format!("invalid txn request: {text}"));
    let [name, rest @ ..] = words.as_slice() else {
        return Err(refused());
    };
    if rest.is_empty() {
        return Err(invalid_input_error(format!(
            "invalid txn compare request: {text}"
        )));
    }
    let matches_name = |command: &&CommandSpec<A>| {
        ["put", "get", "del"].contains(&command.name())
            && command.name().as_bytes().starts_with(name)
    };
    let mut matching = tool.root.children.iter().filter(matches_name);
    let (Some(command), None) = (matching.next(), matching.next()) else {
        return Err(refused());
    };
    let line = ParsedArgs::parse_stdin_command(command.flags, rest).map_err(|_| {
        print_stderr(&usage::render_stdin_command_usage(command));
        refused()
    })?;
    if line.is_flag_set("if-lock") {
        let text = "--if-lock does not work in txn; compare the lock key's create revision instead";
        return Err(invalid_input_error(text.to_owned()));
    }
    if let Some(name) = READ_FLAGS.iter().find(|it| line.is_flag_set(it)) {
        return Err(invalid_input_error(format!(
            "--{name} does not work in txn"
        )));
    }
    match command.name() {
        // Stdin holds the transaction, so it cannot supply the put's value.
        "put" => Ok(keys::put_request(&line, || Ok(None))?.into()),
        "get" => Ok(keys::range_request_from_args(&line)?.into()),
        _ => Ok(keys::delete_request_with_range_warning(&line).await?.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_comparisons_parse_and_malformed_ones_are_rejected() {
        let error = |text: &str| parse_comparison(text.as_bytes()).expect_err(text);
        assert!(parse_comparison(br#"lease("k") = "1f""#).is_ok());
        assert!(parse_comparison(br#"val("k")   !=   "v""#).is_ok());
        let binary = parse_comparison(b"val(\"\xff\") = \"\xfe\"").expect("valid comparison");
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
