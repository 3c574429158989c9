//! A bucket in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use bytes::Bytes;
use kvorum_backup::{
    Catalog, Chain, ChainId, Cleanup, Marker, Object, ObjectName, ObjectSource, Obstacle, Outcome,
    Predecessors, Reading, Run, Survey, split_branches,
};
use kvorum_proto::ids::{LogIndex, Moment};

/// An action of a shipper that goes to the bucket.
pub(crate) enum BucketCall {
    Put(ObjectName, Bytes),
    Claim(ChainId, Run),
    List(ChainId),
    Check(ChainId),
    ReadBack(ChainId, Vec<Object>),
    Survey(Survey),
    CleanUp(Vec<Cleanup>),
}

impl BucketCall {
    pub(crate) fn failure(&self) -> Outcome {
        match self {
            Self::Put(name, _) => put_outcome(name.object, None),
            Self::Claim(..) => Outcome::Claimed(false),
            Self::List(_) => Outcome::Listed(None),
            Self::Check(_) => Outcome::Checked(None),
            Self::ReadBack(..) => Outcome::ReadBack(None),
            Self::Survey(_) => Outcome::Surveyed(None),
            Self::CleanUp(_) => Outcome::CleanedUp(false),
        }
    }
}

fn put_outcome(object: Object, stored: Option<ObjectName>) -> Outcome {
    match object {
        Object::Base(_) => Outcome::Base(stored),
        Object::Log(_) => Outcome::Log(stored),
    }
}

#[derive(Default)]
pub(crate) struct SimBucket {
    pub(crate) folders: Catalog,
    /// The folders as they would be without retention.
    pub(crate) ever_stored: Catalog,
    /// Each object, and when it was stored.
    contents: BTreeMap<ObjectName, (Bytes, Moment)>,
    /// The objects that keep their name and their size, and have lost their content.
    pub(crate) damaged: BTreeSet<ObjectName>,
}

impl SimBucket {
    /// The chains as a tool lists them.
    pub(crate) fn catalog(&self) -> Catalog {
        split_branches(self.folders.clone())
    }

    /// The same without the damaged objects.
    pub(crate) fn intact_catalog(&self) -> Catalog {
        let mut catalog = self.catalog();
        for (id, chain) in catalog.iter_mut().filter(|_| !self.damaged.is_empty()) {
            let folder = ChainId {
                branch: None,
                ..*id
            };
            let is_intact = |object| !self.damaged.contains(&folder.name(object));
            chain.bases.retain(|it| is_intact(Object::Base(*it)));
            chain.logs.retain(|it| is_intact(Object::Log(*it)));
        }
        catalog
    }

    /// Listings show the objects that were stored by `listed_until`.
    pub(crate) fn execute(
        &mut self,
        call: BucketCall,
        now: Moment,
        listed_until: Moment,
    ) -> Outcome {
        let newest = |chain: &Chain| Some(chain.bases.last().map_or(LogIndex(0), |it| it.index));
        match call {
            BucketCall::Put(name, content) => {
                for folders in [&mut self.folders, &mut self.ever_stored] {
                    folders.entry(name.chain).or_default().extend([name.object]);
                }
                self.contents.insert(name, (content, now));
                put_outcome(name.object, Some(name))
            }
            BucketCall::Claim(id, run) => {
                self.mark(id, Marker::Claim(run));
                Outcome::Claimed(true)
            }
            BucketCall::List(id) => Outcome::Listed(Some(self.list(id, listed_until, newest))),
            BucketCall::Check(id) => {
                Outcome::Checked(Some(self.list(id, listed_until, |_| Some(LogIndex(0)))))
            }
            BucketCall::ReadBack(id, objects) => {
                let names = objects.iter().map(|it| id.name(*it));
                let intact = names.take_while(|it| !self.damaged.contains(it));
                let sizes = Vec::from_iter(
                    intact.map_while(|it| Some(self.contents.get(&it)?.0.len() as u64)),
                );
                Outcome::ReadBack(Some(Reading {
                    intact: sizes.len(),
                    bytes: sizes.iter().sum(),
                    obstacle: (sizes.len() < objects.len()).then_some(Obstacle::Damaged),
                }))
            }
            BucketCall::Survey(survey) => {
                let ids = self.folders.keys().copied().chain([survey.own]);
                let list = |id| {
                    (
                        id,
                        self.list(id, listed_until, |it| survey.log_start(id, it)),
                    )
                };
                Outcome::Surveyed(Some(ids.map(list).collect()))
            }
            BucketCall::CleanUp(cleanups) => {
                cleanups.iter().for_each(|it| self.clean_up(it, usize::MAX));
                Outcome::CleanedUp(true)
            }
        }
    }

