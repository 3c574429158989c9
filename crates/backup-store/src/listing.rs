//! Lists chains. A week has over a million objects per chain, so a member lists only what it needs.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_backup::{
    Catalog, Chain, ChainId, Founders, LogRange, Object, ObjectName, Survey, split_branches,
};
use kvorum_proto::ids::{ClusterId, LogIndex};
use kvorum_proto::progress::Progress;

use crate::bucket::{Bucket, BucketKind, run_blocking};
use crate::failure::{FailureCause, describe_error};
use crate::folder::Folder;

/// Chains, and parts of one chain, that are listed at a time.
const CONCURRENT_LISTINGS: usize = 8;
const LOG_END: LogIndex = LogIndex(u64::MAX);

/// The objects that a listing shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Show {
    /// Also the damaged ones, which a cleanup must delete and an export must report.
    All,
    /// Not those that are seen to have lost their content.
    Intact,
}

impl Bucket {
    /// Tests the settings as far as that is possible without a change.
    ///
    /// # Errors
    /// The bucket cannot be listed, or the folder cannot be written to.
    pub async fn check_access(&self) -> io::Result<()> {
        match &self.kind {
            BucketKind::Folder(folder) => run_blocking(folder, Folder::check_access).await,
            BucketKind::S3(_) => self.list_folders("").await.map(drop),
        }
    }

    /// Lists a chain's bases and markers, and its log from the newest base on. One that this user cannot continue is empty.
    ///
    /// # Errors
    /// A request failed.
    pub async fn list_to_continue(&self, id: ChainId) -> io::Result<Chain> {
        match self.is_other_users_chain(id).await? {
            true => Ok(Chain::default()),
            false => self.list_recent(id).await,
        }
    }

    /// Whether only another user may change this chain in a folder.
    pub(crate) async fn is_other_users_chain(&self, id: ChainId) -> io::Result<bool> {
        match &self.kind {
            BucketKind::S3(_) => Ok(false),
            BucketKind::Folder(folder) => {
                run_blocking(folder, move |it| it.is_other_users_chain(id)).await
            }
        }
    }

    /// Looks for a chain that has a base, and that the `founders` have written.
    ///
    /// # Errors
    /// A request failed.
    pub async fn find_chain_of(&self, founders: &Founders) -> io::Result<Option<ChainId>> {
        let mut ids = self.list_chain_ids_of_all_clusters().await?;
        ids.retain(|id| founders.have_written(id));
        ids.sort_by_key(|id| Reverse(id.started));
        for id in ids {
            match self.list_bases(id, Show::All).await {
                Ok(chain) if chain.bases.is_empty() => {}
                // Another user's private folder shows by its name alone that the cluster has run.
                Err(error) if !self.is_other_users(&error) => return Err(error),
                _ => return Ok(Some(id)),
            }
        }
        Ok(None)
    }

    /// Returns the newest restorable revision in the `wanted` chains of `cluster`, or 0 if they are empty.
    ///
    /// # Errors
    /// A request failed.
    pub async fn find_newest_revision(
        &self,
        cluster: ClusterId,
        wanted: impl Fn(&ChainId) -> bool,
    ) -> io::Result<i64> {
        let ids = self
            .list_chain_ids(&ChainId::cluster_folder(cluster))
            .await?;
        let mut newest = 0;
        for id in ids.into_iter().filter(wanted) {
            let tip = self.list_recent(id).await?.tip();
            newest = newest.max(tip.map_or(0, |it| it.end().revision));
        }
        Ok(newest)
    }

    /// Whether the file `name` is in the folder `parent`. A server may deny a request for a missing object, if the
    /// permission to list is limited to a prefix. So this lists the folder.
    pub(crate) async fn has_file(&self, parent: &str, name: &str) -> io::Result<bool> {
        let (files, _) = self.list_entries(parent).await?;
        Ok(files.contains(&format!("{parent}/{name}")))
    }

    /// Other users' chains are not continued and get no record. They must not hold up this member's backup.
    pub(crate) fn skip_other_users<T: Default>(&self, result: io::Result<T>) -> io::Result<T> {
        match result {
            Err(error) if self.is_other_users(&error) => Ok(T::default()),
            result => result,
        }
    }

    /// Whether a chain's folder was made under another user ID.
    fn is_other_users(&self, error: &io::Error) -> bool {
        matches!(self.kind, BucketKind::Folder(_))
            && FailureCause::of(error) == FailureCause::Permission
    }

