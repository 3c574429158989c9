//! Applies `--kvorum-quota-file`: reloads it, measures the use of its prefixes, and checks writes against them.

use std::io;
use std::path::PathBuf;
use std::sync::{MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use kvorum_config::{Config, read_quota_file};
use kvorum_member::prefix_quota::PrefixQuotas;
use kvorum_metrics::Metrics;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::kvorumpb::PrefixQuota;
use kvorum_threads::Mutex;
use kvorum_transport::{Code, Status};
use tokio::sync::watch;
use tracing::{info, warn};

use super::MemberHandle;
use crate::errors::stop_on_damage;
use crate::peer::prefix_limits::{Lenders, PrefixLimits};

/// Writes through other members count after this time at the latest.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// A changed file is applied once two reads in a row agree, so that one that is being written lifts no limit.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The limits with their use, as writes see them. Unset until there are any.
#[derive(Default)]
pub(crate) struct SharedPrefixQuotas(OnceLock<Mutex<PrefixQuotas>>);

impl SharedPrefixQuotas {
    fn lock(&self) -> Option<MutexGuard<'_, PrefixQuotas>> {
        Some(self.0.get()?.lock())
    }
}

impl MemberHandle {
    /// Counts a client's write against the limits of its prefixes.
    ///
    /// # Errors
    /// `ResourceExhausted` if it would exceed one.
    #[inline]
    pub(super) fn admit_to_prefix_quotas(&self, request: &Payload) -> Result<(), Status> {
        let Some(mut quotas) = self.shared_prefix_quotas().lock() else {
            return Ok(());
        };
        let admitted = self.with_read_view(|view| quotas.admit(request, &view.keys));
        admitted.map_err(|exceeded| {
            self.metrics().prefix_quota_refused.increment();
            Status::new(Code::ResourceExhausted, exceeded.to_string())
        })
    }

    /// The limits for a peer, or `None` until they are in force.
    pub(crate) fn prefix_limits(&self) -> Option<PrefixLimits> {
        let without_use = |row: &PrefixQuota| PrefixQuota {
            bytes: 0,
            keys: 0,
            ..row.clone()
        };
        let rows = self
            .shared_prefix_quotas()
            .lock()?
            .rows()
            .map(without_use)
            .collect();
        Some(PrefixLimits { rows })
    }

    /// The rows of `--kvorum-quota-file`, with their use.
    #[must_use]
    pub fn prefix_quotas(&self) -> Vec<PrefixQuota> {
        let quotas = self.shared_prefix_quotas().lock();
        quotas.map_or_else(Vec::new, |quotas| quotas.rows().cloned().collect())
    }
}

/// Puts the file's limits into force, and keeps them current. Without the flag, it does that with the limits of a peer.
///
/// # Errors
/// The file is invalid, or the thread cannot be started.
pub async fn enforce_quota_file(member: &MemberHandle, config: &Config) -> io::Result<()> {
    let requires_certificates = config.requires_client_certificates();
    if config.kvorum_quota_file.is_empty() {
        return borrow_limits(member, requires_certificates).await;
    }
    let path = PathBuf::from(&config.kvorum_quota_file);
    let rows = read_quota_file(&path).map_err(io::Error::other)?;
    info!(path = %path.display(), prefixes = rows.len(), "loaded the quota file");
    QuotaKeeper::start(member, LimitSource::File(path), rows, requires_certificates)
}

/// Asks the peers once before the first client, and then in the background. The keeper starts with the first limits.
async fn borrow_limits(member: &MemberHandle, requires_certificates: bool) -> io::Result<()> {
    let Some(links) = member
        .peer_links()
        .filter(|_| !member.is_on_trial())
        .cloned()
    else {
        return Ok(());
    };
    let (member, mut lenders) = (member.clone(), Lenders::default());
    let (sender, receiver) = watch::channel(Vec::new());
    let mut unused_source = Some(LimitSource::Peer(receiver));
    let mut pass_on = move |member: &MemberHandle, rows: Vec<PrefixQuota>| {
        if sender.send_replace(rows.clone()) != rows {
            info!(
                prefixes = rows.len(),
                "took the limits of a peer's quota file, because this member has none"
            );
        }
        let source = unused_source.take_if(|_| !rows.is_empty());
        source.map_or(Ok(()), |source| {
            QuotaKeeper::start(member, source, rows, requires_certificates)
        })
    };
    pass_on(&member, lenders.refresh(&links).await)?;
    tokio::spawn(async move {
        while !member.is_stopping() {
            // Neither a peer's restart nor a change of its file has a signal.
            tokio::time::sleep(RELOAD_INTERVAL).await;
            if let Err(error) = pass_on(&member, lenders.refresh(&links).await) {
                warn!(%error, "cannot enforce the limits of a peer's quota file");
            }
        }
    });
    Ok(())
}

