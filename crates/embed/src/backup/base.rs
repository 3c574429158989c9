//! Uploads a base. It is encoded on the thread `backup-base`, so that the log keeps flowing.

use std::cell::RefCell;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_backup::{ObjectName, Position, format};
use kvorum_backup_store::ObjectEncoder;
use kvorum_config::GoDuration;
use kvorum_member::backend::BackendExport;
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamEncoder};
use kvorum_runtime::{MemberHandle, YieldToWrites};
use tokio::sync::{mpsc, oneshot};
use tracing::info;

use super::shared::SharedBackup;

/// The smallest part that S3 accepts.
const PART_BYTES_MIN: u64 = 5 << 20;
/// S3 allows 10,000 parts. Segments also hold compacted records, so a base can be larger than the store.
const PARTS_PLANNED_MAX: u64 = 2_500;
/// The limit while clients write. At full speed, a base would fill a gigabit link that Raft needs too.
const BUSY_BYTES_PER_SECOND: f64 = 25e6;

/// A part, or `None` after the last one. A channel that merely closes must not complete the upload.
type NextPart = io::Result<Option<Bytes>>;

/// Returns the name of the stored base, or `None` if it is no longer wanted.
pub(super) async fn put_base(
    shared: &Arc<SharedBackup>,
    member: &MemberHandle,
) -> io::Result<Option<ObjectName>> {
    let started = Instant::now();
    let Ok((Some(name), state)) = capture_state(Arc::clone(shared), member).await else {
        return Ok(None);
    };
    // First, so that no export finds the new history without the record.
    let bucket = &shared.settings.bucket;
    shared.predecessors.record(bucket, name.chain).await?;
    let (sender, mut receiver) = mpsc::channel::<NextPart>(1);
    let (own_shared, member) = (Arc::clone(shared), member.clone());
    kvorum_threads::spawn("backup-base", move || {
        let result = encode_base(name, &state, &own_shared, &member, &sender);
        let _ = sender.blocking_send(result.map(|()| None));
    })?;
    let parts = futures_util::stream::poll_fn(move |context| {
        let closed = || Err(io::ErrorKind::BrokenPipe.into());
        receiver
            .poll_recv(context)
            .map(|next| next.unwrap_or_else(closed).transpose())
    });
    bucket.put_parts(name, parts).await?;
    info!(%name, took = %GoDuration::from(started.elapsed()), "uploaded a backup base");
    Ok(Some(name))
}

fn capture_state(
    shared: Arc<SharedBackup>,
    member: &MemberHandle,
) -> oneshot::Receiver<(Option<ObjectName>, BackendExport)> {
    let (sender, receiver) = oneshot::channel();
    member.inspect_core(move |core, _| {
        let state = core.applied_state();
        let position = Position::of_view(&state.read_view());
        let name =
            shared.with_shipper(|shipper, now| shipper.name_base(position, core.history(), now));
        let _ = sender.send((name, BackendExport::new(state)));
    });
    receiver
}

fn encode_base(
    name: ObjectName,
    state: &BackendExport,
    shared: &SharedBackup,
    member: &MemberHandle,
    parts: &mpsc::Sender<NextPart>,
) -> io::Result<()> {
    let pace = RefCell::new(YieldToWrites::new(member.shared_metrics()));
    let output = PartWriter {
        part: Vec::new(),
        part_bytes: PART_BYTES_MIN.max(member.keys_view().sizes().total_bytes / PARTS_PLANNED_MAX)
            as usize,
        send: |part| {
            parts
                .blocking_send(Ok(Some(part)))
                .map_err(|_| io::ErrorKind::BrokenPipe)?;
            pace.borrow_mut().restart_step();
            Ok(())
        },
    };
    let mut object = ObjectEncoder::new(name.object, output, &shared.settings.recipients)?;
    object.append(&format::encode_header(&name))?;
    let mut stream = SnapshotStreamEncoder::new(state);
    loop {
        // The captured state keeps merged segments on the disk.
        if member.is_disk_low() {
            return Err(io::Error::other("the member's disk is nearly full"));
        }
        let is_flushed = || shared.with_shipper(|shipper, _| shipper.is_flushed());
        if parts.is_closed()
            || member.condition().has_diverged()
            || (member.is_stopping() && is_flushed())
        {
            return Err(io::Error::other("the member has stopped shipping"));
        }
        let bytes = match stream.step().map_err(io::Error::other)? {
            SendStep::Read(_) => 0,
            SendStep::Bytes(bytes) => object.append(&bytes).map(|()| bytes.len())?,
            SendStep::End => return object.finish()?.send_part(),
        };
        let pause = Duration::from_secs_f64(bytes as f64 / BUSY_BYTES_PER_SECOND);
        pace.borrow_mut().sleep_at_least_if_writes_active(pause);
    }
}

/// Cuts its input into parts of equal size.
struct PartWriter<F: FnMut(Bytes) -> io::Result<()>> {
    part: Vec<u8>,
    part_bytes: usize,
    send: F,
}

impl<F: FnMut(Bytes) -> io::Result<()>> PartWriter<F> {
    fn send_part(&mut self) -> io::Result<()> {
        (self.send)(std::mem::take(&mut self.part).into())
    }
}

impl<F: FnMut(Bytes) -> io::Result<()>> Write for PartWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes {
            self.send_part()?;
        }
        let free = self.part_bytes - self.part.len();
        self.part.reserve_exact(free);
        self.part.write(&bytes[..bytes.len().min(free)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