    async fn list_recent(&self, id: ChainId) -> io::Result<Chain> {
        let newest = |chain: &Chain| Some(chain.bases.last().copied().unwrap_or_default().index);
        self.list_from(id, Show::All, newest).await
    }

    /// Lists a chain's markers, and at least the `expected` objects that are intact.
    ///
    /// # Errors
    /// A request failed.
    pub async fn check(&self, id: ChainId, expected: Vec<Object>) -> io::Result<Chain> {
        if let Some(Object::Base(base)) = expected.first() {
            self.uploads.forget_log_before(base.index);
        }
        let logs: Vec<_> = expected
            .into_iter()
            .filter(|it| matches!(it, Object::Log(_)))
            .collect();
        if let BucketKind::Folder(folder) = &self.kind {
            return run_blocking(folder, move |it| it.check(id, logs)).await;
        }
        let mut chain = self.list_bases(id, Show::Intact).await?;
        if let Some((first, last)) = logs.first().zip(logs.last()) {
            let range = first.end().index..LogIndex(last.end().index.0 + 1);
            chain.logs = self.list_log(id, range, usize::MAX, Show::Intact).await?;
        }
        Ok(chain)
    }

    /// Lists the chains of all clusters, as a restore would.
    ///
    /// # Errors
    /// A request failed.
    pub async fn survey(&self, survey: Survey) -> io::Result<Catalog> {
        let mut ids = Vec::new();
        for cluster in self.list_clusters().await? {
            match self.list_chain_ids(&ChainId::cluster_folder(cluster)).await {
                // One unreadable chain stands for those that the folder hides.
                Err(error) if cluster != survey.own.cluster && self.is_other_users(&error) => {
                    ids.push(ChainId {
                        cluster,
                        ..ChainId::default()
                    });
                }
                listed => ids.extend(listed?),
            }
        }
        if let BucketKind::Folder(folder) = &self.kind {
            let ids = ids.clone();
            run_blocking(folder, move |it| it.share_chains(&ids)).await?;
        }
        ids.retain(|id| *id != survey.own);
        let mut catalog = Catalog::new();
        for id in std::iter::once(survey.own).chain(ids) {
            let logs = if id == survey.own {
                Show::Intact
            } else {
                Show::All
            };
            match self
                .list_from(id, logs, |chain| survey.log_start(id, chain))
                .await
            {
                Err(error) if id != survey.own && self.is_other_users(&error) => {}
                listed => drop(catalog.insert(id, listed?)),
            }
        }
        Ok(catalog)
    }

    pub(crate) async fn list_all(&self) -> io::Result<Catalog> {
        let ids = self.list_chain_ids_of_all_clusters().await?;
        let chains =
            stream::iter(ids).map(async |id| io::Result::Ok((id, self.list_chain(id).await?)));
        let mut folders: Catalog = chains
            .buffer_unordered(CONCURRENT_LISTINGS)
            .try_collect()
            .await?;
        folders.retain(|_, chain| chain.positions().next().is_some());
        Ok(split_branches(folders))
    }

    /// Lists up to `count_max` of the log objects whose last entry is in `range`.
    pub(crate) async fn list_log(
        &self,
        id: ChainId,
        range: Range<LogIndex>,
        count_max: usize,
        show: Show,
    ) -> io::Result<BTreeSet<LogRange>> {
        // Only S3 lists in order.
        let is_ordered = matches!(self.kind, BucketKind::S3(_));
        let offset = id.log_offset(range.start);
        let start = || Progress::items("Listing the backup", "files", 0);
        let mut progress = self.is_awaited.then(start);
        let add = move |chain: &mut Chain, path: &str| {
            progress.iter_mut().for_each(|it| it.add(1));
            let Some(object) = ObjectName::parse(path).map(|name| name.object) else {
                return true;
            };
            chain.extend(range.contains(&object.end().index).then_some(object));
            chain.logs.len() < count_max && !(is_ordered && object.end().index >= range.end)
        };
        let listed = self.list_paths(id, id.log_folder(), Some(offset), show, add);
        Ok(listed.await?.logs)
    }

    async fn list_from(
        &self,
        id: ChainId,
        logs: Show,
        log_start: impl FnOnce(&Chain) -> Option<LogIndex>,
    ) -> io::Result<Chain> {
        let mut chain = self.list_bases(id, Show::All).await?;
        if let Some(start) = log_start(&chain) {
            chain.logs = self.list_log(id, start..LOG_END, usize::MAX, logs).await?;
        }
        Ok(chain)
    }

