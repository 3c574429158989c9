//! The `get` command. With none of our options it sends one request, as etcd's does. With any of them it reads pages.

use std::cmp::Ordering;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Error, KeyRange, RangeAt, SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_proto::mvccpb::KeyValue;

use super::{Documents, Listing, ObjectFilter, Scope};
use crate::failure::from_client_error;
use crate::flags::READ_FLAGS;
use crate::output::{OutputFormat, PrintableReply};
use crate::run::keys;
use crate::run::revisions::{Moment, Past, explain, moment_from_flag};
use crate::settings::GlobalSettings;

pub(crate) async fn get(mut line: ParsedArgs) -> Result<(), CommandError> {
    let (request, mut scope) = request_and_scope(&line)?;
    let past = Past::from_flags(&line)?;
    let moment = match (request.revision, moment_from_flag(&line)?) {
        (0, moment) => moment,
        (revision, Moment::Latest) => Moment::Revision(revision),
        _ => return refuse("give either --rev or --at"),
    };
    let settings = GlobalSettings::allowing_yaml(&mut line, false).await?;
    if !settings.printer.is_yaml && !READ_FLAGS.iter().any(|it| line.is_flag_set(it)) {
        return keys::get_at_once(&line, &settings, &request).await;
    }
    let printer = keys::range_printer(&line, settings.printer)?;
    let mut documents = Documents::from_flags(&line, printer, &mut scope)?;
    let state = open(&settings, &past, &request, &scope, moment).await?;
    scope.resolve(std::slice::from_ref(&state)).await?;

    let mut pairs = Pairs::new(&state, &scope, &request);
    // The other formats are one response, whose header and count come with its keys.
    if printer.format != OutputFormat::Simple {
        let response = pairs.into_response(&state, &scope).await;
        let response = response.map_err(from_client_error)?;
        if response.count == 0 {
            scope.explain_empty_result(&[state]).await?;
        }
        return printer.print(&PrintableReply::Range(response));
    }
    while let Some(kvs) = pairs.next().await.map_err(from_client_error)? {
        match &mut documents {
            Some(documents) => drop(documents.print(&kvs)),
            None => printer.print(&PrintableReply::Range(RangeResponse {
                kvs,
                ..RangeResponse::default()
            }))?,
        }
    }
    if pairs.taken == 0 {
        scope.explain_empty_result(&[state]).await?;
    }
    documents.map_or(Ok(()), Documents::finish)
}

fn request_and_scope(line: &ParsedArgs) -> Result<(RangeRequest, Scope), CommandError> {
    let argument = line.arguments.first().map_or(&[][..], Vec::as_slice);
    let Some(filter) = ObjectFilter::from_flags(line, argument)? else {
        let request = keys::range_request_from_args(line)?;
        let range = KeyRange::between(request.key.clone(), request.range_end.clone());
        return Ok((request, Scope::Range(range)));
    };
    if line.arguments.len() > 1 || line.bool_flag("from-key") {
        return refuse("with --namespace or --kind, get takes at most one name or prefix");
    }
    Ok((
        keys::range_request_from_flags(line)?,
        Scope::Objects(filter),
    ))
}

async fn open(
    settings: &GlobalSettings,
    past: &Past,
    request: &RangeRequest,
    scope: &Scope,
    moment: Moment,
) -> Result<RangeAt, CommandError> {
    let revision = match moment {
        Moment::Latest => Some(0),
        Moment::Revision(revision) => Some(revision),
        Moment::Time(_) => None,
    };
    match revision.filter(|_| request.serializable && past.is_own_cluster()) {
        Some(revision) => {
            let client = settings.connect_with_response_timeout().await?;
            let opened = RangeAt::open_serializable(&client, scope.range(), revision).await;
            opened.map_err(|error| explain(error, revision))
        }
        None => past.open(settings, None, &scope.range(), moment).await,
    }
}

