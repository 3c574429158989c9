//! Lists a key range, or the objects of a filter, in pages.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_cli::{CommandError, ParsedArgs, go, print_stderr};
use kvorum_client::{Error, KeyRange, RangeAt, RangePages};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::mvccpb::KeyValue;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::ObjectFilter;
use crate::failure::from_client_error;
use crate::output::columns::escape;
use crate::settings::GlobalSettings;

/// A namespace has two ranges for each resource, and most are empty. This many are counted in one round trip.
const CONCURRENT_COUNTS: usize = 32;

/// The keys that a command reads.
#[derive(Clone)]
pub(crate) enum Scope {
    Range(KeyRange),
    Objects(ObjectFilter),
}

impl Scope {
    /// The objects that `--namespace` and `--kind` select. Without these flags, all keys that begin with `argument`.
    pub(crate) fn from_flags(line: &ParsedArgs, argument: &[u8]) -> Result<Self, CommandError> {
        Ok(match ObjectFilter::from_flags(line, argument)? {
            Some(filter) => Self::Objects(filter),
            None => Self::Range(KeyRange::prefix(argument.to_vec())),
        })
    }

    /// One range with all keys of the scope.
    pub(crate) fn range(&self) -> KeyRange {
        match self {
            Self::Range(range) => range.clone(),
            Self::Objects(filter) => filter.range(),
        }
    }

    pub(crate) fn filter(&self) -> Option<&ObjectFilter> {
        match self {
            Self::Range(_) => None,
            Self::Objects(filter) => Some(filter),
        }
    }

    /// Whether a key from the scope's [range](Self::range) belongs to the scope.
    pub(crate) fn keeps(&self, key: &[u8]) -> bool {
        self.filter().is_none_or(|it| it.matches(key))
    }

    /// Looks up the kinds of a filter, and refuses one that none of the `states` knows. A mistyped kind must not look
    /// like an empty one.
    pub(crate) async fn resolve(&mut self, states: &[RangeAt]) -> Result<(), CommandError> {
        let Self::Objects(filter) = self else {
            return Ok(());
        };
        filter.resolve(states).await?;
        for (name, anywhere) in filter.0.undefined_kinds() {
            let scope = Self::Objects(ObjectFilter(anywhere));
            if scope.has_keys(states).await.map_err(from_client_error)? {
                continue;
            }
            return Err(CommandError::error(format!(
                "there is no kind {} below {}\n`etcdctl du --by kind` lists the kinds that have objects.",
                go::quote(name.as_bytes()),
                escape(filter.0.root().as_bytes()),
            )));
        }
        Ok(())
    }

    /// For a command that has printed nothing. That is more often a wrong root, namespace or name than the truth, and
    /// must not pass for "nothing has changed".
    pub(crate) async fn explain_empty_result(
        &self,
        states: &[RangeAt],
    ) -> Result<(), CommandError> {
        let Some(ObjectFilter(selection)) = self.filter() else {
            return Ok(());
        };
        // The answer itself is complete, so a failed read, as for lack of permission, only loses the explanation.
        let is_empty = async |scope: &Self| matches!(scope.has_keys(states).await, Ok(false));
        if !is_empty(self).await {
            return Ok(());
        }
        let prefix = escape(selection.prefix());
        if selection.prefix() == selection.root().as_bytes() {
            if is_empty(&Self::Range(self.range())).await {
                return Err(CommandError::error(format!(
                    "there are no objects below {prefix}\nIf the API server has another --etcd-prefix, give that as the prefix."
                )));
            }
            for (name, whole) in selection.whole_namespaces() {
                if is_empty(&Self::Objects(ObjectFilter(whole))).await {
                    return Err(CommandError::error(format!(
                        "there is no namespace {name} below {prefix}\n`etcdctl du --by namespace` lists those that exist."
                    )));
                }
            }
        }
        print_stderr(&format!(
            "No object below {prefix} has this kind, name and namespace."
        ));
        Ok(())
    }

