//! `downgrade`: preparing a cluster for an older release.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/downgrade_command.go`.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, input};
use kvorum_client::DowngradeAction;

use super::load_settings_and_connect_with_timeout;
use crate::failure::from_client_error;
use crate::output::PrintableReply;

pub(crate) async fn run_downgrade(
    mut line: ParsedArgs,
    action: DowngradeAction,
) -> Result<(), CommandError> {
    let (version, name) = match action {
        DowngradeAction::Validate => (target_version_argument(&line)?, "validate"),
        DowngradeAction::Enable => (target_version_argument(&line)?, "enable"),
        DowngradeAction::Cancel => (String::new(), "cancel"),
    };
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let response = client
        .downgrade(action, &version)
        .await
        .map_err(from_client_error)?;
    printer.print(&PrintableReply::Downgrade(name, response))
}

fn target_version_argument(line: &ParsedArgs) -> Result<String, CommandError> {
    match line.arguments.as_slice() {
        [] => refuse("TARGET_VERSION not provided"),
        [version] if version.is_empty() => refuse("target version not provided"),
        [version] => input::require_utf8("target version", version),
        _ => refuse("too many arguments"),
    }
}
