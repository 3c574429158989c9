//! The note that a restore or a recovery leaves in the data directory, and its way into the bucket.
//! `docs/formats/backup.md` has its text form.

use std::collections::BTreeSet;
use std::io;

use kvorum_backup::{Catalog, Chain, ChainId, Predecessors};
use kvorum_proto::ids::LogIndex;

use crate::bucket::Bucket;

/// The note's name in `member/state`.
pub const FILE_NAME: &str = "backup-predecessors";

const FORMAT_NAME: &str = "kvorum-predecessors ";
const FORMAT_VERSION: u32 = 1;

/// The note for a restore from the chain whose ID begins with `prefix`. A restore without one succeeds only if all
/// histories lead to one, and so it follows them all.
pub fn note_for_source(catalog: &Catalog, prefix: &str) -> Predecessors {
    let prefix = prefix.trim().to_ascii_lowercase();
    let named = Vec::from_iter(
        catalog
            .keys()
            .filter(|id| id.to_string().starts_with(&prefix)),
    );
    let is_source = |it: &(&ChainId, &Chain)| named.iter().any(|id| it.0.is_in_history_of(id));
    let chains = catalog.iter().filter(is_source);
    chains
        .filter_map(|(id, chain)| Some((*id, chain.end()?.index)))
        .collect()
}

/// The text of the file.
pub fn encode(note: &Predecessors) -> String {
    let line = |(chain, end): &(ChainId, LogIndex)| format!("{} {}\n", chain.folder(), end.0);
    format!("{FORMAT_NAME}{FORMAT_VERSION}\n") + &String::from_iter(note.iter().map(line))
}

/// The reverse of [`encode`]. Up to release 0.4.0, the file had no line with its format.
///
/// # Errors
/// The file has a newer format, whose lines may mean something else.
pub fn decode(text: &str) -> io::Result<Predecessors> {
    let version = text.lines().find_map(|it| it.strip_prefix(FORMAT_NAME));
    if let Some(version) = version.filter(|it| it.parse() != Ok(FORMAT_VERSION)) {
        return Err(io::Error::other(format!(
            "{FILE_NAME} has format {version:?}, and this release reads {FORMAT_VERSION}"
        )));
    }
    let line = |line: &str| {
        // A crash may have cut the last number short.
        let (folder, end) = line.strip_suffix('\n')?.split_once(' ')?;
        Some((ChainId::parse(folder)?, LogIndex(end.parse().ok()?)))
    };
    Ok(text.split_inclusive('\n').filter_map(line).collect())
}

impl Bucket {
    /// Records that the history of the chain `by` has followed the `former` ones.
    ///
    /// # Errors
    /// A request failed.
    pub async fn record_succession(&self, former: &Predecessors, by: ChainId) -> io::Result<()> {
        let clusters = BTreeSet::from_iter(former.iter().map(|(id, _)| id.cluster));
        for cluster in clusters {
            let ids = self.list_chain_ids(&ChainId::cluster_folder(cluster)).await;
            for id in self.skip_other_users(ids)? {
                if let Some(marker) = self.list_to_continue(id).await?.record_for(id, by, former) {
                    self.skip_other_users(self.put_marker(id, marker).await)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{decode, encode};

    const FORMAT_1: &str = include_str!("../testdata/predecessors-1.txt");
    const WITHOUT_FORMAT: &str = include_str!("../testdata/predecessors-0.4.0.txt");

    #[test]
    fn notes_of_every_release_stay_readable() {
        let note = decode(FORMAT_1).unwrap();
        let found = Vec::from_iter(
            note.iter()
                .map(|(it, end)| (it.cluster.0, it.random, end.0)),
        );
        let cluster = 0xcdf8_1819_4e3a_8c32;
        assert_eq!(
            found,
            [(cluster, 0x5bd8_302a_e36b_af9a, 17), (cluster, 0, u64::MAX)]
        );
        assert_eq!(encode(&note), FORMAT_1);
        assert_eq!(decode(WITHOUT_FORMAT).unwrap(), note);
    }

    #[test]
    fn newer_note_is_refused_and_a_cut_one_invents_nothing() {
        assert!(decode(&FORMAT_1.replace("predecessors 1", "predecessors 2")).is_err());
        let whole = decode(FORMAT_1).unwrap();
        for end in 0..FORMAT_1.len() {
            assert!(whole.starts_with(&decode(&FORMAT_1[..end]).unwrap_or_default()));
        }
    }
}
