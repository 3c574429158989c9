//! Help texts in the layout of cobra and pflag.
//!
//! Source: cobra v1.10.2 `command.go`, `defaultUsageFunc`; pflag v1.0.10 `flag.go`,
//! `FlagUsagesWrapped`.

use crate::command::{Command, Flag, HELP, Kind, Tool};

/// Minimum width of the command name column.
const NAME_WIDTH_MIN: usize = 11;

/// The text that `--help` shows for the last command of the path.
pub fn help<A>(tool: &Tool<A>, path: &[&'static Command<A>]) -> String {
    let usage = usage(tool, path);
    if !tool.describes {
        return usage + tool.hint;
    }
    let command = path[path.len() - 1];
    let long = if command.long.is_empty() {
        command.short
    } else {
        command.long
    };
    format!("{}\n\n{usage}{}", long.trim_end(), tool.hint)
}

/// The usage text, printed after a command line error.
pub fn usage<A>(tool: &Tool<A>, path: &[&'static Command<A>]) -> String {
    let command = path[path.len() - 1];
    let parent_path: String = path[..path.len() - 1]
        .iter()
        .map(|command| format!("{} ", command.name))
        .collect();
    let parents = &path[..path.len() - 1];
    let listed = if tool.lists_global {
        parents
    } else {
        parents.get(1..).unwrap_or_default()
    };
    if path.len() == 1 || !command.children.is_empty() {
        return with_children(tool, command, &format!("{parent_path}{}", command.name), listed);
    }
    runnable(command, &parent_path, listed)
}

/// The usage text of a command read from stdin. As in etcd, its unnamed parent adds a space.
pub fn usage_alone<A>(command: &'static Command<A>) -> String {
    runnable(command, " ", &[])
}

fn runnable<A>(
    command: &'static Command<A>,
    parent_path: &str,
    parents: &[&'static Command<A>],
) -> String {
    let flags_word = if command.hides_flags { "" } else { " [flags]" };
    let mut text = format!(
        "Usage:\n  {parent_path}{}{flags_word}\n{}\nFlags:\n",
        command.usage,
        examples(command)
    );
    text += &flags(
        command.flags.iter().chain(command.persistent),
        Some(command.name),
    );
    text + &inherited(parents)
}

fn with_children<A>(
    tool: &Tool<A>,
    command: &'static Command<A>,
    path: &str,
    parents: &[&'static Command<A>],
) -> String {
    let mut text = format!("Usage:\n  {path} [command]\n{}", examples(command));
    text.truncate(text.trim_end_matches('\n').len());
    let longest = command.children.iter().map(|child| child.name.len()).max();
    let width = longest.unwrap_or_default().max(NAME_WIDTH_MIN);
    let mut list = |heading: &str, group: &str| {
        text += &format!("\n\n{heading}");
        for child in command.children.iter().filter(|child| child.group == group) {
            text += &format!("\n  {:width$} {}", child.name, child.short);
        }
    };
    if command.children.iter().all(|child| child.group.is_empty()) {
        list("Available Commands:", "");
        text += "\n\nFlags:\n";
        text += &flags(
            command.flags.iter().chain(command.persistent),
            Some(command.name),
        );
        text += &inherited(parents);
    } else {
        for heading in tool.groups {
            list(heading, heading);
        }
        text.push('\n');
    }
    text + &format!("\nUse \"{path} [command] --help\" for more information about a command.\n")
}

fn examples<A>(command: &Command<A>) -> String {
    match command.example {
        "" => String::new(),
        lines => format!("\nExamples:\n{lines}\n"),
    }
}

fn inherited<A>(parents: &[&'static Command<A>]) -> String {
    let mut above = parents
        .iter()
        .flat_map(|parent| parent.persistent)
        .peekable();
    if above.peek().is_none() {
        return String::new();
    }
    format!("\nGlobal Flags:\n{}", flags(above, None))
}

/// The output of the `options` command.
pub fn global_flags<A>(tool: &Tool<A>) -> String {
    format!(
        "The following options can be passed to any command:\n\n{}",
        flags(tool.root.persistent.iter(), None)
    )
}

/// Renders one line per flag, sorted by name. `help_for` adds `--help` for that command.
fn flags<'a>(flags: impl Iterator<Item = &'a Flag>, help_for: Option<&str>) -> String {
    let line = |flag: &Flag, usage: String| {
        let short = flag
            .short
            .map_or("    ".to_owned(), |short| format!("-{short}, "));
        let kind = match flag.kind {
            _ if !flag.placeholder.is_empty() => flag.placeholder,
            Kind::Bool => "",
            Kind::Text | Kind::Bytes => " string",
            Kind::List => " strings",
            Kind::Int => " int",
            Kind::Uint => " uint",
            Kind::Duration => " duration",
        };
        (
            flag.name.to_owned(),
            format!("  {short}--{}{kind}", flag.name),
            usage,
        )
    };
    let mut lines: Vec<_> = flags
        .map(|flag| line(flag, flag.usage.to_owned() + &default(flag)))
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

fn default(flag: &Flag) -> String {
    match (flag.kind, flag.default) {
        (Kind::Bool, "false") | (Kind::Int | Kind::Uint, "0") | (_, "") => String::new(),
        (Kind::Text | Kind::Bytes, text) => format!(" (default \"{text}\")"),
        (Kind::List, list) => format!(" (default [{list}])"),
        (_, text) => format!(" (default {text})"),
    }
}
