//! `completion`: prints a shell completion script.

use kvorum_cli::line::Found;
use kvorum_cli::{Failure, completion, input, print_text};

use crate::commands::{Action, TOOL};

pub(super) fn run(shell: &[u8], found: &Found<Action>) -> Result<(), Failure> {
    let shell = input::shown(shell);
    match completion::script(&shell, TOOL.root.name) {
        Some(script) => {
            print_text(&script);
            Ok(())
        }
        None => {
            let text = format!("invalid argument \"{shell}\" for \"etcdutl completion\"");
            Err(super::refused(found, &text))
        }
    }
}
