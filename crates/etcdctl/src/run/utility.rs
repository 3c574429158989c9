//! The commands that describe the tool itself.

use kvorum_cli::line::{self, ParsedArgs};
use kvorum_cli::{CommandError, ToolSpec, completion, input, print_stderr, print_text, usage};

use super::VERSION;

const API_VERSION: &str = "3.7";

/// Prints the completion script. The shell's name was validated during parsing.
pub(crate) async fn print_completion_script<A: 'static>(
    tool: &'static ToolSpec<A>,
    line: ParsedArgs,
) -> Result<(), CommandError> {
    let shell = line
        .arguments
        .first()
        .map(|shell| input::display_bytes(shell));
    if let Some(script) = completion::script_for_shell(&shell.unwrap_or_default(), tool.root.name())
    {
        match line.bool_flag("no-descriptions") {
            true => print_text(&completion::without_descriptions(&script)),
            false => print_text(&script),
        }
    }
    Ok(())
}

pub(crate) async fn print_help<A: 'static>(
    tool: &'static ToolSpec<A>,
    line: ParsedArgs,
) -> Result<(), CommandError> {
    match line::resolve_help_topic(tool, &line.arguments) {
        Some(path) => print_text(&usage::render_help(tool, &path)),
        None => {
            let unknown = usage::render_unknown_topic(&line.arguments);
            let usage = usage::render_usage(tool, &[&tool.root]);
            print_stderr(&format!("{unknown}\n{}", usage.trim_end()));
        }
    }
    Ok(())
}

pub(crate) async fn print_options<A: 'static>(tool: &ToolSpec<A>) -> Result<(), CommandError> {
    print_text(&usage::render_global_flags(tool));
    Ok(())
}

pub(crate) async fn print_version() -> Result<(), CommandError> {
    print_text(&format!(
        "etcdctl version: {VERSION}\nAPI version: {API_VERSION}\n"
    ));
    Ok(())
}
