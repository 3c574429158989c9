//! The `du` command.

use bytes::Bytes;
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Client, Error, KeyRange};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::folders::{Folders, UsageTally};
use kvorum_proto::kvorumpb::{
    PrefixQuota, QuotasRequest, QuotasResponse, UsageRequest, UsageResponse, UsageRow,
};
use prost::Message as _;

use super::members::{Connections, Target, is_unimplemented};
use super::{RESERVED_PREFIX, u32_flag};
use crate::failure::from_client_error;
use crate::output::insight::{InsightPrinter, KnownSizes};
use crate::run::load_settings;

/// etcd counts all remaining keys for each page, so pages grow until they are about this large.
const PAGE_BYTES: usize = 8 << 20;
const PAGE_KEYS_MIN: usize = 16;
const PAGE_KEYS_MAX: usize = 10_000;

pub(crate) async fn du(mut line: ParsedArgs) -> Result<(), CommandError> {
    let prefix = match line.arguments.as_slice() {
        [] => Bytes::new(),
        [prefix] => prefix.clone().into(),
        _ => return refuse("du takes one prefix, as in `du /app/`"),
    };
    let settings = load_settings(&mut line).await?;
    let printer = InsightPrinter::new(settings.printer)?;
    let request = UsageRequest {
        prefix,
        separator: line.bytes_flag("separator").into(),
        depth: u32_flag(&line, "depth"),
        limit: u32_flag(&line, "limit"),
        cursor: Bytes::new(),
    };
    let mut members = Connections::open(Target::list(&settings, &[])?);
    let ask = async |client: &Client| {
        Ok((
            ask_member(client, request.clone()).await?,
            ask_quotas(client, &request.prefix).await?,
        ))
    };
    let (tally, quotas, sizes) = match members.first_answer(ask).await? {
        Some(((tally, revision), quotas)) => {
            (tally, quotas, (KnownSizes::LiveAndHistory, revision))
        }
        None => {
            let sizes = if line.bool_flag("scan") {
                KnownSizes::Live
            } else {
                KnownSizes::None
            };
            let client = settings.connect_with_response_timeout().await?;
            (
                download_keys(&client, &request, sizes)
                    .await
                    .map_err(from_client_error)?,
                Vec::new(),
                (sizes, 0),
            )
        }
    };
    let (rows, total) = tally.into_largest();
    printer.print_usage(&rows, &total, &quotas, sizes);
    Ok(())
}

/// Also returns the current revision.
async fn ask_member(
    client: &Client,
    mut request: UsageRequest,
) -> Result<(UsageTally, i64), Error> {
    let mut tally = UsageTally::new(request.limit);
    loop {
        let step: UsageResponse = client
            .call_method("/kvorumpb.Insight/Usage", &request)
            .await?;
        tally.add_step(&step);
        if step.cursor.is_empty() {
            return Ok((tally, step.header.unwrap_or_default().revision));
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

/// Each page is read at the newest revision, so a compaction cannot end a long scan.
async fn download_keys(
    client: &Client,
    request: &UsageRequest,
    sizes: KnownSizes,
) -> Result<UsageTally, Error> {
    let folders = Folders::new(request.separator.clone(), request.depth);
    let KeyRange { key, range_end } = KeyRange::prefix(request.prefix.clone());
    let keys_only = sizes == KnownSizes::None;
    let mut range = RangeRequest {
        key,
        range_end,
        keys_only,
        limit: PAGE_KEYS_MIN as i64,
        ..RangeRequest::default()
    };
    let mut tally = UsageTally::new(request.limit);
    loop {
        let page = client.range(&range).await?;
        for kv in page
            .kvs
            .iter()
            .filter(|kv| !kv.key.starts_with(RESERVED_PREFIX))
        {
            let live_bytes = if keys_only {
                0
            } else {
                (kv.key.len() + kv.value.len()) as u64
            };
            let size = UsageRow {
                keys: 1,
                live_bytes,
                ..UsageRow::default()
            };
            tally.add(folders.folder_of(&kv.key, request.prefix.len()), &size);
        }
        match page.kvs.last() {
            // The next page may go to a Kvorum member, which would refuse a reserved key.
            Some(last) if page.more && !last.key.starts_with(RESERVED_PREFIX) => {
                range.key = [&last.key[..], &[0]].concat().into();
            }
            _ => return Ok(tally),
        }
        let fitting = page.kvs.len() * PAGE_BYTES / page.encoded_len();
        range.limit = fitting
            .min(2 * page.kvs.len())
            .clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX) as i64;
    }
}
