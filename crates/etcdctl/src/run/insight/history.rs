//! The `history` command.

use chrono::{DateTime, FixedOffset};
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, input, print_stderr};
use kvorum_client::{Client, Error, KeyRange};
use kvorum_proto::kvorumpb::{Author, Change, HistoryRequest, HistoryResponse};

use super::members::{Connections, Target, WholeCluster, list_members};
use super::times::{Dating, ask_all_members, vouches_for_times};
use super::{history_fallback, row_limit};
use crate::failure::from_client_error;
use crate::output::insight::InsightPrinter;
use crate::run::load_settings;
use crate::run::moments::{parse_revision, parse_typed_time};
use crate::settings::GlobalSettings;

/// The changes that the user wants to see.
struct Filter {
    only_deletes: bool,
    since: Option<Dating>,
    user: Option<String>,
}

impl Filter {
    async fn from_flags(
        line: &ParsedArgs,
        settings: &GlobalSettings,
    ) -> Result<Self, CommandError> {
        let since = match line.is_flag_set("since") {
            true => Some(ask_all_members(settings, parse_since(&line.bytes_flag("since"))?).await?),
            false => None,
        };
        Ok(Self {
            only_deletes: line.bool_flag("deletes"),
            since,
            user: line.is_flag_set("by").then(|| line.string_flag("by")),
        })
    }

    fn needs_authors(&self) -> bool {
        self.since.is_some() || self.user.is_some()
    }

    fn accepts(&self, change: &Change) -> bool {
        let user = change.author.as_ref().map(|it| &it.user);
        (change.deletes > 0 || !self.only_deletes)
            && (self.user.is_none() || user == self.user.as_ref())
    }

    /// Whether the members know too little of this change. They know no more of older ones.
    fn cannot_judge(&self, change: &Change) -> bool {
        let may_be_old = self
            .since
            .as_ref()
            .is_some_and(|it| change.revision <= it.bounds.max);
        let lacks_user = self.user.is_some() && change.author.is_none();
        (may_be_old || lacks_user) && !self.is_too_old(change)
    }

    fn is_too_old(&self, change: &Change) -> bool {
        self.since
            .as_ref()
            .is_some_and(|it| change.revision <= it.bounds.min)
    }

    fn explain_unjudged(&self, revision: i64) -> String {
        let causes = match &self.since {
            Some(since) if revision <= since.bounds.max => since.causes.join("\n"),
            _ => "It tells only root, and only of recent changes.".to_owned(),
        };
        format!(
            "the member does not tell the time or user of revisions up to\n{revision}.\n{causes}\n\
             To list them, use --rev {revision} without that filter."
        )
    }
}

/// Also takes a bare duration, as `docker logs` and `kubectl logs` do.
fn parse_since(text: &[u8]) -> Result<DateTime<FixedOffset>, CommandError> {
    parse_typed_time(text)
        .or_else(|error| parse_typed_time(&[text, b" ago"].concat()).map_err(|_| error))
}

/// The changes that pass a filter, and the revision from which on back the member cannot apply it.
struct Listing {
    found: HistoryResponse,
    unjudged: Option<i64>,
}

/// `--user` is also the global flag that logs in. It names an author if it has no password and something else logs in.
pub(crate) fn with_author_flag(arguments: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let flags = &arguments[..arguments
        .iter()
        .position(|it| it == b"--")
        .unwrap_or(arguments.len())];
    let values_of = |name: &'static [u8]| {
        flags
            .iter()
            .enumerate()
            .filter_map(move |(at, word)| match word.strip_prefix(name)? {
                [] => Some((at, &flags.get(at + 1)?[..])),
                rest => Some((at, rest.strip_prefix(b"=")?)),
            })
    };
    let has_variable = |name| !input::env_var(name).is_empty();
    let has_certificate = values_of(b"--cert").next().is_some() || has_variable("ETCDCTL_CERT");
    let has_password =
        values_of(b"--password").next().is_some() || has_variable("ETCDCTL_PASSWORD");
    let has_other_login = values_of(b"--user").count() > 1
        || has_variable("ETCDCTL_USER")
        || (has_certificate && !has_password);
    let mut arguments = arguments.to_vec();
    if let Some((at, _)) =
        values_of(b"--user").rfind(|(_, value)| has_other_login && !value.contains(&b':'))
    {
        arguments[at].splice(.."--user".len(), *b"--by");
    }
    arguments
}

