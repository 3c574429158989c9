//! Generates the manual's flag reference from the flag table.

use std::{env, fs};

use crate::flags::{FlagSupport, SECTIONS, ServerFlag};
use crate::gates::FeatureGates;
use crate::names;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/manual/flags.md");
const UPDATE_COMMAND: &str = "KVORUM_UPDATE_DOCS=1 cargo test -p kvorum-config reference";

const INTRODUCTION: &str = "\
The flags of the server, `etcd`. The tools have [a page of their own](commands.md), and the proxies `--help`.

- Each flag has a **variable**: `--data-dir` is `ETCD_DATA_DIR`. Setting both is an error.
- If one of etcd's flags is **given twice**, the last value wins. A `kvorum-*` flag with two different values is an error.
- With `--config-file`, etcd's other flags and variables are ignored. Those of a restore, a recovery and the marker take effect. Any other `kvorum-*` setting stops the start,
  unless the file has the same value. The packaged service ignores its own default, `ETCD_KVORUM_COMPACT_WHEN_FULL=5m`. A flag's **key** in that YAML file is its name, unless the table gives
  another; `a.b` means `b` nested under `a`.
- **Durations** are written like `500ms` or `1h30m`, but in the file as integer nanoseconds. `kvorum-*` keys take both.
";

#[test]
fn flag_reference_is_up_to_date() {
    let page = render_page();
    if env::var_os("KVORUM_UPDATE_DOCS").is_some() {
        fs::write(PAGE, &page).expect("the page is writable");
    }
    assert!(
        fs::read_to_string(PAGE).is_ok_and(|committed| committed == page),
        "docs/manual/flags.md is out of date; run `{UPDATE_COMMAND}`"
    );
}

fn render_page() -> String {
    let mut page = format!(
        "# Flags\n\n<!-- Generated from the flag table by `{UPDATE_COMMAND}`. Do not edit. -->\n\n{INTRODUCTION}"
    );
    for (title, flags) in SECTIONS {
        let shown = flags.iter().filter(|flag| !flag.help.is_empty());
        let rows: String = shown.map(render_row).collect();
        if !rows.is_empty() {
            page += &format!("\n## {title}\n\n| flag | default | meaning |\n|---|---|---|\n{rows}");
        }
    }
    page += "\n## Values of `--feature-gates`\n\n";
    for gate in FeatureGates::help_lines() {
        page += &format!("- `{gate}`\n");
    }
    page += "\n## Old names\n\nThese still work. If both names are set, the current one wins.\n\n";
    page += "| old name | current name |\n|---|---|\n";
    for old in names::old() {
        let current = old.replacement(|name| format!("--{name}"));
        let current = code_cell(&current.unwrap_or_default());
        page += &format!("| `--{}` | {current} |\n", old.name);
    }
    page
}

fn render_row(flag: &ServerFlag) -> String {
    let mut meaning = escape_markdown(flag.help);
    if let FlagSupport::NoEffect(reason) = flag.support {
        meaning += &format!(" **No effect:** {}.", escape_markdown(reason));
    }
    if flag.file_key.is_empty() {
        meaning += " Has no key.";
    } else if flag.file_key != flag.name {
        meaning += &format!(" Key: `{}`.", flag.file_key);
    }
    let default = code_cell(flag.default);
    format!("| `--{}` | {default} | {meaning} |\n", flag.name)
}

fn code_cell(text: &str) -> String {
    match text {
        "" => String::new(),
        _ => format!("`{}`", text.replace('|', "\\|")),
    }
}

fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if "\\|<*_[`".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
