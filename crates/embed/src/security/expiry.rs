//! Reports how long the certificates remain valid, as a metric and as a warning in the log.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use kvorum_metrics::Metrics;
use kvorum_transport::CertificateExpiryTracker;
use tracing::warn;

/// How often the certificate files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A certificate with fewer days left triggers an expiry warning once a day.
const EXPIRY_WARNING_DAYS: i64 = 30;
const DAY_SECONDS: f64 = 86_400.0;

/// Warns about expiring certificates for as long as the member runs.
pub(crate) async fn monitor_certificate_expiry(
    mut files: Vec<CertificateExpiryTracker>,
    metrics: Arc<Metrics>,
) {
    if files.is_empty() {
        return;
    }
    // Client and peer ports often use the same certificate files.
    files.sort_by(|a, b| a.path().cmp(b.path()));
    files.dedup_by(|a, b| a.path() == b.path());
    let mut last_days = vec![None; files.len()];
    loop {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        for (file, last_days) in files.iter().zip(&mut last_days) {
            let Some(not_after) = file.not_after() else {
                continue;
            };
            let path = file.path().display().to_string();
            let days = (not_after as f64 - now) / DAY_SECONDS;
            metrics.certificate_expiry.with_labels(&[&path]).set(days);
            let days = days.floor() as i64;
            if last_days.replace(days) == Some(days) {
                continue;
            }
            if days < 0 {
                warn!(path, "TLS certificate has expired; replace the file");
            } else if days < EXPIRY_WARNING_DAYS {
                warn!(
                    path,
                    "days-left" = days,
                    "TLS certificate expires soon; replace the file"
                );
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