    /// The same, for an answer from a member's index or history.
    pub(crate) async fn explain_empty_present(
        &self,
        settings: &GlobalSettings,
    ) -> Result<(), CommandError> {
        if self.filter().is_none() {
            return Ok(());
        }
        let client = settings.connect_with_response_timeout().await?;
        match RangeAt::open_serializable(&client, self.range(), 0).await {
            Ok(state) => self.explain_empty_result(&[state]).await,
            Err(_) => Ok(()),
        }
    }

    async fn has_keys(&self, states: &[RangeAt]) -> Result<bool, Error> {
        for state in states {
            if Listing::keys(state, self).next().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Disjoint ranges that cover the scope.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        match self {
            Self::Range(range) => vec![range.clone()],
            Self::Objects(filter) => {
                let ranges = filter.0.ranges().into_iter();
                ranges
                    .map(|it| KeyRange::between(it.start, it.end))
                    .collect()
            }
        }
    }

    /// The [ranges](Self::ranges), without those that are empty in all `states`.
    pub(crate) async fn occupied_ranges(&self, states: &[RangeAt]) -> Result<Vec<KeyRange>, Error> {
        let ranges = self.ranges();
        if ranges.len() == 1 {
            return Ok(ranges);
        }
        let counts = stream::iter(ranges).map(|range| keep_if_occupied(states, range));
        let counted: Vec<_> = counts.buffered(CONCURRENT_COUNTS).try_collect().await?;
        Ok(counted.into_iter().flatten().collect())
    }
}

/// A count is answered from the index, where even a list without values makes etcd 3.5 and 3.6 read them.
async fn keep_if_occupied(states: &[RangeAt], range: KeyRange) -> Result<Option<KeyRange>, Error> {
    for state in states {
        let request = RangeRequest {
            key: range.key.clone(),
            range_end: range.range_end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        if state.range(request).await?.count > 0 {
            return Ok(Some(range));
        }
    }
    Ok(None)
}

/// The pairs of a [`Scope`], range after range. The next page is read while the caller works on the last one.
pub(crate) struct Listing {
    pages: mpsc::Receiver<Result<Vec<KeyValue>, Error>>,
    /// Stops the reader when the listing is dropped.
    reader: JoinSet<()>,
}

impl Listing {
    pub(crate) fn pairs(state: &RangeAt, scope: &Scope) -> Self {
        Self::start(state, scope, |pages| pages)
    }

    pub(crate) fn keys(state: &RangeAt, scope: &Scope) -> Self {
        Self::start(state, scope, RangePages::keys_only)
    }

    /// `configure` is applied to the pages of each range.
    pub(crate) fn start(
        state: &RangeAt,
        scope: &Scope,
        configure: fn(RangePages) -> RangePages,
    ) -> Self {
        let (sender, pages) = mpsc::channel(1);
        let (state, scope, mut reader) = (state.clone(), scope.clone(), JoinSet::new());
        reader.spawn(async move {
            if let Err(error) = read_pages(state, &scope, configure, &sender).await {
                // Without a receiver, the command has already ended.
                let _ = sender.send(Err(error)).await;
            }
        });
        Self { pages, reader }
    }

    /// Returns at least one pair, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        if let Some(page) = self.pages.recv().await {
            return page.map(Some);
        }
        // A reader that has panicked closes the channel too, and that must not pass for the end of the keys.
        match self.reader.join_next().await {
            Some(Err(failure)) => std::panic::resume_unwind(failure.into_panic()),
            _ => Ok(None),
        }
    }
}

async fn read_pages(
    state: RangeAt,
    scope: &Scope,
    configure: fn(RangePages) -> RangePages,
    sender: &mpsc::Sender<Result<Vec<KeyValue>, Error>>,
) -> Result<(), Error> {
    for range in scope.occupied_ranges(std::slice::from_ref(&state)).await? {
        let mut pages = configure(state.with_range(range).into_pages());
        // Waiting for capacity first keeps the reader at most one page ahead.
        while let Ok(permit) = sender.reserve().await
            && let Some(mut page) = pages.next().await?
        {
            page.retain(|pair| scope.keeps(&pair.key));
            if !page.is_empty() {
                permit.send(Ok(page));
            }
        }
    }
    Ok(())
}
