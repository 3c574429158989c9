//! `make-mirror`: copies keys to another cluster and keeps them in sync.
//!
//! All writes to the destination are idempotent and are retried, so mirroring survives a restart of either
//! cluster.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/make_mirror_command.go`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvorum_cli::failure::refuse;
use kvorum_cli::progress::ProgressBar;
use kvorum_cli::{CommandError, ParsedArgs, input, print_text};
use kvorum_client::{Client, Error, Mirror, Operation, Txn};
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, WatchResponse};
use kvorum_proto::mvccpb::event::EventType;
use kvorum_proto::mvccpb::{Event, KeyValue};
use tokio::task::JoinSet;

use super::load_settings;
use crate::failure::from_client_error;
use crate::settings::{ClientTlsFlags, password_credentials};

/// How often `make-mirror` prints the number of mirrored keys.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of concurrent puts during the initial copy.
const PUTS_MAX: usize = 64;

pub(crate) async fn make_mirror(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [destination] = &line.exact_arguments("make-mirror takes one destination argument")?;
    let destination = input::require_utf8("destination", destination)?;
    let dest_prefix = line.bytes_flag("dest-prefix");
    let no_dest_prefix = line.bool_flag("no-dest-prefix");
    let max_operations = usize::try_from(line.uint_flag("max-txn-ops"));
    let max_operations =
        max_operations.map_err(|_| CommandError::bad_feature("--max-txn-ops is too large"))?;
    let name = line.string_flag("dest-user");
    let password = line.string_flag("dest-password");
    let credentials = password_credentials(&name, &password, "Destination Password: ").await?;
    let mut tls_flags = ClientTlsFlags::default();
    tls_flags.options.ca_file = line.optional_path_flag("dest-cacert");
    tls_flags.options.cert_file = line.optional_path_flag("dest-cert");
    tls_flags.options.key_file = line.optional_path_flag("dest-key");
    tls_flags.insecure = line.bool_flag("dest-insecure-transport");
    let settings = load_settings(&mut line).await?;
    if no_dest_prefix && !dest_prefix.is_empty() {
        let text =
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return refuse(text);
    }
    let dest_client = settings
        .connect_to_other_cluster(&destination, &tls_flags, credentials)
        .await?;
    let source_client = settings.connect_without_timeout().await?;
    for client in [&dest_client, &source_client] {
        settings.wait_for_service(client).await?;
        settings.warn_while_disconnected(client);
    }
    let prefix = line.bytes_flag("prefix");
    let dest_prefix = match no_dest_prefix || !dest_prefix.is_empty() {
        true => dest_prefix,
        false => prefix.clone(),
    };
    let writer = MirrorWriter {
        destination: dest_client.with_write_retries().for_transfers(),
        prefix: prefix.clone().into(),
        dest_prefix: dest_prefix.into(),
        max_operations,
        total: Arc::default(),
    };
    let total = Arc::clone(&writer.total);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            print_text(&format!("{}\n", total.load(Ordering::Relaxed)));
        }
    });
    let mirror = match line.int_flag("rev") {
        ..=1 => Mirror::new(&source_client, prefix),
        revision => Mirror::changes_from(&source_client, prefix, revision),
    };
    let Err(error) = writer.copy_and_follow_changes(mirror).await;
    Err(from_client_error(error))
}

/// Writes mirrored keys to the destination cluster.
struct MirrorWriter {
    destination: Client,
    prefix: Bytes,
    /// Replaces `prefix` in the destination.
    dest_prefix: Bytes,
    /// Maximum operations per transaction; 0 means unlimited.
    max_operations: usize,
    /// Number of puts and deletes mirrored so far.
    total: Arc<AtomicU64>,
}

impl MirrorWriter {
    async fn copy_and_follow_changes(
        &self,
        mut mirror: Mirror,
    ) -> Result<std::convert::Infallible, Error> {
        let mut bar = None;
        while let Some(page) = mirror.next_page().await? {
            let bar =
                bar.get_or_insert_with(|| ProgressBar::new("Copying", "keys", mirror.count()));
            self.put_page_to_destination(page).await?;
            bar.set_position(self.total.load(Ordering::Relaxed));
        }
        drop(bar);
        let mut changes = mirror.changes().await?;
        while let Some(response) = changes.next().await? {
            self.apply_events_to_destination(response).await?;
        }
        Err(Error::Protocol(
            "make-mirror's watch on the source cluster ended without a reason",
        ))
    }

    /// Writes a page of keys to the destination cluster. Order does not matter, so the puts run concurrently.
    async fn put_page_to_destination(&self, page: Vec<KeyValue>) -> Result<(), Error> {
        const CRASHED: &str =
            "make-mirror's task that writes to the destination panicked or was canceled";
        let (mut page, mut puts) = (page.into_iter(), JoinSet::new());
        loop {
            for kv in page.by_ref().take(PUTS_MAX - puts.len()) {
                let (destination, put) = (self.destination.clone(), self.put_request(&kv));
                puts.spawn(async move { destination.put(&put).await.map(drop) });
            }
            let Some(put) = puts.join_next().await else {
                return Ok(());
            };
            put.map_err(|_| Error::Protocol(CRASHED))??;
            self.total.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Applies each revision's events in one transaction, split at `max_operations`.
    async fn apply_events_to_destination(&self, response: WatchResponse) -> Result<(), Error> {
        let mut operations = Vec::new();
        let mut revision = 0;
        for event in &response.events {
            let next = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let is_full = operations.len() == self.max_operations && self.max_operations > 0;
            if is_full || next > revision && revision != 0 {
                self.commit_txn(std::mem::take(&mut operations)).await?;
            }
            revision = next;
            operations.push(self.event_to_operation(event));
            self.total.fetch_add(1, Ordering::Relaxed);
        }
        self.commit_txn(operations).await
    }

    async fn commit_txn(&self, operations: Vec<Operation>) -> Result<(), Error> {
        if operations.is_empty() {
            return Ok(());
        }
        let txn = operations.into_iter().fold(Txn::new(), Txn::and_then);
        self.destination.txn(&txn.build()).await.map(drop)
    }

    fn event_to_operation(&self, event: &Event) -> Operation {
        let kv = event.kv.clone().unwrap_or_default();
        match event.r#type() {
            EventType::Put => self.put_request(&kv).into(),
            EventType::Delete => DeleteRangeRequest::for_key(self.destination_key(&kv.key)).into(),
        }
    }

    fn put_request(&self, kv: &KeyValue) -> PutRequest {
        PutRequest::for_key(self.destination_key(&kv.key), kv.value.clone())
    }

    fn destination_key(&self, key: &Bytes) -> Bytes {
        match key.strip_prefix(self.prefix.as_ref()) {
            Some(rest) if self.prefix != self.dest_prefix => {
                [&self.dest_prefix, rest].concat().into()
            }
            _ => key.clone(),
        }
    }
}
