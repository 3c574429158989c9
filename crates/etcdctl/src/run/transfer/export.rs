//! The `export` command.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, print_stderr, print_text};
use kvorum_client::Error;

use super::line;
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
    let keys = past.open(&settings, None, &scope.range(), moment).await?;
    scope.resolve(std::slice::from_ref(&keys)).await?;
    let (revision, mut pages, mut count) = (keys.revision(), Listing::pairs(&keys, &scope), 0);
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
    while let Some(page) = pages.next().await.map_err(|it| incomplete(it, count))? {
        count += match &mut documents {
            Some(documents) => documents.print(&page),
            None => {
                print_text(&page.iter().map(line::encode).collect::<String>());
                page.len()
            }
        };
    }
    if count == 0 {
        scope.explain_empty_result(&[keys]).await?;
    }
    documents.map_or(Ok(()), Documents::finish)?;
    print_stderr(&format!(
        "Exported {} at revision {revision}.",
        count_keys(count)
    ));
    Ok(())
}