/// Applies the bounds, the order and the limit of a request to a listing. etcd would load every value of the range for
/// a bound or an order.
struct Pairs<'a> {
    listing: Listing,
    request: &'a RangeRequest,
    taken: usize,
    /// Whether the limit has left a pair out.
    has_more: bool,
}

impl<'a> Pairs<'a> {
    fn new(state: &RangeAt, scope: &Scope, request: &'a RangeRequest) -> Self {
        let has_values = !request.keys_only && !request.count_only;
        Self {
            listing: match has_values || request.sort_target() == SortTarget::Value {
                true => Listing::pairs(state, scope),
                false => Listing::keys(state, scope),
            },
            request,
            taken: 0,
            has_more: false,
        }
    }

    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        let request = self.request;
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit - self.taken,
        };
        let is_sorted =
            request.sort_order() == SortOrder::Descend || request.sort_target() != SortTarget::Key;
        let (mut pairs, mut has_dropped) = (Vec::new(), false);
        while !self.has_more
            && (pairs.is_empty() || is_sorted)
            && let Some(page) = self.listing.next().await?
        {
            pairs.extend(page.into_iter().filter(|it| is_within_bounds(request, it)));
            if is_sorted && pairs.len() / 2 > limit {
                keep_first(request, &mut pairs, limit);
                has_dropped = true;
            }
        }
        if is_sorted {
            pairs.sort_by(|one, other| compare(request, one, other));
        }
        self.has_more |= has_dropped || pairs.len() > limit;
        pairs.truncate(limit);
        self.taken += pairs.len();
        if request.keys_only {
            pairs.iter_mut().for_each(|pair| pair.value.clear());
        }
        Ok(Some(pairs).filter(|it| !it.is_empty()))
    }

    async fn into_response(
        mut self,
        state: &RangeAt,
        scope: &Scope,
    ) -> Result<RangeResponse, Error> {
        let mut kvs = Vec::new();
        while !self.request.count_only
            && let Some(page) = self.next().await?
        {
            kvs.extend(page);
        }
        // As in etcd, the count ignores the bounds and the limit.
        let KeyRange { key, range_end } = scope.range();
        let counting = RangeRequest {
            key,
            // For a filter, this request only fetches the header.
            range_end: scope.filter().map_or(range_end, |_| Default::default()),
            count_only: true,
            ..RangeRequest::default()
        };
        let mut response = state.range(counting).await?;
        if scope.filter().is_some() {
            response.count = 0;
            let mut keys = Listing::keys(state, scope);
            while let Some(page) = keys.next().await? {
                response.count += page.len() as i64;
            }
        }
        (response.kvs, response.more) = (kvs, self.has_more);
        Ok(response)
    }
}

/// Drops the pairs that can no longer be among the first `limit`, so that memory does not grow with the range.
fn keep_first(request: &RangeRequest, pairs: &mut Vec<KeyValue>, limit: usize) {
    pairs.sort_by(|one, other| compare(request, one, other));
    pairs.truncate(limit);
    for pair in pairs {
        // Both are slices of a page, which they would keep in memory.
        (pair.key, pair.value) = (pair.key.to_vec().into(), pair.value.to_vec().into());
    }
}

fn is_within_bounds(request: &RangeRequest, pair: &KeyValue) -> bool {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    is_within(
        pair.mod_revision,
        request.min_mod_revision,
        request.max_mod_revision,
    ) && is_within(
        pair.create_revision,
        request.min_create_revision,
        request.max_create_revision,
    )
}

fn compare(request: &RangeRequest, one: &KeyValue, other: &KeyValue) -> Ordering {
    let order = match request.sort_target() {
        SortTarget::Key => one.key.cmp(&other.key),
        SortTarget::Version => one.version.cmp(&other.version),
        SortTarget::Create => one.create_revision.cmp(&other.create_revision),
        SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
        SortTarget::Value => one.value.cmp(&other.value),
    };
    match request.sort_order() {
        SortOrder::Descend => order.reverse(),
        SortOrder::None | SortOrder::Ascend => order,
    }
}