    async fn list_chain(&self, id: ChainId) -> io::Result<Chain> {
        let mut chain = self.list_bases(id, Show::All).await?;
        let mut bounds = vec![LogIndex(0)];
        if matches!(self.kind, BucketKind::Folder(_)) {
            // While a member writes, a directory may show a new file without the one before it. That would look
            // like a lost object, so find an end first: everything up to it exists before the real listing begins.
            let newest = self.list_recent(id).await?.positions().max();
            bounds.push(LogIndex(newest.unwrap_or_default().index.0 + 1));
        } else {
            bounds.extend(chain.bases.iter().map(|base| base.index).chain([LOG_END]));
        }
        let parts = stream::iter(bounds.windows(2));
        let parts = parts.map(|two| self.list_log(id, two[0]..two[1], usize::MAX, Show::All));
        let mut parts = parts.buffer_unordered(CONCURRENT_LISTINGS);
        while let Some(part) = parts.try_next().await? {
            chain.logs.extend(part);
        }
        Ok(chain)
    }

    async fn list_chain_ids_of_all_clusters(&self) -> io::Result<Vec<ChainId>> {
        let mut ids = Vec::new();
        for cluster in self.list_clusters().await? {
            ids.extend(
                self.list_chain_ids(&ChainId::cluster_folder(cluster))
                    .await?,
            );
        }
        Ok(ids)
    }

    /// Other folders, such as `lost+found`, may be unreadable.
    async fn list_clusters(&self) -> io::Result<Vec<ClusterId>> {
        let folders = self.list_folders("").await?;
        let ids = folders.iter().filter(|it| it.len() == 16);
        Ok(Vec::from_iter(ids.filter_map(|it| {
            u64::from_str_radix(it, 16).ok().map(ClusterId)
        })))
    }

    pub(crate) async fn list_chain_ids(&self, cluster_folder: &str) -> io::Result<Vec<ChainId>> {
        let folders = self.list_folders(cluster_folder).await?;
        Ok(folders.iter().filter_map(|it| ChainId::parse(it)).collect())
    }

    async fn list_folders(&self, parent: &str) -> io::Result<Vec<String>> {
        Ok(self.list_entries(parent).await?.1)
    }

    /// The paths of the files and of the folders in `parent`. In a directory, each entry counts as both.
    async fn list_entries(&self, parent: &str) -> io::Result<(Vec<String>, Vec<String>)> {
        if let BucketKind::Folder(folder) = &self.kind {
            let relative = parent.to_owned();
            let names = run_blocking(folder, move |folder| {
                let mut names = Vec::new();
                folder.list(&relative, |name| {
                    names.push(name);
                    true
                })?;
                Ok((names.clone(), names))
            });
            return names.await;
        }
        let listed = self
            .store
            .list_with_delimiter(Some(&self.path(parent)))
            .await;
        let listed = listed.map_err(describe_error)?;
        let relative = |path| self.relative(path).to_owned();
        let files = listed.objects.iter().map(|it| relative(&it.location));
        let folders = listed.common_prefixes.iter().map(relative);
        Ok((files.collect(), folders.collect()))
    }

    pub(crate) async fn list_bases(&self, id: ChainId, show: Show) -> io::Result<Chain> {
        self.list_paths(id, id.base_folder(), None, show, move |chain, path| {
            chain.add_path(id, path);
            true
        })
        .await
    }

    /// Gives the paths in a folder to `add` until that returns false. S3 leaves out those before `offset`.
    async fn list_paths(
        &self,
        id: ChainId,
        relative: String,
        offset: Option<String>,
        show: Show,
        mut add: impl FnMut(&mut Chain, &str) -> bool + Send + 'static,
    ) -> io::Result<Chain> {
        let mut chain = Chain::default();
        if let BucketKind::Folder(folder) = &self.kind {
            let listed = run_blocking(folder, move |folder| {
                folder.list(&relative, |path| add(&mut chain, &path))?;
                match show {
                    Show::All => Ok(chain),
                    Show::Intact => folder.keep_intact(id, chain),
                }
            });
            return listed.await;
        }
        let folder = self.path(&relative);
        let mut listing = match offset {
            Some(offset) => self
                .store
                .list_with_offset(Some(&folder), &self.path(&offset)),
            None => self.store.list(Some(&folder)),
        };
        while let Some(object) = listing.try_next().await.map_err(describe_error)? {
            let path = self.relative(&object.location);
            let is_intact = |name| self.uploads.accepts(name, object.size);
            let is_shown = show == Show::All || ObjectName::parse(path).is_none_or(is_intact);
            if is_shown && !add(&mut chain, path) {
                break;
            }
        }
        Ok(chain)
    }
}
