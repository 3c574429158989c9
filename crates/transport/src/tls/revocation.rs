//! Certificate revocation lists (CRLs). As in etcd, only serial numbers are compared.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use kvorum_net::Problem;
use kvorum_net::files::{Reloadable, read_revoked_serials};
use kvorum_net::x509::Serial;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tracing::warn;

use super::TlsError;

/// How often an open connection compares its client's certificates with the revocation list.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The serial numbers in a CRL file, reloaded when it changes.
#[derive(Clone, Debug)]
pub(super) struct RevocationList(Arc<Reloadable<BTreeSet<Serial>>>);

/// Ends a connection whose certificate is revoked after the handshake. gRPC clients stay connected for months.
pub(crate) struct PeriodicRevocationCheck {
    list: RevocationList,
    serials: Vec<Serial>,
    address: String,
    timer: Interval,
    is_revoked: bool,
}

impl RevocationList {
    /// Reads one revocation list in DER, or several in PEM.
    ///
    /// # Errors
    /// The file cannot be read or is malformed.
    pub(super) fn open(file: &Path) -> Result<Self, TlsError> {
        let file = file.to_owned();
        let serials = Reloadable::new(vec![file.clone()], move || read_revoked_serials(&file))?;
        Ok(Self(Arc::new(serials)))
    }

    /// Checks the certificates of a new connection from `address` against the revocation list.
    ///
    /// # Errors
    /// etcd's text for a revoked certificate.
    pub(super) fn check_and_monitor_connection(
        &self,
        serials: Vec<Serial>,
        address: &str,
    ) -> Result<PeriodicRevocationCheck, Problem> {
        self.ensure_not_revoked(&serials)
            .map_err(|cause| Problem::new(cause, "give the client a new certificate"))?;
        let mut timer = interval_at(Instant::now() + RECHECK_INTERVAL, RECHECK_INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(PeriodicRevocationCheck {
            list: self.clone(),
            serials,
            address: address.to_owned(),
            timer,
            is_revoked: false,
        })
    }

    fn ensure_not_revoked(&self, serials: &[Serial]) -> Result<(), String> {
        let revoked = self.0.get_or_reload();
        let Some(serial) = serials.iter().find(|serial| revoked.contains(*serial)) else {
            return Ok(());
        };
        let hex: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
        Err(format!("transport: certificate serial {hex} revoked"))
    }
}

impl PeriodicRevocationCheck {
    /// Repeats the certificate revocation check if it is due, and has the task woken for the next one.
    ///
    /// # Errors
    /// A certificate is revoked.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.is_revoked {
            if self.timer.poll_tick(cx).is_pending() {
                return Ok(());
            }
            if let Err(error) = self.list.ensure_not_revoked(&self.serials) {
                warn!(
                    "remote-addr" = self.address,
                    error, "closing connection with a revoked certificate"
                );
                self.is_revoked = true;
            }
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}
