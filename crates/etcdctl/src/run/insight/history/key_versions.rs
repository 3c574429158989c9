//! Hands the versions of one key to a search, wherever its history is.

use bytes::Bytes;
use kvorum_cli::CommandError;
use kvorum_client::{Client, KeyRange};
use kvorum_etcdutl::{ChangeQuery, ChangeSink, SavedChange, list_saved_changes};
use kvorum_proto::mvccpb::KeyValue;

use super::filter::Filter;
use super::question::Question;
use super::versions::Versions;
use super::{member, watches};
use crate::failure::from_client_error;
use crate::output::history::{History, Layout};
use crate::run::insight::members::{Connections, Target};
use crate::run::objects::Scope;
use crate::run::revisions::Past;
use crate::settings::GlobalSettings;

/// Older versions than this many are not searched.
const VERSIONS_MAX: usize = 1000;

/// Calls `visit` with the revision and value of each version, newest first, until it has an answer. A delete has no
/// value. `up_to` is the newest revision to visit, or 0 for all.
pub(crate) async fn find_in_versions<T>(
    past: &Past,
    settings: &GlobalSettings,
    key: &[u8],
    up_to: i64,
    visit: impl FnMut(i64, Option<&[u8]>) -> Option<T>,
) -> Result<Option<T>, CommandError> {
    let key = Bytes::copy_from_slice(key);
    let settings = match past {
        Past::OwnCluster => settings.clone(),
        Past::OtherCluster(endpoints) => settings.for_endpoints(endpoints.clone()),
        Past::Saved(source, line) => {
            let query = ChangeQuery {
                range: (key, Bytes::new()),
                accepts: &|_, _| true,
                up_to,
                since: None,
                revisions_max: VERSIONS_MAX,
            };
            let mut sink = Sink {
                visit,
                part: Vec::new(),
                answer: None,
            };
            tokio::task::block_in_place(|| list_saved_changes(source, &query, line, &mut sink))?;
            return Ok(sink.answer);
        }
    };
    let question = Question {
        scope: Scope::Range(KeyRange::single(key.clone())),
        layout: Layout::Key,
        revision: up_to,
        limit: VERSIONS_MAX,
        only_deletes: false,
    };
    let ask = async |client: &Client| {
        let answer = member::search(client, &question, &Filter::default()).await?;
        Ok((answer.found, client.clone()))
    };
    let mut members = Connections::open(Target::list(&settings, &[])?);
    if let Some((found, client)) = members.first_answer(ask).await? {
        return visit_rows(&found, &key, Versions::Member(&client), visit).await;
    }
    let client = settings.connect_with_response_timeout().await?;
    let (found, _) = watches::search(&client, &question)
        .await
        .map_err(from_client_error)?;
    visit_rows(
        &found,
        &key,
        Versions::Ranges(&client, found.compact_revision),
        visit,
    )
    .await
}

async fn visit_rows<T>(
    history: &History,
    key: &Bytes,
    versions: Versions<'_>,
    mut visit: impl FnMut(i64, Option<&[u8]>) -> Option<T>,
) -> Result<Option<T>, CommandError> {
    for change in history.rows.iter().map(|row| &row.change) {
        let pair = match change.puts {
            0 => None,
            _ => Some(
                versions
                    .listed_put(key, change.revision)
                    .await
                    .map_err(from_client_error)?,
            ),
        };
        if let Some(answer) = visit(change.revision, pair.as_ref().map(|it| &it.value[..])) {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}

struct Sink<V, T> {
    visit: V,
    /// Oldest first.
    part: Vec<KeyValue>,
    answer: Option<T>,
}

impl<T, V: FnMut(i64, Option<&[u8]>) -> Option<T>> ChangeSink for Sink<V, T> {
    fn add(&mut self, change: SavedChange) {
        self.part.push(change.pair);
    }

    fn discard_part(&mut self) {
        self.part.clear();
    }

    fn finish_part(&mut self) -> bool {
        let mut versions = self.part.drain(..).rev();
        self.answer = versions.find_map(|pair| {
            (self.visit)(
                pair.mod_revision,
                (pair.version > 0).then_some(&pair.value[..]),
            )
        });
        self.answer.is_none()
    }
}
