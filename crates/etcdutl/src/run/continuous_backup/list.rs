//! `backup list`: a row for each span that can be restored, and a warning for everything else.

use std::io::IsTerminal as _;

use kvorum_backup::{Catalog, ChainId, Marker, Span, describe_mismatch};
use kvorum_backup_store::Identities;
use kvorum_cli::frame::render_table;
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_cli::{CommandError, OutputFormat, ParsedArgs, print_stderr, print_text};

use super::open::open_and_list;

const HEADER: [&str; 6] = ["CHAIN", "CLUSTER", "MEMBER", "FROM", "TO", "REVISIONS"];

pub(crate) fn run_list(url: &[u8], line: &ParsedArgs) -> Result<(), CommandError> {
    let render: fn(&Catalog) -> String = match OutputFormat::from_flag(line)? {
        OutputFormat::Simple if std::io::stdout().is_terminal() => render_blocks,
        OutputFormat::Simple => render_columns,
        OutputFormat::Table => |catalog| render_table(&HEADER, &rows(catalog)),
        OutputFormat::Json => |catalog| json::array(spans(catalog).map(span_to_json)) + "\n",
        OutputFormat::Fields | OutputFormat::Protobuf => {
            let text = "backup list supports the formats simple, table and json";
            return Err(CommandError::bad_feature(text));
        }
    };
    let (_, catalog) = open_and_list(url, Identities::default())?;
    print_text(&render(&catalog));
    warn_about_gaps(&catalog);
    warn_about_kept_chains(&catalog);
    let describe = |(id, span): (_, Span)| describe_mismatch(&catalog, id, span.to.revision);
    for mismatch in spans(&catalog).filter_map(describe) {
        print_stderr(&format!("Warning: {mismatch}."));
    }
    Ok(())
}

fn warn_about_kept_chains(catalog: &Catalog) {
    let kept = (catalog.iter()).filter(|(id, chain)| chain.is_kept() && id.branch.is_none());
    let markers = String::from_iter(kept.map(|(id, _)| format!("\n  {}", Marker::Keep.path(*id))));
    if !markers.is_empty() {
        print_stderr(&format!(
            "Warning: a chain never expires if it may have writes that the cluster lacks.\n\
             That holds for every chain from before a restore or a recovery, and for those\n\
             with the markers below. A member's log names all, and says what to do with each.{markers}"
        ));
    }
}

pub(super) fn render_columns(catalog: &Catalog) -> String {
    let rows = std::iter::once(HEADER.map(String::from).to_vec()).chain(rows(catalog));
    let render = |row: Vec<String>| {
        let cells = row.iter().zip([18, 18, 18, 26, 26, 0]);
        String::from_iter(cells.map(|(cell, width)| format!("{cell:width$}"))) + "\n"
    };
    rows.map(render).collect()
}

/// For people: it fits into 80 columns. Scripts keep the one row per span.
fn render_blocks(catalog: &Catalog) -> String {
    let block = |(id, Span { from, to }): (ChainId, Span)| {
        format!(
            "Chain {id} of member {} in cluster {}\n  from {}, revision {}\n  to   {}, revision {}\n",
            id.member, id.cluster, from.time, from.revision, to.time, to.revision
        )
    };
    spans(catalog).map(block).collect()
}

pub(super) fn warn_about_gaps(catalog: &Catalog) {
    for (id, chain) in catalog {
        if chain.bases.is_empty() {
            let newest = chain.positions().max().unwrap_or_default();
            print_stderr(&format!(
                "Warning: chain {id} has no base, so its log up to {newest} cannot be restored."
            ));
        }
        for index in chain.holes() {
            print_stderr(&format!(
                "Warning: the object with log entry {} is missing from {}.",
                index.0,
                id.log_folder()
            ));
        }
    }
    let mut spans = Vec::from_iter(spans(catalog).map(|(_, span)| span));
    spans.sort_unstable_by_key(|it| it.from.revision);
    let mut end = spans.first().map(|it| it.to).unwrap_or_default();
    for Span { from, to } in spans {
        let (first, last) = (end.revision.saturating_add(1), from.revision - 1);
        // Each entry adds at most one revision. If there are more, a restore or a recovery has skipped them.
        let entries = from.index.0.saturating_sub(end.index.0);
        if first <= last && last.abs_diff(first) < entries {
            let text = format!("Warning: no chain can restore revisions {first}-{last}.");
            print_stderr(&text);
        }
        end = std::cmp::max_by_key(end, to, |it| it.revision);
    }
}

fn spans(catalog: &Catalog) -> impl Iterator<Item = (ChainId, Span)> {
    (catalog.iter()).flat_map(|(id, chain)| chain.spans().into_iter().map(|span| (*id, span)))
}

fn rows(catalog: &Catalog) -> Vec<Vec<String>> {
    let row = |(id, Span { from, to }): (ChainId, Span)| {
        vec![
            id.to_string(),
            id.cluster.to_string(),
            id.member.to_string(),
            from.time.to_string(),
            to.time.to_string(),
            format!("{}-{}", from.revision, to.revision),
        ]
    };
    spans(catalog).map(row).collect()
}

fn span_to_json((id, Span { from, to }): (ChainId, Span)) -> String {
    ObjectBuilder::new()
        .string_field("chain", &id.to_string())
        .string_field("cluster", &id.cluster.to_string())
        .string_field("member", &id.member.to_string())
        .string_field("fromTime", &from.time.to_string())
        .string_field("toTime", &to.time.to_string())
        .raw_field("fromRevision", from.revision)
        .raw_field("toRevision", to.revision)
        .finish()
}
