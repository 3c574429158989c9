//! Runs one action of the shipper and reports its outcome.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_backup::{Action, ObjectName, Outcome, format};
use kvorum_backup_store::ObjectEncoder;
use kvorum_runtime::MemberHandle;
use tracing::warn;

use super::base::put_base;
use super::settings::BackupSettings;
use super::shared::SharedBackup;

pub(super) async fn run_action(action: Action, shared: Arc<SharedBackup>, member: MemberHandle) {
    let settings = &shared.settings;
    let outcome = match action {
        Action::Confirm => {
            let view = member
                .wait_for_read_index()
                .await
                .ok()
                .map(|()| member.read_view());
            Outcome::Confirmed(view.map(|view| (view.applied, view.keys.sizes().in_use_bytes)))
        }
        Action::List(id) => {
            let chain = report_failure(
                &member,
                "list the chain",
                settings.bucket.list_recent(id).await,
            );
            chain.map_or(Outcome::ListingFailed, |chain| Outcome::listed(&chain))
        }
        Action::PutLog(name, records) => {
            let result = put_log(settings, name, records).await;
            Outcome::Log(report_failure(&member, "upload the log", result).map(|()| name))
        }
        Action::PutBase => {
            let result = put_base(&shared, &member).await;
            Outcome::Base(report_failure(&member, "upload a base", result).flatten())
        }
        Action::Sweep(sweep, bookmark) => {
            report_failure(
                &member,
                "write member/state/backup",
                settings.bookmark.write(bookmark),
            );
            let result = settings.bucket.sweep(sweep).await;
            let is_intact =
                report_failure(&member, "check the chain and delete old objects", result);
            Outcome::Swept {
                broken: (is_intact == Some(false)).then_some(sweep.chain),
            }
        }
    };
    shared.with_shipper(|shipper, now| shipper.finish(outcome, now.moment));
}

async fn put_log(settings: &BackupSettings, name: ObjectName, records: Bytes) -> io::Result<()> {
    let mut encoder = ObjectEncoder::new(
        name.object,
        Vec::with_capacity(records.len()),
        &settings.recipients,
    )?;
    for part in format::encode_log(&name, records) {
        encoder.append(&part)?;
    }
    settings.bucket.put(name, encoder.finish()?.into()).await
}

/// The shipper's retry delays limit the rate of these lines.
fn report_failure<T>(member: &MemberHandle, action: &str, result: io::Result<T>) -> Option<T> {
    if let Err(error) = &result {
        member.metrics().backup_failures.increment();
        warn!(action, %error, "backup request failed");
    }
    result.ok()
}
