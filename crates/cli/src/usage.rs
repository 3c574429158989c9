//! Help texts in the layout of cobra and pflag.
//!
//! Source: cobra v1.10.2 `command.go`, `defaultUsageFunc`; pflag v1.0.10 `flag.go`,
//! `FlagUsagesWrapped`.

use crate::command::{CommandSpec, FlagSpec, FlagType, HELP, ToolSpec};
use crate::go;

/// Minimum width of the command name column.
const NAME_WIDTH_MIN: usize = 11;

/// The line that `help` prints if `words` name no command.
pub fn render_unknown_topic(words: &[Vec<u8>]) -> String {
    let quoted: Vec<String> = words.iter().map(|word| go::backquote(word)).collect();
    format!("Unknown help topic [{}]", quoted.join(" "))
}

/// The text that `--help` shows for the last command of the path.
pub fn render_help<A>(tool: &ToolSpec<A>, path: &[&'static CommandSpec<A>]) -> String {
    let usage = render_usage(tool, path);
    let command = path[path.len() - 1];
    if !tool.shows_description && !command.is_extension {
        return usage + tool.help_footer;
    }
    let long = if command.long.is_empty() {
        command.short
    } else {
        command.long
    };
    format!("{}\n\n{usage}{}", long.trim_end(), tool.help_footer)
}

/// The usage text, printed after a command line error.
pub fn render_usage<A>(tool: &ToolSpec<A>, path: &[&'static CommandSpec<A>]) -> String {
    let command = path[path.len() - 1];
    let parent_path: String = path[..path.len() - 1]
        .iter()
        .map(|command| format!("{} ", command.name()))
        .collect();
    let parents = &path[..path.len() - 1];
    let listed = if tool.lists_global_flags {
        parents
    } else {
        parents.get(1..).unwrap_or_default()
    };
    if path.len() == 1 || !command.children.is_empty() {
        return render_usage_with_subcommands(
            tool,
            command,
            &format!("{parent_path}{}", command.name()),
            listed,
        );
    }
    render_leaf_usage(command, &parent_path, listed)
}

/// The usage text of a command read from stdin. As in etcd, its unnamed parent adds a space.
pub fn render_stdin_command_usage<A>(command: &'static CommandSpec<A>) -> String {
    render_leaf_usage(command, " ", &[])
}

fn render_leaf_usage<A>(
    command: &'static CommandSpec<A>,
    parent_path: &str,
    parents: &[&'static CommandSpec<A>],
) -> String {
    let flags_word = if command.hides_flags { "" } else { " [flags]" };
    let (usage, examples) = (command.usage, render_examples(command));
    let flags = render_flag_sections(command, parents);
    format!("Usage:\n  {parent_path}{usage}{flags_word}\n{examples}\n{flags}")
}

fn render_usage_with_subcommands<A>(
    tool: &ToolSpec<A>,
    command: &'static CommandSpec<A>,
    path: &str,
    parents: &[&'static CommandSpec<A>],
) -> String {
    let mut text = format!("Usage:\n  {path} [command]\n{}", render_examples(command));
    text.truncate(text.trim_end_matches('\n').len());
    let longest = command
        .listed_children()
        .map(|child| child.name().len())
        .max();
    let width = longest.unwrap_or_default().max(NAME_WIDTH_MIN);
    let mut list = |heading: &str, group: &str| {
        text += &format!("\n\n{heading}");
        for child in command
            .listed_children()
            .filter(|child| child.group == group)
        {
            text += &format!("\n  {:width$} {}", child.name(), child.short);
        }
    };
    if command
        .listed_children()
        .all(|child| child.group.is_empty())
    {
        list("Available Commands:", "");
        text += &format!("\n\n{}", render_flag_sections(command, parents));
    } else {
        for heading in tool.groups {
            list(heading, heading);
        }
        text.push('\n');
    }
    text + &format!("\nUse \"{path} [command] --help\" for more information about a command.\n")
}

fn render_examples<A>(command: &CommandSpec<A>) -> String {
    match command.example {
        "" => String::new(),
        lines => format!("\nExamples:\n{lines}\n"),
    }
}

/// Renders a command's own flags, and those that it inherits from `parents`.
fn render_flag_sections<A>(command: &CommandSpec<A>, parents: &[&CommandSpec<A>]) -> String {
    let own = command.flags.iter().chain(command.persistent);
    let mut text = format!("Flags:\n{}", render_flags(own, Some(command.name())));
    let inherited = parents.iter().flat_map(|parent| parent.persistent);
    if inherited.clone().next().is_some() {
        text += &format!("\nGlobal Flags:\n{}", render_flags(inherited, None));
    }
    text
}

/// The output of the `options` command.
pub fn render_global_flags<A>(tool: &ToolSpec<A>) -> String {
    format!(
        "The following options can be passed to any command:\n\n{}",
        render_flags(tool.root.persistent.iter(), None)
    )
}

/// Renders one line per flag, sorted by name. `help_for` adds `--help` for that command.
fn render_flags<'a>(flags: impl Iterator<Item = &'a FlagSpec>, help_for: Option<&str>) -> String {
    let line = |flag: &FlagSpec, usage: String| {
        let short = flag
            .short
            .map_or("    ".to_owned(), |short| format!("-{short}, "));
        let kind = match flag.kind {
            _ if !flag.placeholder.is_empty() => flag.placeholder,
            FlagType::Bool => "",
            FlagType::Text | FlagType::Bytes | FlagType::RepeatedBytes => " string",
            FlagType::List => " strings",
            FlagType::Int => " int",
            FlagType::Uint => " uint",
            FlagType::Duration => " duration",
        };
        (
            flag.name.to_owned(),
            format!("  {short}--{}{kind}", flag.name),
            usage,
        )
    };
    let mut lines: Vec<_> = flags
        .filter(|flag| !flag.is_hidden)
        .map(|flag| line(flag, flag.usage.to_owned() + &default_value_suffix(flag)))
        .collect();
    lines.extend(help_for.map(|name| line(&HELP, format!("help for {name}"))));
    lines.sort();
    let width = lines
        .iter()
        .map(|(_, left, _)| left.len())
        .max()
        .unwrap_or_default();
    lines
        .iter()
        .map(|(_, left, usage)| format!("{left:width$}   {usage}\n"))
        .collect()
}

fn default_value_suffix(flag: &FlagSpec) -> String {
    match (flag.kind, flag.default) {
        (FlagType::Bool, "false") | (FlagType::Int | FlagType::Uint, "0") | (_, "") => {
            String::new()
        }
        (FlagType::Text | FlagType::Bytes, text) => format!(" (default \"{text}\")"),
        (FlagType::List, list) => format!(" (default [{list}])"),
        (_, text) => format!(" (default {text})"),
    }
}
