//! The note that a restore or a recovery leaves in the data directory, and its way into the bucket. Notes can be
//! concatenated. `docs/formats/backup.md` has their text form.

use std::collections::BTreeSet;
use std::io;

use kvorum_backup::{Catalog, Chain, ChainId, Predecessors};
use kvorum_proto::ids::LogIndex;

use crate::bucket::Bucket;

/// The note's name in `member/state`.
pub const FILE_NAME: &str = "backup-predecessors";

/// The note for the history of `chain`, which had not passed the index `end`.
pub fn note_for_history(chain: ChainId, end: LogIndex) -> String {
    format!("{} {}\n", chain.folder(), end.0)
}

/// The note for a restore from the chain whose ID begins with `prefix`. A restore without one succeeds only if all
/// histories lead to one, and so it follows them all.
pub fn note_for_source(catalog: &Catalog, prefix: &str) -> String {
    let prefix = prefix.trim().to_ascii_lowercase();
    let named = Vec::from_iter(
        catalog
            .keys()
            .filter(|id| id.to_string().starts_with(&prefix)),
    );
    let is_source = |it: &(&ChainId, &Chain)| named.iter().any(|id| it.0.is_in_history_of(id));
    let chains = catalog.iter().filter(is_source);
    chains
        .filter_map(|(id, chain)| Some(note_for_history(*id, chain.end()?.index)))
        .collect()
}

fn parse(note: &str) -> Predecessors {
    let line = |line: &str| {
        let (folder, end) = line.split_once(' ')?;
        Some((ChainId::parse(folder)?, LogIndex(end.parse().ok()?)))
    };
    note.lines().filter_map(line).collect()
}

impl Bucket {
    /// Records that the history of the chain `by` has followed those in `note`.
    ///
    /// # Errors
    /// A request failed.
    pub async fn record_succession(&self, note: &str, by: ChainId) -> io::Result<()> {
        let former = parse(note);
        let clusters = BTreeSet::from_iter(former.iter().map(|(id, _)| id.cluster));
        for cluster in clusters {
            let ids = self.list_chain_ids(&ChainId::cluster_folder(cluster)).await;
            for id in self.skip_other_users(ids)? {
                if let Some(marker) = self.list_to_continue(id).await?.record_for(id, by, &former) {
                    self.skip_other_users(self.put_marker(id, marker).await)?;
                }
            }
        }
        Ok(())
    }
}
