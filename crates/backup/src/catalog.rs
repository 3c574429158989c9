//! What a backup can restore, judging by the names of its objects.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::ids::LogIndex;

use crate::marker::Marker;
use crate::name::{ChainId, LogRange, Object, ObjectName, Position, Run};

/// The chains of a backup.
pub type Catalog = BTreeMap<ChainId, Chain>;

/// A warning, if the member behind `id` had stopped matching the voters by `revision`. It marks only its current chain.
pub fn describe_mismatch(catalog: &Catalog, id: ChainId, revision: i64) -> Option<String> {
    let own = catalog.iter().filter(|(it, _)| it.member == id.member);
    own.flat_map(|it| &it.1.markers).find_map(|it| match it {
        Marker::Mismatch(last) if *last < revision => Some(format!(
            "chain {id} may be wrong after revision {last}: its member has differed from the voters"
        )),
        _ => None,
    })
}

/// The objects of one chain. Log objects overlap if a member has shipped entries again after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The bases, oldest first.
    pub bases: BTreeSet<Position>,
    /// The log objects, ordered by their last entry.
    pub logs: BTreeSet<LogRange>,
    /// The markers in its folder.
    pub markers: BTreeSet<Marker>,
}

/// A part of a chain in which every entry can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The oldest state, which is a base.
    pub from: Position,
    /// The newest state.
    pub to: Position,
}

impl Extend<Object> for Chain {
    fn extend<I: IntoIterator<Item = Object>>(&mut self, objects: I) {
        for object in objects {
            match object {
                Object::Base(position) => self.bases.insert(position),
                Object::Log(range) => self.logs.insert(range),
            };
        }
    }
}

impl Chain {
    /// Adds what is stored at `path`, unless that belongs to another program.
    pub fn add_path(&mut self, id: ChainId, path: &str) {
        self.extend(ObjectName::parse(path).map(|name| name.object));
        if path.contains("/base/") {
            self.markers.extend(Marker::parse(id, path));
        }
    }

    /// Whether the chain has this object.
    pub fn has(&self, object: Object) -> bool {
        match object {
            Object::Base(base) => self.bases.contains(&base),
            Object::Log(log) => self.logs.contains(&log),
        }
    }

    /// Whether a member has found that the chain may have the only copy of writes.
    pub fn is_kept(&self) -> bool {
        self.markers.contains(&Marker::Keep)
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = Run> {
        self.markers.iter().filter_map(|marker| match marker {
            Marker::Claim(run) => Some(*run),
            _ => None,
        })
    }

    /// The parts that can be restored, oldest first. Entries are missing between them.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for &from in &self.bases {
            match spans.last_mut() {
                Some(span) if from.index <= span.to.index => span.to = span.to.max(from),
                _ => spans.push(Span {
                    from,
                    to: self.last_object_from(from).end(),
                }),
            }
        }
        spans
    }

    /// The first entry of each hole in the log, oldest first. A log that has not yet reached a base has no hole.
    pub fn holes(&self) -> Vec<LogIndex> {
        let log_end = self.logs.last().map(|log| log.last.index);
        let ends = self.spans().into_iter().map(|span| span.to.index);
        ends.filter(|end| Some(*end) < log_end)
            .map(|end| LogIndex(end.0 + 1))
            .collect()
    }

    /// The object with the newest state that can be restored.
    pub fn tip(&self) -> Option<Object> {
        Some(self.last_object_from(*self.bases.last()?))
    }

    /// The end of the last object, whether or not that can be restored.
    pub fn end(&self) -> Option<Position> {
        (self.bases.last().copied()).max(self.logs.last().map(|log| log.last))
    }

    /// The end of each object, in no particular order.
    pub fn positions(&self) -> impl Iterator<Item = Position> + Clone {
        let logs = self.logs.iter().map(|log| log.last);
        self.bases.iter().copied().chain(logs)
    }

    /// The log objects that continue `base` without a hole.
    pub fn log_after(&self, base: Position) -> impl Iterator<Item = LogRange> {
        let mut next = base.index;
        next.0 += 1;
        self.logs.iter().copied().filter(move |log| {
            let continues = log.contains(next);
            if continues {
                next.0 = log.last.index.0 + 1;
            }
            continues
        })
    }

    pub(crate) fn last_object_from(&self, base: Position) -> Object {
        self.log_after(base)
            .last()
            .map_or(Object::Base(base), Object::Log)
    }
}
