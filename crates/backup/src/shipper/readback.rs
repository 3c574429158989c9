//! Schedules the reading back of all that a restore of the newest state needs: the newest base and the log after it.
//!
//! A listing shows names and sizes, but not a flipped bit. So each object is read once as soon as a check has listed it,
//! and then again and again in rotation. The shell compares the bytes with the checksum of the upload, which needs no
//! private key.
//!
//! ```text
//! stored ─► unlisted ─a check finds it─► unread ─read─► rotation ─┐
//!                                                          ▲──────┘
//! ```
//!
//! Providers charge for requests. Each upload therefore earns [`READS_PER_UPLOAD`] reads, and the rotation slows down as
//! that credit runs out, so reading back never costs more than uploading.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_proto::ids::Moment;

use super::evidence::SECOND_LOOK_DELAY;
use super::lane::Lane;
use super::messages::{Obstacle, Policy, READ_BYTES_PER_REQUEST, Reading};
use crate::catalog::Chain;
use crate::name::{Object, Position};

/// At S3's prices, an upload costs as much as 12.5 reads.
const READS_PER_UPLOAD: i64 = 12;
/// New objects that one action reads. The rotation gets its turn between two of them.
const UNREAD_OBJECTS_MAX: usize = 256;
/// A busy member uploads 172,800 objects between two daily bases. Beyond this number, a base is due.
const OBJECTS_MAX: usize = 1 << 18;
const RETRY_DELAY_MAX: Duration = Duration::from_mins(1);
/// If a new chain is damaged this soon, the storage probably spoils all objects, and must not be flooded with bases.
const RELAPSE_TIME: Duration = Duration::from_mins(10);
const BASE_PAUSE_MIN: Duration = Duration::from_secs(1);
const BASE_PAUSE_MAX: Duration = Duration::from_hours(1);

/// An object has been found damaged twice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Damage {
    /// The newest state before it; `None` if it is the base.
    pub(super) left: Option<Position>,
    /// When the base that makes up for it may begin.
    pub(super) next_base: Moment,
}

#[derive(Debug)]
pub(super) struct Readback {
    lane: Lane,
    /// Some servers cannot serve an object before they list it.
    unlisted: Vec<Object>,
    unread: VecDeque<Object>,
    /// The object at the front has waited longest.
    rotation: VecDeque<Object>,
    /// When the last turn of the rotation ended, and how long its bytes and its duration make the next one wait.
    last_turn: Option<(Moment, Duration)>,
    /// The objects of the running action, and whether they are from the rotation. They stay in their queue meanwhile.
    running: Option<(Vec<Object>, bool)>,
    /// The reads that uploads have paid for. A large base can overdraw it.
    credit: i64,
    /// An object that has been found damaged once. The reply may have been at fault, or a network disk gone for a moment.
    suspect: Option<Object>,
    /// The pause after the last damage, and when that pause ended.
    last_damage: Option<(Duration, Moment)>,
    lacks_checksum: bool,
    /// The credentials may not read.
    pub(super) is_denied: bool,
}

impl Readback {
    pub(super) fn new() -> Self {
        Self {
            lane: Lane::with_retry_delay_max(RETRY_DELAY_MAX),
            unlisted: Vec::new(),
            unread: VecDeque::new(),
            rotation: VecDeque::new(),
            last_turn: None,
            running: None,
            credit: 0,
            suspect: None,
            last_damage: None,
            lacks_checksum: false,
            is_denied: false,
        }
    }

    /// Whether only a new base can give a chain that is proven whole.
    pub(super) fn needs_base(&self) -> bool {
        self.lacks_checksum
            || self.unlisted.len() + self.unread.len() + self.rotation.len() > OBJECTS_MAX
    }

    /// Takes an object that this process has uploaded.
    pub(super) fn note_stored(&mut self, object: Object) {
        if let Object::Base(base) = object {
            // Log objects that were stored during the upload of the base may continue it.
            self.retain(|it| matches!(it, Object::Log(log) if log.last.index > base.index));
            self.lacks_checksum = false;
        }
        self.unlisted.push(object);
        self.credit += READS_PER_UPLOAD;
    }

    /// Takes the base and the log of an earlier process. The claim of the chain pays for a quick start of the rotation.
    pub(super) fn note_resumed(&mut self, objects: impl Iterator<Item = Object>) {
        self.rotation.extend(objects);
        self.credit = READS_PER_UPLOAD + self.rotation.len() as i64;
    }

    /// Takes the result of a check, which lists only the newest log objects.
    pub(super) fn note_listed(&mut self, found: &Chain) {
        let is_listed = |object: &mut Object| match object {
            Object::Base(base) => found.bases.contains(base),
            Object::Log(log) => found.logs.last().is_some_and(|last| *log <= *last),
        };
        // While reads are denied, only the rotation tries them, at its own pace.
        let queue = match self.is_denied {
            true => &mut self.rotation,
            false => &mut self.unread,
        };
        queue.extend(self.unlisted.extract_if(.., is_listed));
    }

    pub(super) fn forget_chain(&mut self) {
        self.retain(|_| false);
    }

