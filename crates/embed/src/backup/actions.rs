//! Runs one action of the shipper and reports its outcome.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_backup::{Action, Cleanup, Marker, ObjectName, Outcome, format};
use kvorum_backup_store::ObjectEncoder;
use kvorum_runtime::MemberHandle;

use super::base::put_base;
use super::failures::Request;
use super::settings::BackupSettings;
use super::shared::SharedBackup;

pub(super) async fn run_action(action: Action, shared: Arc<SharedBackup>, member: MemberHandle) {
    let (settings, failures) = (&shared.settings, &shared.failures);
    let (bucket, metrics) = (&settings.bucket, member.metrics());
    let outcome = match action {
        Action::Confirm => {
            let view = member
                .wait_for_read_index()
                .await
                .ok()
                .map(|()| member.read_view());
            Outcome::Confirmed(view.map(|view| (view.applied, view.keys.sizes().in_use_bytes)))
        }
        Action::Save(bookmark) => {
            let shared = Arc::clone(&shared);
            let save = tokio::task::spawn_blocking(move || {
                let (settings, vfs) = (&shared.settings, &shared.vfs);
                settings.bookmark.write(vfs, &bookmark)?;
                settings.uploads.write(vfs, settings.bucket.uploads())
            });
            let saved = failures.watch(Request::Save, metrics, async { save.await? });
            Outcome::Saved(saved.await.is_some())
        }
        Action::List(id) => Outcome::Listed(
            (failures.watch(Request::Check, metrics, bucket.list_to_continue(id))).await,
        ),
        Action::Claim(id, run) => {
            let put = bucket.put_marker(id, Marker::Claim(run));
            Outcome::Claimed(failures.watch(Request::Log, metrics, put).await.is_some())
        }
        Action::PutLog(name, records) => {
            let stored = failures.watch(Request::Log, metrics, put_log(settings, name, records));
            Outcome::Log(stored.await.map(|()| name))
        }
        Action::PutBase => {
            let stored = failures.watch(Request::Base, metrics, put_base(&shared, &member));
            Outcome::Base(stored.await.flatten())
        }
        Action::Check(id, expected) => Outcome::Checked(
            (failures.watch(Request::Check, metrics, bucket.check(id, expected))).await,
        ),
        Action::Survey(survey) => Outcome::Surveyed(
            (failures.watch(Request::Survey, metrics, bucket.survey(survey))).await,
        ),
        Action::CleanUp(cleanups) => {
            let done = failures.watch(Request::CleanUp, metrics, clean_up(settings, cleanups));
            Outcome::CleanedUp(done.await.is_some())
        }
    };
    if matches!(outcome, Outcome::Log(Some(_)) | Outcome::Base(Some(_))) {
        let shared = Arc::clone(&shared);
        let save = move || {
            let (settings, vfs) = (&shared.settings, &shared.vfs);
            settings
                .uploads
                .write_unless_failing(vfs, settings.bucket.uploads());
        };
        // Before the object counts, so that a restart knows its size.
        let _ = tokio::task::spawn_blocking(save).await;
    }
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

/// A delete that is denied must not keep a chain from getting its marker.
async fn clean_up(settings: &BackupSettings, cleanups: Vec<Cleanup>) -> io::Result<()> {
    let mut result = Ok(());
    for cleanup in cleanups {
        result = result.and(settings.bucket.clean_up(cleanup).await);
    }
    result
}
