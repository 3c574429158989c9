//! Opens an earlier state: of this cluster, of another, or in a snapshot or backup.

use std::sync::Arc;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::{Client, Error, KeyRange, RangeAt, RangeSource};
use kvorum_etcdutl::{LiveCluster, OTHER_CLUSTER, SavedKeys, SavedMoment};
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvorum_proto::ids::{ClusterId, MemberId};

use crate::failure::from_client_error;
use crate::run::insight::revision_at;
use crate::run::moments::{parse_revision, parse_typed_time};
use crate::settings::{GlobalSettings, endpoints_in_flag};

/// `journalctl -o short-unix` prints this many digits before the point.
const UNIX_SECONDS_DIGITS: usize = 10;

pub(crate) type Moment = SavedMoment;

/// Reads a revision, or else a time.
pub(crate) fn parse_moment(text: &[u8]) -> Result<Moment, CommandError> {
    // Every time has a space or a colon in it, begins with `@`, or is a date, a fraction or a word of its own.
    let word = text.trim_ascii();
    let is_time = word.iter().any(|it| b" :@/".contains(it))
        || word.iter().skip(1).any(|it| *it == b'-')
        || [&b"now"[..], b"yesterday"].contains(&&word.to_ascii_lowercase()[..])
        || word.get(UNIX_SECONDS_DIGITS) == Some(&b'.')
        || word.ends_with(b"ago");
    match is_time {
        true => parse_typed_time(text).map(Moment::Time),
        false => parse_revision(text).map(Moment::Revision),
    }
}

/// Reads `--at`.
pub(crate) fn moment_from_flag(line: &ParsedArgs) -> Result<Moment, CommandError> {
    match line.is_flag_set("at") {
        true => parse_moment(&line.bytes_flag("at")),
        false => Ok(Moment::Latest),
    }
}

/// Where the earlier state is.
pub(crate) enum Past {
    OwnCluster,
    OtherCluster(Vec<String>),
    /// A path or URL, and the command line, which has `--identity` and `--chain`.
    Saved(Vec<u8>, Box<ParsedArgs>),
}

struct SavedRange(SavedKeys);

impl RangeSource for SavedRange {
    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, String> {
        self.0.range(request)
    }

    fn oldest_revision(&self) -> i64 {
        self.0.oldest_revision()
    }
}

impl Past {
    pub(crate) fn from_flags(line: &ParsedArgs) -> Result<Self, CommandError> {
        match (line.is_flag_set("from"), line.is_flag_set("from-endpoints")) {
            (true, true) => refuse("give either --from or --from-endpoints"),
            (true, false) => Self::saved(line, "from"),
            (false, _)
                if (line.is_flag_set("identity") || line.is_flag_set("chain"))
                    && !line.is_flag_set("new-from") =>
            {
                refuse("--identity and --chain need --from")
            }
            (false, true) => match endpoints_in_flag(line, "from-endpoints") {
                endpoints if endpoints.iter().all(String::is_empty) => {
                    refuse("--from-endpoints is empty")
                }
                endpoints => Ok(Self::OtherCluster(endpoints)),
            },
            (false, false) => Ok(Self::OwnCluster),
        }
    }

    /// The saved state that a flag names.
    pub(super) fn saved(line: &ParsedArgs, flag: &str) -> Result<Self, CommandError> {
        match line.bytes_flag(flag) {
            source if source.is_empty() => refuse(format!("--{flag} is empty")),
            source => Ok(Self::Saved(source, Box::new(line.clone()))),
        }
    }

    pub(crate) fn is_own_cluster(&self) -> bool {
        matches!(self, Self::OwnCluster)
    }

    /// Ranges of the own cluster must share `own`, which tells a diff that equal revisions mean equal values. A saved
    /// state that is opened with `own` must come from that cluster, unless the command has `--other-cluster`.
    pub(crate) async fn open(
        &self,
        settings: &GlobalSettings,
        own: Option<&Client>,
        range: &KeyRange,
        moment: Moment,
    ) -> Result<RangeAt, CommandError> {
        let (settings, client) = match self {
            Self::Saved(source, line) => {
                let live = match own.filter(|_| !line.bool_flag(OTHER_CLUSTER.name)) {
                    Some(client) => Some(identify(client, range).await.map_err(from_client_error)?),
                    None => None,
                };
                return open_saved(source, line, range, moment, live).await;
            }
            Self::OwnCluster => (settings.clone(), own.cloned()),
            Self::OtherCluster(endpoints) => (settings.for_endpoints(endpoints.clone()), None),
        };
        let client = match client {
            Some(client) => client,
            None => settings.connect_with_response_timeout().await?,
        };
        let revision = match moment {
            Moment::Latest => 0,
            Moment::Revision(revision) => revision,
            Moment::Time(time) => revision_at(&settings, time).await?,
        };
        let opened = RangeAt::open(&client, range.clone(), revision).await;
        opened.map_err(|error| explain(error, revision))
    }
}

/// Needs only the permission to read `range`.
async fn identify(client: &Client, range: &KeyRange) -> Result<LiveCluster, Error> {
    let request = RangeRequest {
        count_only: true,
        ..RangeRequest::for_key(range.key.clone())
    };
    let header = client.range(&request).await?.header.unwrap_or_default();
    let members = client.member_list(false).await.unwrap_or_default().members;
    Ok(LiveCluster {
        id: ClusterId(header.cluster_id),
        members: members.iter().map(|it| MemberId(it.id)).collect(),
    })
}

async fn open_saved(
    source: &[u8],
    line: &ParsedArgs,
    range: &KeyRange,
    moment: Moment,
    live: Option<LiveCluster>,
) -> Result<RangeAt, CommandError> {
    let revision = match moment {
        Moment::Revision(revision) => revision,
        Moment::Latest | Moment::Time(_) => 0,
    };
    let (source, line) = (source.to_vec(), line.clone());
    let wanted = (range.key.clone(), range.range_end.clone());
    let loading = tokio::task::spawn_blocking(move || {
        SavedKeys::load(&source, wanted, moment, &line, live.as_ref())
    });
    let keys = loading
        .await
        .map_err(|error| CommandError::error(error.to_string()))??;
    let opened = RangeAt::of_source(Arc::new(SavedRange(keys)), range.clone(), revision).await;
    opened.map_err(from_client_error)
}

pub(crate) fn explain(error: Error, revision: i64) -> CommandError {
    match error.status().map(|status| status.message.as_str()) {
        Some("etcdserver: mvcc: required revision has been compacted") => {
            CommandError::error(format!(
                "revision {revision} has been compacted\nUse a later one, or name a snapshot or backup in --from."
            ))
        }
        Some("etcdserver: mvcc: required revision is a future revision") => {
            CommandError::error(format!("revision {revision} does not exist yet"))
        }
        _ => from_client_error(error),
    }
}
