//! What a member may say about its backup.
//!
//! A successful upload counts for [`TRUST_TIME`] at most. By then a check must have found a base of the chain and
//! the log after it in the bucket. Otherwise only what was found counts.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_proto::ids::{LogIndex, Moment};

use crate::catalog::Chain;
use crate::name::{Object, Position};

const TRUST_TIME: Duration = Duration::from_secs(30);
/// Some servers list an object a moment after they have stored it.
const LISTING_DELAY: Duration = Duration::from_secs(5);
/// A loss must be seen twice, this far apart. A network disk may be gone for a moment.
pub(super) const SECOND_LOOK_DELAY: Duration = Duration::from_secs(3);
/// The wait for an object that has never been listed. It doubles, so that a slow server gets few bases.
const PATIENCE_MIN: Duration = Duration::from_secs(15);
const PATIENCE_MAX: Duration = Duration::from_hours(1);
/// A check asks for at most this many objects, which is one page of a listing. A survey covers the rest.
const CHECKED_OBJECTS_MAX: usize = 500;
const NEXT_BASES_MAX: usize = 64;

/// How far a backup gets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reach {
    pub(super) position: Option<Position>,
    /// All writes that were acknowledged before this moment are included.
    pub(super) covered: Option<Moment>,
}

#[derive(Clone, Copy, Debug)]
struct Stored {
    object: Object,
    at: Moment,
    covered: Option<Moment>,
    was_listed: bool,
}

impl Stored {
    fn reach(&self) -> Reach {
        Reach {
            position: Some(self.object.end()),
            covered: self.covered,
        }
    }
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Whole,
    /// An object is missing, perhaps only for the moment.
    Doubtful,
    Lost,
}

#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// A base, once there is one, and the most recent log objects after it.
    objects: VecDeque<Stored>,
    /// Later bases. One takes the place of the first when it is listed, so that a late listing hides nothing.
    next_bases: VecDeque<Position>,
    listed: Reach,
    trusted_until: Moment,
    missing_since: Option<Moment>,
    patience: Duration,
    /// An object that was listed is gone, so nothing that an earlier process has reported holds.
    pub(super) has_lost_objects: bool,
}

impl Evidence {
    /// The newest base.
    pub(super) fn base(&self) -> Option<Position> {
        self.next_bases
            .back()
            .copied()
            .or_else(|| self.first_base())
    }

    fn first_base(&self) -> Option<Position> {
        match self.objects.front()?.object {
            Object::Base(base) => Some(base),
            Object::Log(_) => None,
        }
    }

    pub(super) fn reach(&self, now: Moment) -> Reach {
        match self.objects.back() {
            Some(newest) if self.base().is_some() && now < self.trusted_until => newest.reach(),
            _ => self.listed,
        }
    }

    /// The end of what a check has found of the current chain.
    pub(super) fn listed_index(&self) -> Option<LogIndex> {
        let listed = self.objects.iter().take_while(|it| it.was_listed);
        listed.last().map(|it| it.object.end().index)
    }

    pub(super) fn is_missing_objects(&self) -> bool {
        self.missing_since.is_some()
    }

    /// What was reported of the previous chain stays, but does not grow.
    pub(super) fn start_chain(&mut self, now: Moment) {
        self.listed = self.reach(now);
        self.give_up_chain();
    }

    pub(super) fn note_stored(&mut self, object: Object, now: Moment) {
        // A new chain begins after all that the previous one has.
        let previous = self.objects.back().filter(|_| self.first_base().is_some());
        let covered = previous.map_or(self.listed.covered, |it| it.covered);
        let stored = Stored {
            object,
            at: now,
            covered,
            was_listed: false,
        };
        match (object, self.first_base()) {
            (Object::Base(base), Some(_)) => self.next_bases.push_back(base),
            (Object::Base(_), None) => {
                (self.trusted_until, self.missing_since) = (now + TRUST_TIME, None);
                self.start_from(stored);
            }
            (Object::Log(log), Some(base)) if log.last.index <= base.index => {}
            (Object::Log(_), _) => self.objects.push_back(stored),
        }
        if self.objects.len() > CHECKED_OBJECTS_MAX {
            self.objects.remove(1);
        }
        if self.next_bases.len() > NEXT_BASES_MAX {
            self.next_bases.pop_front();
        }
    }

    fn start_from(&mut self, mut base: Stored) {
        let index = base.object.end().index;
        while let Some(older) = self
            .objects
            .pop_front_if(|it| it.object.end().index <= index)
        {
            base.covered = base.covered.max(older.covered);
        }
        self.objects.push_front(base);
    }

    /// Takes a read index. Returns whether the stored objects reach it.
    pub(super) fn cover(&mut self, index: LogIndex, asked: Moment) -> bool {
        let has_base = self.base().is_some();
        let newest = self.objects.back_mut();
        let Some(newest) = newest.filter(|it| has_base && it.object.end().index >= index) else {
            return false;
        };
        newest.covered = newest.covered.max(Some(asked));
        true
    }

    /// The objects that a check looks for.
    pub(super) fn expected(&self) -> Vec<Object> {
        self.objects.iter().map(|it| it.object).collect()
    }

    /// Takes the listing of a check for `expected` that began at `asked`.
    pub(super) fn judge(&mut self, expected: &[Object], found: &Chain, asked: Moment) -> Finding {
        if let Some(at) = self
            .next_bases
            .iter()
            .rposition(|it| found.bases.contains(it))
        {
            let base = self
                .next_bases
                .drain(..=at)
                .next_back()
                .expect("the range has one");
            self.start_from(Stored {
                object: Object::Base(base),
                at: asked,
                covered: None,
                was_listed: true,
            });
        }
        let last = expected.last().map(|it| it.end().index);
        let last = last.max(self.first_base().map(|it| it.index));
        let asked_for = self.objects.iter_mut();
        let (mut listed, mut missing) = (Reach::default(), None);
        for stored in asked_for.take_while(|it| Some(it.object.end().index) <= last) {
            if !found.has(stored.object) {
                missing = Some(*stored);
                break;
            }
            (stored.was_listed, listed) = (true, stored.reach());
        }
        let is_overdue = |it: &Stored| it.was_listed || asked.since(it.at) >= LISTING_DELAY;
        let Some(missing) = missing.filter(is_overdue) else {
            if listed.position.is_some() {
                self.listed = listed;
                (self.trusted_until, self.missing_since) = (asked + TRUST_TIME, None);
            }
            return Finding::Whole;
        };
        let since = self.note_missing(listed, asked);
        let patience = self.patience.max(PATIENCE_MIN);
        if asked.since(since) < SECOND_LOOK_DELAY {
            Finding::Doubtful
        } else if missing.was_listed {
            Finding::Lost
        } else if asked.since(missing.at) >= patience {
            self.patience = PATIENCE_MAX.min(patience * 2);
            Finding::Lost
        } else {
            Finding::Doubtful
        }
    }

    /// Only `left` can be restored. Returns since when objects have been missing.
    pub(super) fn note_missing(&mut self, left: Reach, now: Moment) -> Moment {
        (self.listed, self.trusted_until, self.has_lost_objects) = (left, Moment::default(), true);
        *self.missing_since.get_or_insert(now)
    }

    pub(super) fn give_up_chain(&mut self) {
        self.objects.clear();
        self.next_bases.clear();
    }
}
