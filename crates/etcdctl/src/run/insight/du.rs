//! The `du` command.

use bytes::Bytes;
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, go};
use kvorum_client::{Client, Error, KeyRange, RangeAt, RangePages};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::folders::{Folders, UsageTally};
use kvorum_proto::kvorumpb::{
    PrefixQuota, QuotasRequest, QuotasResponse, UsageRequest, UsageResponse, UsageRow,
};

use super::du_objects::{Grouping, ObjectTally};
use super::members::{Connections, Target, is_unimplemented};
use super::u32_flag;
use crate::failure::from_client_error;
use crate::output::usage::{KnownSizes, Usage, UsageAdvice, UsagePrinter};
use crate::run::load_settings;
use crate::run::objects::{Listing, ObjectFilter, Scope};
use crate::run::revisions::{Moment, Past, moment_from_flag};
use crate::settings::GlobalSettings;

/// Kubernetes' API server writes this key before each compaction that it starts.
const KUBERNETES_COMPACTION_KEY: &str = "compact_rev_key";

/// What the user wants added up.
struct Question {
    /// The rule for folders, and the number of rows.
    request: UsageRequest,
    scope: Scope,
    /// `None` for folders.
    grouping: Option<Grouping>,
}

impl Question {
    fn from_flags(
        line: &ParsedArgs,
        argument: Vec<u8>,
        filter: Option<ObjectFilter>,
    ) -> Result<Self, CommandError> {
        let grouping = match line.string_flag("by").to_lowercase().as_str() {
            "" if line.is_flag_set("namespace") => Some(Grouping::Kind),
            "" if line.is_flag_set("kind") => Some(Grouping::Namespace),
            "" | "folder" => None,
            "namespace" | "namespaces" => Some(Grouping::Namespace),
            "kind" | "kinds" => Some(Grouping::Kind),
            other => {
                let other = go::quote(other.as_bytes());
                return refuse(format!(
                    "--by must be folder, namespace or kind, not {other}"
                ));
            }
        };
        if grouping.is_some() && (line.is_flag_set("depth") || line.is_flag_set("separator")) {
            return refuse("--depth and --separator need --by folder");
        }
        let (scope, prefix) = match (filter, grouping) {
            (None, None) => (Scope::Range(KeyRange::prefix(argument.clone())), argument),
            (filter, _) => {
                let filter = filter.map_or_else(|| ObjectFilter::new(&argument, &[], &[]), Ok)?;
                let prefix = filter.0.prefix().to_vec();
                (Scope::Objects(filter), prefix)
            }
        };
        let request = UsageRequest {
            prefix: prefix.into(),
            separator: line.bytes_flag("separator").into(),
            depth: u32_flag(line, "depth"),
            limit: u32_flag(line, "limit"),
            cursor: Bytes::new(),
        };
        Ok(Self {
            request,
            scope,
            grouping,
        })
    }

    fn object_tally(&self) -> Option<ObjectTally<'_>> {
        Some(ObjectTally::new(&self.scope.filter()?.0, self.grouping?))
    }
}

pub(crate) async fn du(mut line: ParsedArgs) -> Result<(), CommandError> {
    let argument = match line.arguments.as_slice() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return refuse("du takes one prefix, as in `du /app/`"),
    };
    let filter = ObjectFilter::from_flags(&line, &argument)?;
    let (past, moment) = (Past::from_flags(&line)?, moment_from_flag(&line)?);
    let settings = load_settings(&mut line).await?;
    let mut question = Question::from_flags(&line, argument, filter)?;
    let printer = UsagePrinter::new(settings.printer, question.grouping.map(Grouping::label))?;

    let is_present = past.is_own_cluster() && matches!(moment, Moment::Latest);
    let mut state = None;
    // A member's index needs no state, which a learner and a user with rights to only a part of the prefix cannot open.
    if !is_present
        || question
            .scope
            .filter()
            .is_some_and(ObjectFilter::has_custom_kinds)
    {
        state = Some(open(&settings, &past, &mut question.scope, moment).await?);
    }
    if is_present && let Some(usage) = ask_members(&settings, &question).await? {
        printer.print(&usage);
        if usage.rows.is_empty() {
            question.scope.explain_empty_present(&settings).await?;
        }
        return Ok(());
    }
    let state = match state {
        Some(state) => state,
        None => open(&settings, &past, &mut question.scope, moment).await?,
    };
    let has_values = match line.is_flag_set("scan") {
        true => line.bool_flag("scan"),
        false => question.scope.filter().is_some() || matches!(past, Past::Saved(..)),
    };
    // Each page of the present is read at the newest revision, so a compaction cannot end a long scan.
    let configure: fn(RangePages) -> RangePages = match (is_present, has_values) {
        (true, true) => RangePages::following_writes,
        (true, false) => |pages| pages.following_writes().keys_only(),
        (false, true) => |pages| pages,
        (false, false) => RangePages::keys_only,
    };
    let listing = Listing::start(&state, &question.scope, configure);
    let (rows, total) = add_up(listing, &question, has_values)
        .await
        .map_err(from_client_error)?;
    let (sizes, advice) = match (has_values, is_present) {
        (false, _) => (KnownSizes::None, UsageAdvice::Scan),
        (true, true) => (KnownSizes::Live, UsageAdvice::ServerHasNoHistory),
        (true, false) => (KnownSizes::Live, UsageAdvice::OneState(state.revision())),
    };
    if rows.is_empty() {
        question.scope.explain_empty_result(&[state]).await?;
    }
    printer.print(&Usage {
        rows,
        total,
        quotas: Vec::new(),
        sizes,
        advice,
    });
    Ok(())
}

