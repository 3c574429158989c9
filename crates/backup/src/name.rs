//! Object names. They begin with a log index of fixed width, so that a bucket lists them in log order.

use std::fmt;
use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use kvorum_member::apply::ReadView;
use kvorum_member::history::HistoryId;
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId, Term};

/// The size of the hash of a history in a chain's ID, and of the checksum that marks it.
const TAG_BITS: u32 = 28;

/// Milliseconds since the Unix epoch, by the clock of the shipping member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WallTime(pub u64);

impl WallTime {
    /// The time since `earlier`, or zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = i64::try_from(self.0).ok();
        match millis.and_then(DateTime::from_timestamp_millis) {
            Some(time) => f.write_str(&time.to_rfc3339_opts(SecondsFormat::Millis, true)),
            None => write!(f, "{} ms after 1970", self.0),
        }
    }
}

/// Identifies a chain. It is displayed as its random part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    /// The member's cluster.
    pub cluster: ClusterId,
    /// The first base has all writes that were acknowledged before this time.
    pub started: WallTime,
    /// The member that writes the chain.
    pub member: MemberId,
    /// Tells apart copies of a member, and starts with a wrong clock. It may also name the history.
    pub random: u64,
    /// The last run of a chain that shares its folder with a longer one; see [`split_branches`](crate::split_branches).
    pub branch: Option<u32>,
}

impl ChainId {
    /// Names the chain's history inside [`random`](Self::random), where readers that know nothing of it are not
    /// disturbed. The other fields must be final.
    pub fn name_history(&mut self, history: HistoryId) {
        let low = ((self.random >> (2 * TAG_BITS)) << TAG_BITS) | tag_of(history);
        self.random = (self.seal(low) << (u64::BITS - TAG_BITS)) | low;
    }

    /// Whether both chains name the same history; `None` unless both name one.
    pub(crate) fn has_same_history_as(&self, other: &Self) -> Option<bool> {
        Some(self.history_tag()? == other.history_tag()?)
    }

    /// Whether this chain names the history of `other`, or is from its cluster and names none.
    pub fn is_in_history_of(&self, other: &Self) -> bool {
        self.cluster == other.cluster && [None, other.history_tag()].contains(&self.history_tag())
    }

    /// Whether the name proves that the chain is not of this history.
    pub fn names_other_history_than(&self, history: HistoryId) -> bool {
        self.history_tag().is_some_and(|tag| tag != tag_of(history))
    }

    fn history_tag(&self) -> Option<u64> {
        let low = self.random % (1 << (u64::BITS - TAG_BITS));
        let is_sealed = self.random >> (u64::BITS - TAG_BITS) == self.seal(low);
        is_sealed.then_some(low % (1 << TAG_BITS))
    }

    /// A checksum that tells a tag from random bits.
    fn seal(&self, low: u64) -> u64 {
        let parts = [self.started.0, self.member.0, low].map(u64::to_be_bytes);
        u64::from(crc32c::crc32c(parts.as_flattened())) % (1 << TAG_BITS)
    }

    /// The folder with all chains of a cluster.
    pub fn cluster_folder(cluster: ClusterId) -> String {
        format!("{:016x}", cluster.0)
    }

    /// The chain's folder.
    pub fn folder(&self) -> String {
        let cluster = Self::cluster_folder(self.cluster);
        let (started, member) = (self.started.0, self.member.0);
        format!("{cluster}/{started:014}-{member:016x}-{:016x}", self.random)
    }

    /// The reverse of [`folder`](Self::folder).
    pub fn parse(folder: &str) -> Option<Self> {
        let mut parts = folder.split(['/', '-']);
        let mut number = |radix| u64::from_str_radix(parts.next()?, radix).ok();
        let id = Self {
            cluster: ClusterId(number(16)?),
            started: WallTime(number(10)?),
            member: MemberId(number(16)?),
            random: number(16)?,
            branch: None,
        };
        (id.folder() == folder).then_some(id)
    }

    /// The folder of the bases.
    pub fn base_folder(&self) -> String {
        format!("{}/base", self.folder())
    }

    /// The folder of the log objects.
    pub fn log_folder(&self) -> String {
        format!("{}/log", self.folder())
    }

