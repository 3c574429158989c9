//! What `history` is asked, and the rows that a search has found so far.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::KeyRange;
use kvorum_proto::kvorumpb::Change;
use kvorum_proto::mvccpb::KeyValue;

use crate::output::history::{History, Layout, Row};
use crate::run::insight::{RESERVED_PREFIX, row_limit};
use crate::run::moments::parse_revision;
use crate::run::objects::{ObjectFilter, Scope};
use crate::run::revisions::Moment;

#[derive(Clone)]
pub(super) struct Question {
    pub(super) scope: Scope,
    pub(super) layout: Layout,
    /// The newest revision to list; 0 for the current one.
    pub(super) revision: i64,
    pub(super) limit: usize,
    pub(super) only_deletes: bool,
}

impl Question {
    pub(super) fn from_flags(line: &ParsedArgs) -> Result<Self, CommandError> {
        let argument = line.arguments.first().map_or(&[][..], Vec::as_slice);
        let filter = ObjectFilter::from_flags(line, argument)?;
        let (scope, layout) = match (filter, line.arguments.as_slice()) {
            (Some(filter), [] | [_]) => (Scope::Objects(filter), Layout::Objects),
            (None, [prefix]) if line.bool_flag("prefix") => (
                Scope::Range(KeyRange::prefix(prefix.clone())),
                Layout::Prefix,
            ),
            (None, [key]) if !key.is_empty() => {
                (Scope::Range(KeyRange::single(key.clone())), Layout::Key)
            }
            (Some(_), _) => {
                return refuse(
                    "history takes one name, as in `history -n shop --kind deployment web`",
                );
            }
            _ => return refuse("history needs one key or prefix, as in `history --prefix /app/`"),
        };
        Ok(Self {
            scope,
            layout,
            revision: match line.is_flag_set("rev") {
                true => parse_revision(&line.bytes_flag("rev"))?,
                false => 0,
            },
            limit: row_limit(line),
            only_deletes: line.bool_flag("deletes"),
        })
    }

    pub(super) fn start(&self) -> Moment {
        match self.revision {
            0 => Moment::Latest,
            revision => Moment::Revision(revision),
        }
    }

    /// Whether a change of a key in the scope's range is wanted.
    pub(super) fn accepts(&self, key: &[u8], is_delete: bool) -> bool {
        (is_delete || !self.only_deletes)
            && !key.starts_with(RESERVED_PREFIX)
            && self.scope.keeps(key)
    }
}

/// The change that an event stands for. The version of a deleted key is 0.
pub(super) fn change_of(pair: KeyValue) -> Change {
    Change {
        revision: pair.mod_revision,
        puts: u64::from(pair.version != 0),
        deletes: u64::from(pair.version == 0),
        kv: Some(pair),
        author: None,
    }
}

/// The rows of the newest revisions, which may be added in any order.
pub(super) struct NewestRows {
    limit: usize,
    /// Further keys of a revision are only counted.
    rows_per_revision: usize,
    /// One more than `limit`, to tell where the next page starts.
    revisions: BTreeMap<i64, Vec<Row>>,
}

impl NewestRows {
    pub(super) fn new(question: &Question) -> Self {
        Self {
            limit: question.limit,
            rows_per_revision: match question.layout {
                Layout::Objects => question.limit,
                Layout::Key | Layout::Prefix => 1,
            },
            revisions: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, row: Row) {
        let rows = self.revisions.entry(row.change.revision).or_default();
        rows.insert(rows.partition_point(|it| it.key() < row.key()), row);
        if rows.len() > self.rows_per_revision
            && let Some(surplus) = rows.pop()
            && let Some(last) = rows.last_mut()
        {
            last.change.puts += surplus.change.puts;
            last.change.deletes += surplus.change.deletes;
        }
        if self.revisions.len() - 1 > self.limit {
            self.revisions.pop_first();
        }
    }

    /// Adds an event without its value.
    pub(super) fn add_event(&mut self, pair: &KeyValue) {
        // A key is a slice of its message, and would keep all values of that in memory.
        let pair = KeyValue {
            key: pair.key.to_vec().into(),
            value: Bytes::new(),
            ..*pair
        };
        self.add(Row::from(change_of(pair)));
    }

    /// Whether older changes would add nothing, provided that no newer ones are missing.
    pub(super) fn is_full(&self) -> bool {
        self.revisions.len() > self.limit
    }

    pub(super) fn oldest_revision(&self) -> Option<i64> {
        self.revisions.keys().next().copied()
    }

    pub(super) fn remove_before(&mut self, revision: i64) {
        self.revisions = self.revisions.split_off(&revision);
    }

    /// The rows of a revision stay together, so that the next page can begin with a revision.
    pub(super) fn into_history(self, compact_revision: i64) -> History {
        let mut history = History {
            rows: Vec::new(),
            next_revision: 0,
            compact_revision,
        };
        for (revision, rows) in self.revisions.into_iter().rev() {
            if history.rows.len() >= self.limit {
                history.next_revision = revision;
                break;
            }
            history.rows.extend(rows);
        }
        history
    }
}
