//! The `export` command.

use kvorum_cli::{CommandError, ParsedArgs, print_stderr, print_text};
use kvorum_client::{Error, KeyRange};

use super::line;
use crate::failure::from_client_error;
use crate::output::changes::count_keys;
use crate::run::load_settings;
use crate::run::revisions::{Moment, Past, parse_moment};

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const USE_NEW_SNAPSHOT: &str = "
No compaction can end an export from a snapshot. As root and with one endpoint, run
`etcdctl snapshot save keys.db`, and then repeat the export with `--from keys.db`.";
const USE_OLD_SNAPSHOT: &str = "
Repeat it with --from and a snapshot from before the compaction, or a backup.";

pub(crate) async fn export(mut line: ParsedArgs) -> Result<(), CommandError> {
    let usage = "export needs one prefix, as in `export /app/`; '' selects all keys";
    let [prefix] = line.exact_arguments(usage)?;
    let range = KeyRange::prefix(prefix);
    let past = Past::from_flags(&line)?;
    let moment = match line.is_flag_set("at") {
        true => parse_moment(&line.bytes_flag("at"))?,
        false => Moment::Latest,
    };
    let settings = load_settings(&mut line).await?;
    let keys = past.open(&settings, None, &range, moment).await?;
    let (revision, mut pages, mut count) = (keys.revision(), keys.into_pages(), 0);
    let incomplete = |error: Error, count: usize| {
        let advice = match (error.has_status_message(COMPACTED), moment) {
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
        count += page.len();
        print_text(&page.iter().map(line::encode).collect::<String>());
    }
    print_stderr(&format!(
        "Exported {} at revision {revision}.",
        count_keys(count)
    ));
    Ok(())
}