    /// A name that sorts just before the log objects that end at `index` or later.
    pub fn log_offset(&self, index: LogIndex) -> String {
        format!("{}/{:020}", self.log_folder(), index.0)
    }

    /// The name of one of the chain's objects.
    pub fn name(self, object: Object) -> ObjectName {
        ObjectName {
            chain: self,
            object,
        }
    }
}

fn tag_of(history: HistoryId) -> u64 {
    u64::from(crc32c::crc32c(&history.to_bits().to_be_bytes())) % (1 << TAG_BITS)
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.branch {
            None => write!(f, "{:016x}", self.random),
            Some(run) => write!(f, "{run:08x}{:08x}", self.random as u32),
        }
    }
}

/// The part of a chain that one process has written. The default is that of the process that started the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Run {
    /// A random number.
    pub id: u32,
    /// The ID of the run that this one continues.
    pub parent: u32,
    /// The last entry of the parent that this one builds on.
    pub link: LogIndex,
}

impl Run {
    pub(crate) fn is_first(self) -> bool {
        self.id == 0
    }
}

/// The state after one log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The entry's index.
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// The store revision after the entry.
    pub revision: i64,
    /// When the entry was applied, or the base was taken.
    pub time: WallTime,
    /// The process that has shipped it.
    pub run: Run,
}

impl Position {
    /// The position of a view, without a time.
    pub fn of_view(view: &ReadView) -> Self {
        Self {
            index: view.applied,
            term: view.term,
            revision: view.keys.current_revision(),
            ..Self::default()
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} of {}", self.revision, self.time)
    }
}

/// The consecutive entries of a log object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogRange {
    /// The position after the last entry.
    pub last: Position,
    /// The index of the first entry.
    pub first: LogIndex,
    /// The CRC-32C of the last entry's data. That has a request ID, so it differs between histories.
    pub sum: u32,
}

impl LogRange {
    pub(crate) fn contains(&self, index: LogIndex) -> bool {
        (self.first..=self.last.index).contains(&index)
    }
}

/// An object of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    /// A snapshot.
    Base(Position),
    /// Applied entries.
    Log(LogRange),
}

impl Object {
    /// The newest state in the object.
    pub fn end(&self) -> Position {
        match self {
            Self::Base(position) => *position,
            Self::Log(range) => range.last,
        }
    }
}

/// An object's path below the backup's URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// The chain that the object belongs to.
    pub chain: ChainId,
    /// The object's kind and position.
    pub object: Object,
}

impl ObjectName {
    /// Returns `None` for other programs' objects, which are neither read nor deleted.
    pub fn parse(path: &str) -> Option<Self> {
        let (folder, file) = path.rsplit_once('/')?;
        let (chain, kind) = folder.rsplit_once('/')?;
        let mut parts = file.split('-');
        // Parsing as signed leaves room to add 1 to any index.
        let mut number = |radix| i64::from_str_radix(parts.next()?, radix).ok();
        let mut last = Position {
            index: LogIndex(number(10)? as u64),
            // That of a claim is 0.
            term: Term(number(10).filter(|it| *it > 0)? as u64),
            revision: number(10)?,
            time: WallTime(number(10)? as u64),
            run: Run::default(),
        };
        let log = match kind {
            "base" => None,
            _ => Some((LogIndex(number(10)? as u64), number(16)? as u32)),
        };
        if let Some(id) = number(16) {
            last.run = Run {
                id: id as u32,
                parent: number(16)? as u32,
                link: LogIndex(number(10)? as u64),
            };
        }
        let name = ChainId::parse(chain)?.name(match log {
            None => Object::Base(last),
            Some((first, sum)) => Object::Log(LogRange { last, first, sum }),
        });
        (name.to_string() == path).then_some(name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position {
            index,
            term,
            revision,
            time,
            run,
        } = self.object.end();
        let end = format!("{:020}-{term}-{revision}-{}", index.0, time.0);
        match self.object {
            Object::Base(_) => write!(f, "{}/{end}", self.chain.base_folder()),
            Object::Log(LogRange { first, sum, .. }) => {
                write!(f, "{}/{end}-{first}-{sum:08x}", self.chain.log_folder())
            }
        }?;
        match run.is_first() {
            true => Ok(()),
            false => write!(f, "-{:08x}-{:08x}-{}", run.id, run.parent, run.link.0),
        }
    }
}
