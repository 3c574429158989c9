//! Decides whether saved keys may stand for the past of a running cluster.
//!
//! With another cluster's keys, `undo` would delete the real ones and put in the others.

use std::collections::BTreeSet;

use kvorum_cli::{CommandError, print_stderr};
use kvorum_proto::ids::{ClusterId, MemberId};

/// The running cluster that saved keys are compared with.
#[derive(Clone, Debug)]
pub struct LiveCluster {
    /// Its ID.
    pub id: ClusterId,
    /// Its members; empty if it does not tell.
    pub members: BTreeSet<MemberId>,
}

/// What a source says about the cluster that it comes from.
pub(super) enum Origin {
    /// That cluster, and all whose past the source has.
    Cluster(ClusterId, BTreeSet<ClusterId>),
    /// A snapshot has no cluster ID, only the members.
    Members(BTreeSet<MemberId>),
}

impl Origin {
    /// Refuses a source that is proven to be another cluster's, and warns of one that looks so.
    pub(super) fn check(&self, live: Option<&LiveCluster>) -> Result<(), CommandError> {
        let Some(LiveCluster { id, members }) = live else {
            return Ok(());
        };
        match self {
            Self::Cluster(saved, heirs) if !heirs.contains(id) => {
                Err(CommandError::error(format!(
                    "the saved keys are from cluster {saved}, but the endpoints belong to cluster {id}\n\
                 Check --from and --endpoints. If you mean it, as after a move to other hosts, add --other-cluster."
                )))
            }
            // All members may have been replaced since, so this is no proof.
            Self::Members(saved)
                if !saved.is_empty() && !members.is_empty() && saved.is_disjoint(members) =>
            {
                print_stderr(
                    "Warning: the snapshot may be another cluster's: it has none of this cluster's members.",
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