async fn open(
    settings: &GlobalSettings,
    past: &Past,
    scope: &mut Scope,
    moment: Moment,
) -> Result<RangeAt, CommandError> {
    let state = past.open(settings, None, &scope.range(), moment).await?;
    scope.resolve(std::slice::from_ref(&state)).await?;
    Ok(state)
}

/// Returns `None` if the keys have to be downloaded.
async fn ask_members(
    settings: &GlobalSettings,
    question: &Question,
) -> Result<Option<Usage>, CommandError> {
    let request = &question.request;
    let ask = async |client: &Client| {
        let found = match (question.object_tally(), question.scope.filter()) {
            (Some(tally), _) => tally.ask_member(client, request).await?,
            (None, None) => Some(ask_for_folders(client, request.clone()).await?),
            // A member cannot leave keys out of its folders.
            (None, Some(_)) => None,
        };
        let Some(((rows, total), revision)) = found else {
            return Ok(None);
        };
        let advice = match total.history_bytes {
            0 => UsageAdvice::None,
            _ => advise_on_history(client, revision).await?,
        };
        Ok(Some(Usage {
            rows,
            total,
            quotas: ask_quotas(client, &request.prefix).await?,
            sizes: KnownSizes::LiveAndHistory,
            advice,
        }))
    };
    let mut members = Connections::open(Target::list(settings, &[])?);
    Ok(members.first_answer(ask).await?.flatten())
}

/// The largest rows, and the sum of all rows.
pub(super) type Rows = (Vec<UsageRow>, UsageRow);

/// Also returns the current revision.
async fn ask_for_folders(client: &Client, request: UsageRequest) -> Result<(Rows, i64), Error> {
    let mut tally = UsageTally::new(request.limit);
    let revision = scan_index(client, request, |step| tally.add_step(step)).await?;
    Ok((tally.into_largest(), revision))
}

/// Hands each step of a member's answer to `add`. Returns the current revision.
pub(super) async fn scan_index(
    client: &Client,
    mut request: UsageRequest,
    mut add: impl FnMut(&UsageResponse),
) -> Result<i64, Error> {
    loop {
        let step: UsageResponse = client
            .call_method("/kvorumpb.Insight/Usage", &request)
            .await?;
        add(&step);
        if step.cursor.is_empty() {
            return Ok(step.header.unwrap_or_default().revision);
        }
        request.cursor = step.cursor;
    }
}

async fn ask_quotas(client: &Client, prefix: &Bytes) -> Result<Vec<PrefixQuota>, Error> {
    let request = QuotasRequest {
        prefix: prefix.clone(),
    };
    match client
        .call_method("/kvorumpb.Insight/Quotas", &request)
        .await
    {
        Ok(QuotasResponse { quotas, .. }) => Ok(quotas),
        Err(error) if is_unimplemented(&error) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// A compaction by hand would free what Kubernetes frees within minutes anyway, and make its watchers list again.
async fn advise_on_history(client: &Client, revision: i64) -> Result<UsageAdvice, Error> {
    // The API server's first compaction comes five minutes after its start, but it creates this namespace at once.
    for key in [
        KUBERNETES_COMPACTION_KEY,
        "/registry/namespaces/kube-system",
    ] {
        let request = RangeRequest {
            count_only: true,
            // A learner answers no other reads.
            serializable: true,
            ..RangeRequest::for_key(key.into())
        };
        match client.range(&request).await {
            Ok(response) if response.count > 0 => return Ok(UsageAdvice::KubernetesCompacts),
            // A user who may not read the key still gets the sizes.
            Ok(_) | Err(Error::Status(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(UsageAdvice::Compact(revision))
}

async fn add_up(
    mut listing: Listing,
    question: &Question,
    has_values: bool,
) -> Result<Rows, Error> {
    let request = &question.request;
    let folders = Folders::new(request.separator.clone(), request.depth);
    let (mut tally, mut objects) = (UsageTally::new(request.limit), question.object_tally());
    while let Some(page) = listing.next().await? {
        for pair in page {
            let size = UsageRow {
                keys: 1,
                live_bytes: match has_values {
                    true => (pair.key.len() + pair.value.len()) as u64,
                    false => 0,
                },
                ..UsageRow::default()
            };
            match &mut objects {
                Some(objects) => objects.add(&pair.key, &size),
                None => tally.add(folders.folder_of(&pair.key, request.prefix.len()), &size),
            }
        }
    }
    Ok(match objects {
        Some(objects) => objects.into_largest(request.limit),
        None => tally.into_largest(),
    })
}
