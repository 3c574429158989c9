//! Finds a history in a snapshot, a data directory or a continuous backup.

use kvorum_cli::{CommandError, ParsedArgs, print_stderr};
use kvorum_client::KeyRange;
use kvorum_etcdutl::{ChangeQuery, ChangeSink, SavedChange, list_saved_changes};
use kvorum_proto::kvorumpb::{Author, Change};

use super::filter::parse_since;
use super::question::{NewestRows, Question, change_of};
use crate::output::history::{HistoryPrinter, Origin, Row};

/// Describes each change as it comes, so that no value is kept.
struct Sink<'a> {
    printer: &'a HistoryPrinter,
    rows: NewestRows,
    /// The oldest revision of the parts that are finished.
    finished_from: i64,
}

impl ChangeSink for Sink<'_> {
    fn add(&mut self, change: SavedChange) {
        let author = change.time.map(|time| Author {
            time,
            ..Author::default()
        });
        let mut row = Row::from(Change {
            author,
            ..change_of(change.pair)
        });
        self.printer.describe(&mut row, change.previous.as_ref());
        self.rows.add(row);
    }

    fn discard_part(&mut self) {
        self.rows.remove_before(self.finished_from);
    }

    fn finish_part(&mut self) -> bool {
        self.finished_from = self.rows.oldest_revision().unwrap_or(i64::MAX);
        !self.rows.is_full()
    }
}

/// Returns the number of rows.
pub(super) fn print_history(
    source: &[u8],
    question: &Question,
    line: &ParsedArgs,
    printer: &HistoryPrinter,
) -> Result<usize, CommandError> {
    let KeyRange { key, range_end } = question.scope.range();
    let since = line
        .is_flag_set("since")
        .then(|| parse_since(&line.bytes_flag("since")));
    let query = ChangeQuery {
        range: (key, range_end),
        accepts: &|key, is_delete| question.accepts(key, is_delete),
        up_to: question.revision,
        since: since.transpose()?,
        revisions_max: question.limit.saturating_add(1),
    };
    let mut sink = Sink {
        printer,
        rows: NewestRows::new(question),
        finished_from: i64::MAX,
    };
    // The reader of a backup has a runtime of its own.
    let reach =
        tokio::task::block_in_place(|| list_saved_changes(source, &query, line, &mut sink))?;
    let history = sink.rows.into_history(reach.compacted);
    printer.print(&history, Origin::Saved);
    for gap in reach.gaps {
        print_stderr(&gap);
    }
    Ok(history.rows.len())
}