pub(crate) async fn history(mut line: ParsedArgs) -> Result<(), CommandError> {
    let settings = load_settings(&mut line).await?;
    let is_prefix = line.bool_flag("prefix");
    let KeyRange { key, range_end } = match line.arguments.as_slice() {
        [prefix] if is_prefix => KeyRange::prefix(prefix.clone()),
        [key] if !key.is_empty() => KeyRange::single(key.clone()),
        _ => return refuse("history needs one key or prefix, as in `history --prefix /app/`"),
    };
    let revision = match line.is_flag_set("rev") {
        true => parse_revision(&line.bytes_flag("rev"))?,
        false => 0,
    };
    let printer = InsightPrinter::new(settings.printer)?;
    let request = HistoryRequest {
        key,
        range_end,
        revision,
        limit: 0,
        keys_only: is_prefix,
    };
    let limit = row_limit(&line);
    let filter = Filter::from_flags(&line, &settings).await?;
    let cluster = match line.bool_flag("cluster") {
        true => list_members(&settings).await?,
        false => Vec::new(),
    };
    let mut members = Connections::open(Target::list(&settings, &cluster)?);
    let ask = async |client: &Client| ask_member(client, request.clone(), &filter, limit).await;
    let Some(Listing {
        mut found,
        unjudged,
    }) = members.first_answer(ask).await?
    else {
        if filter.needs_authors() {
            return Err(CommandError::error(
                "this server records no times and users, so it cannot filter by them",
            ));
        }
        let client = settings.connect_with_response_timeout().await?;
        let searched = if filter.only_deletes {
            usize::MAX
        } else {
            limit
        };
        let search = history_fallback::search(&client, &request, searched).await;
        let (mut found, from) = search.map_err(from_client_error)?;
        found.changes.retain(|it| filter.accepts(it));
        cut_to_limit(&mut found, limit);
        printer.print_history(&found, is_prefix, Some(from));
        return Ok(());
    };
    complete_authors(
        &mut members,
        (&request, &filter),
        &mut found,
        has_time_and_address,
    )
    .await;
    if cluster.is_empty()
        && !found.changes.iter().all(has_time)
        && let Ok(all) = WholeCluster::find(&settings).await
    {
        let mut members = Connections::open(all.targets);
        complete_authors(&mut members, (&request, &filter), &mut found, has_time).await;
    }
    let text = unjudged
        .map(|it| filter.explain_unjudged(it))
        .unwrap_or_default();
    // "No changes" would be untrue.
    if found.changes.is_empty() && !text.is_empty() {
        return Err(CommandError::error(text));
    }
    printer.print_history(&found, is_prefix, None);
    if !text.is_empty() {
        print_stderr(&format!("The list is incomplete: {text}"));
    }
    if filter.only_deletes && found.changes.is_empty() && found.compact_revision > 0 {
        print_stderr(
            "For earlier deletes, use `diff --from BACKUP TIME`, and then `undo --deletes`.",
        );
    }
    Ok(())
}

/// Joins pages until `limit` changes have passed the filter.
async fn ask_member(
    client: &Client,
    mut request: HistoryRequest,
    filter: &Filter,
    limit: usize,
) -> Result<Listing, Error> {
    let mut changes = Vec::new();
    loop {
        let is_sparse = filter.only_deletes || filter.user.is_some();
        let wanted = if is_sparse {
            usize::MAX
        } else {
            limit - changes.len()
        };
        request.limit = wanted.try_into().unwrap_or(u32::MAX);
        let mut page: HistoryResponse = client
            .call_method("/kvorumpb.Insight/History", &request)
            .await?;
        let end = page
            .changes
            .iter()
            .position(|it| filter.cannot_judge(it) || filter.is_too_old(it));
        let unjudged = end
            .map(|at| &page.changes[at])
            .filter(|it| filter.cannot_judge(it))
            .map(|it| it.revision);
        if let Some(end) = end {
            page.changes.truncate(end);
            (page.next_revision, page.compact_revision) = (0, 0);
        }
        changes.extend(page.changes.drain(..).filter(|it| filter.accepts(it)));
        if page.next_revision == 0 || changes.len() >= limit {
            let mut found = HistoryResponse { changes, ..page };
            cut_to_limit(&mut found, limit);
            if found.changes.iter().any(has_time) && !vouches_for_times(client).await {
                let authors = found.changes.iter_mut().filter_map(|it| it.author.as_mut());
                authors.for_each(|author| author.time = 0);
            }
            return Ok(Listing { found, unjudged });
        }
        request.revision = page.next_revision;
    }
}

fn cut_to_limit(found: &mut HistoryResponse, limit: usize) {
    if let Some(next) = found.changes.get(limit) {
        found.next_revision = next.revision;
        found.changes.truncate(limit);
    }
}

fn has_time(change: &Change) -> bool {
    change.author.as_ref().is_some_and(|it| it.time != 0)
}

fn has_time_and_address(change: &Change) -> bool {
    has_time(change) && change.author.iter().all(|it| !it.address.is_empty())
}

/// Only the member that took a call knows its address, one that lagged knows no time, and one that has restarted may
/// know nothing.
async fn complete_authors(
    members: &mut Connections,
    (request, filter): (&HistoryRequest, &Filter),
    found: &mut HistoryResponse,
    is_complete: fn(&Change) -> bool,
) {
    let cluster_of = |page: &HistoryResponse| page.header.map(|it| it.cluster_id);
    while let Some(incomplete) = found.changes.iter().find(|it| !is_complete(it))
        && let Some(client) = members.next().await
    {
        let Ok(client) = client else { continue };
        let request = HistoryRequest {
            revision: incomplete.revision,
            keys_only: true,
            ..request.clone()
        };
        let answer = ask_member(&client, request, filter, found.changes.len()).await;
        let answer = answer
            .ok()
            .filter(|it| cluster_of(&it.found) == cluster_of(found));
        for other in answer.map(|it| it.found.changes).unwrap_or_default() {
            let changes = &mut found.changes;
            if let Ok(index) = changes.binary_search_by(|it| other.revision.cmp(&it.revision))
                && let Some(other) = other.author
            {
                merge_author(changes[index].author.get_or_insert_default(), other);
            }
        }
    }
}

fn merge_author(known: &mut Author, other: Author) {
    // No member applies a change before it is made, so the earliest time is the best.
    let time = [known.time, other.time]
        .into_iter()
        .filter(|it| *it != 0)
        .min();
    if known.address.is_empty() {
        *known = other;
    }
    known.time = time.unwrap_or(0);
}