    /// Returns the objects to read now.
    pub(super) fn poll(&mut self, policy: &Policy, now: Moment) -> Option<Vec<Object>> {
        if !self.lane.is_ready(now) {
            return None;
        }
        let is_due = |(ended, pause): (Moment, Duration)| {
            now.since(ended) >= pause.max(self.rotation_pause(policy))
        };
        let is_rotation = !self.rotation.is_empty() && self.last_turn.is_none_or(is_due);
        let (queue, count) = match is_rotation {
            true => (&self.rotation, self.rotation_objects(policy)),
            false => (&self.unread, UNREAD_OBJECTS_MAX),
        };
        let objects = Vec::from_iter(queue.iter().take(count).copied());
        if objects.is_empty() {
            return None;
        }
        self.lane.start(now);
        self.running = Some((objects.clone(), is_rotation));
        Some(objects)
    }

    /// Takes the result of the running action; `None` if a request has failed.
    pub(super) fn finish(
        &mut self,
        reading: Option<Reading>,
        policy: &Policy,
        now: Moment,
    ) -> Option<Damage> {
        let took = self.lane.finish(now, reading.is_some());
        let running = self.running.take();
        let (objects, is_rotation) = running.expect("an outcome must follow its action");
        let reading = reading?;
        let was_idle = self.rotation.is_empty();
        for object in &objects[..reading.intact] {
            // A new base may have made the object unnecessary meanwhile.
            if let Some(object) = self.queue(is_rotation).pop_front_if(|it| it == object) {
                self.rotation.push_back(object);
            }
            self.suspect.take_if(|it| it == object);
        }
        self.is_denied &= reading.intact == 0;
        // The parts of a large upload have paid for its first reading, but not for later ones.
        let parts = u64::from(is_rotation) * reading.bytes / READ_BYTES_PER_REQUEST;
        self.credit -= reading.intact as i64 + parts as i64 + i64::from(reading.obstacle.is_some());
        // Objects that have just been read for the first time need no second reading right away.
        if is_rotation || was_idle {
            let paced = reading.bytes as f64 / policy.rotation_bytes_per_second as f64;
            // On a slow link, the rotation leaves two thirds of the time to new objects.
            self.last_turn = Some((now, Duration::from_secs_f64(paced).max(took * 2)));
        }
        let (obstacle, object) = reading.obstacle.zip(objects.get(reading.intact).copied())?;
        if self.queue(is_rotation).front() != Some(&object) {
            return None;
        }
        match obstacle {
            Obstacle::Denied => {
                self.is_denied = true;
                self.rotation.append(&mut self.unread);
            }
            // The new base replaces all that an earlier process has uploaded.
            Obstacle::NoChecksum => {
                self.lacks_checksum = true;
                self.queue(is_rotation).clear();
            }
            Obstacle::Damaged if self.suspect.replace(object) == Some(object) => {
                return Some(self.confirm_damage(object, now));
            }
            Obstacle::Damaged => {
                self.lane.pause_until(now + SECOND_LOOK_DELAY);
                // The second look must come before any other damaged object takes its place.
                self.queue(is_rotation).pop_front();
                self.rotation.push_front(object);
                self.last_turn = None;
            }
        }
        None
    }

    fn confirm_damage(&mut self, damaged: Object, now: Moment) -> Damage {
        let ends = self.rotation.iter().chain(&self.unread).map(Object::end);
        let left = ends.filter(|it| it.index < damaged.end().index).max();
        let pause = match self.last_damage {
            Some((pause, ended)) if now.since(ended) < RELAPSE_TIME => {
                (pause * 2).clamp(BASE_PAUSE_MIN, BASE_PAUSE_MAX)
            }
            _ => Duration::ZERO,
        };
        self.last_damage = Some((pause, now + pause));
        Damage {
            left,
            next_base: now + pause,
        }
    }

    /// With little credit, one object at a time.
    fn rotation_objects(&self, policy: &Policy) -> usize {
        let spare = match policy.is_metered {
            true => usize::try_from(self.credit - READS_PER_UPLOAD).unwrap_or(0),
            false => usize::MAX,
        };
        spare.clamp(1, policy.rotation_objects)
    }

    /// The pause doubles with each of the last reads of the credit, so that these last until the next base.
    fn rotation_pause(&self, policy: &Policy) -> Duration {
        let halvings = self.credit.clamp(0, u32::BITS.into()) as u32;
        let thrifty = policy.base_interval.div_f64(f64::from(halvings).exp2());
        let thrifty = if policy.is_metered {
            thrifty
        } else {
            Duration::ZERO
        };
        thrifty.max(policy.check_interval)
    }

    fn queue(&mut self, is_rotation: bool) -> &mut VecDeque<Object> {
        match is_rotation {
            true => &mut self.rotation,
            false => &mut self.unread,
        }
    }

    fn retain(&mut self, keeps: impl Fn(&Object) -> bool) {
        self.unlisted.retain(&keeps);
        self.unread.retain(&keeps);
        self.rotation.retain(&keeps);
    }
}
