//! `completion`: prints a shell completion script.

use kvorum_cli::line::ResolvedCommand;
use kvorum_cli::{CommandError, completion, input, print_text};

use crate::commands::{EtcdutlAction, TOOL};

pub(super) fn print_completion_script(
    shell: &[u8],
    found: &ResolvedCommand<EtcdutlAction>,
) -> Result<(), CommandError> {
    let shell = input::display_bytes(shell);
    let script = completion::script_for_shell(&shell, TOOL.root.name()).ok_or_else(|| {
        let text = format!("invalid argument \"{shell}\" for \"etcdutl completion\"");
        super::usage_error(found, &text)
    })?;
    print_text(&script);
    Ok(())
}