enum LimitSource {
    File(PathBuf),
    Peer(watch::Receiver<Vec<PrefixQuota>>),
}

struct QuotaKeeper {
    member: MemberHandle,
    source: LimitSource,
    /// As measured, without the writes that were admitted since.
    quotas: PrefixQuotas,
    last_read: Result<Vec<PrefixQuota>, String>,
    /// The content that was last applied or reported.
    handled: Result<Vec<PrefixQuota>, String>,
    requires_certificates: bool,
    /// Whether the metrics have numbers in place of the prefixes.
    hides_prefixes: bool,
}

impl QuotaKeeper {
    fn start(
        member: &MemberHandle,
        source: LimitSource,
        rows: Vec<PrefixQuota>,
        requires_certificates: bool,
    ) -> io::Result<()> {
        let mut keeper = Self {
            member: member.clone(),
            source,
            quotas: PrefixQuotas::new(rows.clone()),
            last_read: Ok(rows.clone()),
            handled: Ok(rows),
            requires_certificates,
            hides_prefixes: false,
        };
        // A restart must not let a full prefix grow, so this comes before the first client.
        keeper.measure();
        let _ = member
            .shared_prefix_quotas()
            .0
            .set(Mutex::new(keeper.quotas.clone()));
        kvorum_threads::spawn("quota", move || keeper.run()).map(drop)
    }

    fn run(mut self) {
        let mut next_reload = Instant::now() + RELOAD_INTERVAL;
        while !self.member.is_stopping() && !kvorum_threads::is_stopping() {
            kvorum_threads::sleep(MEASURE_INTERVAL);
            if Instant::now() >= next_reload {
                next_reload = Instant::now() + RELOAD_INTERVAL;
                self.reload_if_changed();
            }
            self.measure();
        }
    }

    fn reload_if_changed(&mut self) {
        let read = match &self.source {
            LimitSource::File(path) => read_quota_file(path).map_err(|error| error.to_string()),
            LimitSource::Peer(rows) => Ok(rows.borrow().clone()),
        };
        if std::mem::replace(&mut self.last_read, read.clone()) != read || self.handled == read {
            return;
        }
        let metrics = self.member.metrics();
        metrics.quota_file_invalid.set(f64::from(read.is_err()));
        match &read {
            Ok(rows) => {
                if let LimitSource::File(path) = &self.source {
                    info!(path = %path.display(), prefixes = rows.len(), "reloaded the quota file");
                }
                self.quotas = PrefixQuotas::new(rows.clone());
                metrics.prefix_quota_used.clear();
                metrics.prefix_quota_limit.clear();
            }
            Err(error) => warn!(
                error,
                "cannot reload the quota file; the previous limits stay in force"
            ),
        }
        self.handled = read;
    }

    fn measure(&mut self) {
        let has_changed = self.quotas.measure(&self.member.keys_view());
        let has_changed = has_changed.unwrap_or_else(|damage| stop_on_damage(damage));
        // Anyone may read the metrics, so they name prefixes only while anyone may read the keys.
        let hides = self.requires_certificates || self.member.is_auth_enabled();
        let metrics = self.member.metrics();
        let has_new_labels = std::mem::replace(&mut self.hides_prefixes, hides) != hides;
        if has_new_labels {
            metrics.prefix_quota_used.clear();
            metrics.prefix_quota_limit.clear();
        }
        if has_changed || has_new_labels {
            update_metrics(metrics, &self.quotas, hides);
        }
        // Also without a change, because an admitted write may have failed.
        if let Some(mut shared) = self.member.shared_prefix_quotas().lock() {
            shared.adopt(&self.quotas);
        }
    }
}

fn update_metrics(metrics: &Metrics, quotas: &PrefixQuotas, hides_prefixes: bool) {
    for (row, number) in quotas.rows().zip(1..) {
        let prefix = match hides_prefixes {
            true => format!("#{number}").into(),
            false => String::from_utf8_lossy(&row.prefix),
        };
        for (resource, used, limit) in [
            ("bytes", row.bytes, row.bytes_max),
            ("keys", row.keys, row.keys_max),
        ] {
            let Some(limit) = limit else { continue };
            metrics
                .prefix_quota_used
                .with_labels(&[&prefix, resource])
                .set(used as f64);
            metrics
                .prefix_quota_limit
                .with_labels(&[&prefix, resource])
                .set(limit as f64);
        }
    }
}
