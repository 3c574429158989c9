//! Lists chains and applies retention. A week has over a million objects per chain, so a member lists only what it needs.

use std::future::ready;
use std::io;
use std::ops::Range;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use kvorum_backup::{Catalog, Chain, ChainId, Object, ObjectName, Sweep};
use kvorum_proto::ids::LogIndex;
use object_store::ObjectMeta;

use crate::bucket::Bucket;
use crate::s3::describe_error;

/// Chains, and parts of one chain, that are listed at a time.
const CONCURRENT_LISTINGS: usize = 8;
const LOG_END: LogIndex = LogIndex(u64::MAX);

type Listing<T> = BoxStream<'static, object_store::Result<T>>;

impl Bucket {
    /// Lists a chain's bases, and its log from the newest base on.
    ///
    /// # Errors
    /// A request failed.
    pub async fn list_recent(&self, id: ChainId) -> io::Result<Chain> {
        let mut chain = self.list_bases(id).await?;
        let newest = chain.bases.last().copied().unwrap_or_default();
        chain.logs = collect(self.list_log(id, newest.index..LOG_END))
            .await?
            .logs;
        Ok(chain)
    }

    /// Deletes expired objects. Returns false, and deletes nothing, if the member's own chain is not intact.
    ///
    /// # Errors
    /// A request failed.
    pub async fn sweep(&self, sweep: Sweep) -> io::Result<bool> {
        let own = self.list_recent(sweep.chain).await?;
        if !sweep.is_intact(&own) {
            return Ok(false);
        }
        self.delete_expired(sweep, sweep.chain, own).await?;
        if sweep.includes_other_chains() {
            for id in self
                .list_chain_ids(&ChainId::cluster_folder(sweep.chain.cluster))
                .await?
            {
                // A recent base settles it without listing the log.
                if id != sweep.chain && sweep.expired(id, &self.list_bases(id).await?).is_some() {
                    self.delete_expired(sweep, id, self.list_recent(id).await?)
                        .await?;
                }
            }
        }
        Ok(true)
    }

    pub(crate) async fn list_all(&self) -> io::Result<Catalog> {
        let mut ids = Vec::new();
        for folder in self.list_folders("").await? {
            // Others, such as `lost+found`, may be unreadable.
            if u64::from_str_radix(&folder, 16).is_ok() {
                ids.extend(self.list_chain_ids(&folder).await?);
            }
        }
        let chains =
            stream::iter(ids).map(async |id| io::Result::Ok((id, self.list_chain(id).await?)));
        let mut catalog: Catalog = chains
            .buffer_unordered(CONCURRENT_LISTINGS)
            .try_collect()
            .await?;
        catalog.retain(|_, chain| chain.positions().next().is_some());
        Ok(catalog)
    }

    async fn list_chain(&self, id: ChainId) -> io::Result<Chain> {
        let mut chain = self.list_bases(id).await?;
        let mut bounds = vec![LogIndex(0)];
        if self.folder.is_some() {
            // While a member writes, a directory may show a new file without the one before it. That would look
            // like a lost object, so find an end first: everything up to it exists before the real listing begins.
            let newest = self.list_recent(id).await?.positions().max();
            bounds.push(LogIndex(newest.unwrap_or_default().index.0 + 1));
        } else {
            bounds.extend(chain.bases.iter().map(|base| base.index).chain([LOG_END]));
        }
        let parts =
            stream::iter(bounds.windows(2)).map(|two| collect(self.list_log(id, two[0]..two[1])));
        let mut parts = parts.buffer_unordered(CONCURRENT_LISTINGS);
        while let Some(part) = parts.try_next().await? {
            chain.logs.extend(part.logs);
        }
        Ok(chain)
    }

    async fn delete_expired(&self, sweep: Sweep, id: ChainId, chain: Chain) -> io::Result<()> {
        let Some(expired) = sweep.expired(id, &chain) else {
            return Ok(());
        };
        for base in expired.bases {
            self.delete(stream::iter([Ok(id.name(Object::Base(base)))]))
                .await?;
        }
        self.delete(self.list_log(id, LogIndex(0)..expired.log_before))
            .await?;
        if id != sweep.chain {
            self.remove_chain_folder(id).await?;
        }
        Ok(())
    }

    async fn list_chain_ids(&self, cluster_folder: &str) -> io::Result<Vec<ChainId>> {
        let folders = self.list_folders(cluster_folder).await?;
        Ok(folders.iter().filter_map(|it| ChainId::parse(it)).collect())
    }

    async fn list_folders(&self, parent: &str) -> io::Result<Vec<String>> {
        let listed = self
            .store
            .list_with_delimiter(Some(&self.path(parent)))
            .await;
        let folders = listed.map_err(describe_error)?.common_prefixes;
        Ok(folders
            .iter()
            .map(|it| self.relative(it).to_owned())
            .collect())
    }

    async fn list_bases(&self, id: ChainId) -> io::Result<Chain> {
        collect(self.parse_names(self.store.list(Some(&self.path(&id.base_folder()))))).await
    }

    /// Lists the log objects whose last entry is in `range`.
    fn list_log(&self, id: ChainId, range: Range<LogIndex>) -> Listing<ObjectName> {
        let (folder, offset) = (
            self.path(&id.log_folder()),
            self.path(&id.log_offset(range.start)),
        );
        let names = self.parse_names(self.store.list_with_offset(Some(&folder), &offset));
        let is_wanted = move |name: &ObjectName| name.object.end().index < range.end;
        match self.folder {
            // Only S3 lists in order.
            Some(_) => names.try_filter(move |name| ready(is_wanted(name))).boxed(),
            None => names
                .try_take_while(move |name| ready(Ok(is_wanted(name))))
                .boxed(),
        }
    }

    fn parse_names(&self, listing: Listing<ObjectMeta>) -> Listing<ObjectName> {
        let bucket = self.clone();
        let parse =
            move |it: ObjectMeta| ready(Ok(ObjectName::parse(bucket.relative(&it.location))));
        listing.try_filter_map(parse).boxed()
    }
}

async fn collect(mut names: Listing<ObjectName>) -> io::Result<Chain> {
    let mut chain = Chain::default();
    while let Some(name) = names.try_next().await.map_err(describe_error)? {
        chain.extend([name.object]);
    }
    Ok(chain)
}
