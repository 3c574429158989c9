//! The `export` command.

use std::io;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, exit_after_failed_write, print_stderr, progress};
use kvorum_client::Error;
use kvorum_proto::mvccpb::KeyValue;

use super::line;
use super::output::ExportOutput;
use crate::failure::from_client_error;
use crate::output::changes::count_keys;
use crate::run::objects::{Documents, Listing, Scope};
use crate::run::revisions::{Moment, Past, moment_from_flag};
use crate::settings::GlobalSettings;

const USE_NEW_SNAPSHOT: &str = "
No compaction can end an export from a snapshot. As root and with one endpoint, run
`etcdctl snapshot save keys.db`, and then repeat the export with `--from keys.db`.";
const USE_OLD_SNAPSHOT: &str = "
Repeat it with --from and a snapshot from before the compaction, or a backup.";

pub(crate) async fn export(mut line: ParsedArgs) -> Result<(), CommandError> {
    let argument = match line.arguments.as_slice() {
        [prefix] => prefix.clone(),
        [] if line.is_flag_set("namespace") || line.is_flag_set("kind") => Vec::new(),
        _ => return refuse("export needs one prefix, as in `export /app/`; '' selects all keys"),
    };
    let mut scope = Scope::from_flags(&line, &argument)?;
    let (past, moment) = (Past::from_flags(&line)?, moment_from_flag(&line)?);
    let settings = GlobalSettings::allowing_yaml(&mut line, false).await?;
    let mut documents = Documents::from_flags(&line, settings.printer, &mut scope)?;
    progress::mute_if_output_is_terminal();
    let mut output = or_exit(ExportOutput::to_stdout());
    let reading = async {
        let keys = past.open(&settings, None, &scope.range(), moment).await?;
        scope.resolve(std::slice::from_ref(&keys)).await?;
        let count = print_pages(
            Listing::pairs(&keys, &scope),
            moment,
            |page| match &mut documents {
                Some(documents) => documents.print(page),
                None => {
                    or_exit(output.write(&page.iter().map(line::encode).collect::<String>()));
                    page.len()
                }
            },
        )
        .await?;
        let revision = keys.revision();
        if count == 0 {
            scope.explain_empty_result(&[keys]).await?;
        }
        Ok::<_, CommandError>((count, revision))
    };
    let outcome = reading.await;
    match (&outcome, documents) {
        (Ok(_), Some(documents)) => documents.finish()?,
        (Ok(_), None) => or_exit(output.finish()),
        (Err(_), Some(_)) => {}
        // The failure of the export says more than that of this write would.
        (Err(_), None) => drop(output.abandon()),
    }
    let (count, revision) = outcome?;
    print_stderr(&format!(
        "Exported {} at revision {revision}.",
        count_keys(count)
    ));
    Ok(())
}

/// Gives each page to `print`, and adds up the numbers of keys that it returns.
async fn print_pages(
    mut pages: Listing,
    moment: Moment,
    mut print: impl FnMut(&[KeyValue]) -> usize,
) -> Result<usize, CommandError> {
    let incomplete = |error: Error, count: usize| {
        let advice = match (error.is_compacted(), moment) {
            (false, _) => "",
            (true, Moment::Latest) => USE_NEW_SNAPSHOT,
            (true, _) => USE_OLD_SNAPSHOT,
        };
        let mut failure = from_client_error(error);
        failure.text += &format!(
            "\nThe export is incomplete: it ends after {}.{advice}",
            count_keys(count)
        );
        failure
    };
    let mut count = 0;
    while let Some(page) = pages.next().await.map_err(|it| incomplete(it, count))? {
        count += print(&page);
    }
    Ok(count)
}

fn or_exit<T>(written: io::Result<T>) -> T {
    written.unwrap_or_else(|error| exit_after_failed_write(&error))
}