    /// Is interrupted after `objects_max` objects.
    pub(crate) fn clean_up(&mut self, cleanup: &Cleanup, objects_max: usize) {
        let (id, bases, log_before, markers) = match cleanup {
            Cleanup::Keep(id) => return self.mark(*id, Marker::Keep),
            Cleanup::Outlive(id, by) => return self.mark(*id, Marker::Outlived(*by)),
            Cleanup::NotePeriod(id, marker, outdated) => {
                let markers = &mut self.folders.entry(*id).or_default().markers;
                markers.retain(|it| !outdated.contains(it));
                return self.mark(*id, *marker);
            }
            Cleanup::Delete {
                chain,
                bases,
                log_before,
                markers,
                ..
            } => (*chain, bases, *log_before, markers),
        };
        let folder = self.folders.entry(id).or_default();
        folder.markers.retain(|it| !markers.contains(it));
        let logs = folder.logs.iter().filter(|log| log.last.index < log_before);
        let objects =
            (bases.iter().copied().map(Object::Base)).chain(logs.copied().map(Object::Log));
        for object in Vec::from_iter(objects.take(objects_max)) {
            self.remove(id.name(object));
        }
        self.folders.retain(|_, folder| *folder != Chain::default());
    }

    pub(crate) fn remove(&mut self, name: ObjectName) {
        self.contents.remove(&name);
        let folder = self.folders.entry(name.chain).or_default();
        match name.object {
            Object::Base(base) => folder.bases.remove(&base),
            Object::Log(log) => folder.logs.remove(&log),
        };
    }

    /// Records that the history of `by` has followed the `former` ones, as a member does before its first base.
    pub(crate) fn record_succession(
        &mut self,
        former: &Predecessors,
        by: ChainId,
        listed_until: Moment,
    ) {
        for id in Vec::from_iter(self.folders.keys().copied()) {
            let listed = self.list(id, listed_until, |_| Some(LogIndex(0)));
            if let Some(marker) = listed.record_for(id, by, former) {
                self.mark(id, marker);
            }
        }
    }

    fn mark(&mut self, id: ChainId, marker: Marker) {
        self.folders.entry(id).or_default().markers.insert(marker);
    }

    fn list(
        &self,
        id: ChainId,
        until: Moment,
        log_start: impl Fn(&Chain) -> Option<LogIndex>,
    ) -> Chain {
        let mut chain = self.folders.get(&id).cloned().unwrap_or_default();
        let is_listed = |object| self.contents[&id.name(object)].1 <= until;
        chain.bases.retain(|base| is_listed(Object::Base(*base)));
        let start = log_start(&chain);
        (chain.logs).retain(|log| {
            start.is_some_and(|it| log.last.index >= it) && is_listed(Object::Log(*log))
        });
        chain
    }

    fn content(&self, name: ObjectName) -> &Bytes {
        let folder = ChainId {
            branch: None,
            ..name.chain
        };
        &self.contents[&folder.name(name.object)].0
    }
}

impl ObjectSource for SimBucket {
    fn open_base(&self, name: ObjectName) -> io::Result<impl Read> {
        Ok(&self.content(name)[..])
    }

    fn read_logs(&self, names: &[ObjectName]) -> impl Iterator<Item = io::Result<Bytes>> {
        names.iter().map(|name| Ok(self.content(*name).clone()))
    }
}
