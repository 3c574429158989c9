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
            let stored = failures.watch(Request::Log, metrics, put_log(&shared, name, records));
            Outcome::Log(stored.await.map(|()| name))
        }
        Action::PutBase => {
            let stored = failures.watch(Request::Base, metrics, put_base(&shared, &member));
            Outcome::Base(stored.await.flatten())
        }
        Action::Check(id, expected) => Outcome::Checked(
            (failures.watch(Request::Check, metrics, bucket.check(id, expected))).await,
        ),
        Action::ReadBack(id, objects) => {
            let read = bucket.read_back(id, &objects, || member.is_stopping());
            let reading = failures.watch(Request::Read, metrics, read).await;
            (metrics.backup_read_bytes).add(reading.map_or(0, |it| it.bytes));
            Outcome::ReadBack(reading)
        }
        Action::Survey(survey) => Outcome::Surveyed(
            (failures.watch(Request::Survey, metrics, bucket.survey(survey))).await,
        ),
        Action::CleanUp(cleanups) => {
            let done = failures.watch(Request::CleanUp, metrics, clean_up(settings, cleanups));
            Outcome::CleanedUp(done.await.is_some())
        }
    };
    if matches!(outcome, Outcome::Base(Some(_))) {
        save_uploads(&shared).await;
    }
    shared.with_shipper(|shipper, now| shipper.finish(outcome, now.moment));
}

/// An object counts only after this, so that a restarted member knows its size and its checksum.
async fn save_uploads(shared: &Arc<SharedBackup>) {
    let shared = Arc::clone(shared);
    let save = move || {
        let (settings, vfs) = (&shared.settings, &shared.vfs);
        (settings.uploads).write_unless_failing(vfs, settings.bucket.uploads());
    };
    let _ = tokio::task::spawn_blocking(save).await;
}

async fn put_log(shared: &Arc<SharedBackup>, name: ObjectName, records: Bytes) -> io::Result<()> {
    let settings = &shared.settings;
    let mut encoder = ObjectEncoder::new(
        name.object,
        Vec::with_capacity(records.len()),
        &settings.recipients,
    )?;
    for part in format::encode_log(&name, records) {
        encoder.append(&part)?;
    }
    let stored = Bytes::from(encoder.finish()?);
    settings.bucket.uploads().note_log(name, &stored);
    save_uploads(shared).await;
    settings.bucket.put(name, stored).await
}

/// A delete that is denied must not keep a chain from getting its marker.
async fn clean_up(settings: &BackupSettings, cleanups: Vec<Cleanup>) -> io::Result<()> {
    let mut result = Ok(());
    for cleanup in cleanups {
        result = result.and(settings.bucket.clean_up(cleanup).await);
    }
    result
}
