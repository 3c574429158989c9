//! Carries out what retention has decided.

use std::io;

use kvorum_backup::{ChainId, Cleanup, Marker, Object, Obstacle, Position};
use kvorum_proto::ids::LogIndex;

use crate::bucket::{Bucket, BucketKind, run_blocking};
use crate::listing::Show;

/// Log objects that are listed and deleted at a time, and the number of such rounds. The next cleanup takes the rest.
const BATCH_OBJECTS: usize = 20_000;
const BATCHES_MAX: usize = 100;

impl Bucket {
    /// Makes one change.
    ///
    /// # Errors
    /// A request failed.
    pub async fn clean_up(&self, cleanup: Cleanup) -> io::Result<()> {
        let (Cleanup::Keep(chain)
        | Cleanup::Outlive(chain, _)
        | Cleanup::NotePeriod(chain, ..)
        | Cleanup::Delete { chain, .. }) = cleanup;
        if self.is_other_users_chain(chain).await? {
            return Ok(());
        }
        match cleanup {
            Cleanup::Keep(chain) => self.put_marker(chain, Marker::Keep).await,
            Cleanup::Outlive(chain, by) => self.put_marker(chain, Marker::Outlived(by)).await,
            Cleanup::NotePeriod(chain, marker, outdated) => {
                self.put_marker(chain, marker).await?;
                let names = outdated.into_iter().map(|it| it.path(chain));
                self.delete(chain, names.collect()).await
            }
            Cleanup::Delete {
                chain,
                bases,
                log_before,
                markers,
                is_whole,
            } => {
                // If the base that replaces them is damaged, they expire together with it.
                if let Some(newest) = bases.last().filter(|_| !is_whole)
                    && !self.has_sound_base(chain, *newest, log_before).await?
                {
                    return Ok(());
                }
                for base in bases {
                    self.delete(chain, vec![chain.name(Object::Base(base)).to_string()])
                        .await?;
                }
                self.delete_log(chain, log_before).await?;
                let markers = markers.into_iter().map(|it| it.path(chain));
                self.delete(chain, markers.collect()).await?;
                if is_whole && let BucketKind::Folder(folder) = &self.kind {
                    run_blocking(folder, move |it| it.remove_chain(chain)).await?;
                }
                Ok(())
            }
        }
    }

    /// Whether a base at `index` can take the place of those up to `newest`. Without its checksum, or the permission to read
    /// it, its size and its ends have to do.
    async fn has_sound_base(
        &self,
        chain: ChainId,
        newest: Position,
        index: LogIndex,
    ) -> io::Result<bool> {
        let bases = self.list_bases(chain, Show::Intact).await?.bases;
        for base in bases.iter().filter(|it| **it > newest && it.index == index) {
            let reading = self
                .read_back(chain, &[Object::Base(*base)], || false)
                .await?;
            if reading.obstacle != Some(Obstacle::Damaged) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn delete_log(&self, chain: ChainId, before: LogIndex) -> io::Result<()> {
        for _ in 0..BATCHES_MAX {
            let logs = self
                .list_log(chain, LogIndex(0)..before, BATCH_OBJECTS, Show::All)
                .await?;
            let names = logs
                .iter()
                .map(|log| chain.name(Object::Log(*log)).to_string());
            self.delete(chain, names.collect()).await?;
            if logs.len() < BATCH_OBJECTS {
                break;
            }
        }
        Ok(())
    }

    async fn delete(&self, chain: ChainId, names: Vec<String>) -> io::Result<()> {
        match &self.kind {
            _ if names.is_empty() => Ok(()),
            BucketKind::S3(s3) => {
                s3.delete(names.iter().map(|name| self.path(name)).collect())
                    .await
            }
            BucketKind::Folder(folder) => {
                run_blocking(folder, move |it| it.delete(chain, &names)).await
            }
        }
    }
}
