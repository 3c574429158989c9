//! Parses script commands and converts them to consensus inputs.

use std::str::FromStr;

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use kvorum_proto::raftpb;

use super::super::{Config, History, Input, PeerRecord, Proposal, ReadToken, SnapshotNumber};
use super::member::{FOUNDERS, Part, config};

/// A verb, positional arguments, and `NAME=VALUE` options.
pub(super) struct Command<'a> {
    pub(super) verb: &'a str,
    words: Vec<&'a str>,
    options: Vec<(&'a str, &'a str)>,
}

impl<'a> Command<'a> {
    pub(super) fn new(line: &'a str) -> Self {
        let mut words = line.split_whitespace();
        let verb = words.next().unwrap();
        let (options, words) = words.partition::<Vec<_>, _>(|word| word.contains('='));
        let options = options.iter().filter_map(|word| word.split_once('='));
        Command {
            verb,
            words,
            options: options.collect(),
        }
    }

    pub(super) fn word(&self, at: usize) -> &'a str {
        let word = self.words.get(at);
        word.unwrap_or_else(|| panic!("{} needs more arguments", self.verb))
    }

    pub(super) fn number(&self, at: usize) -> u64 {
        number(self.word(at))
    }

    pub(super) fn count(&self, at: usize) -> u64 {
        self.words.get(at).map_or(1, |word| number(word))
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.words.iter().map(|word| number(word)).collect()
    }

    pub(super) fn part(&self) -> Part {
        match self.word(1) {
            "poll" => Part::Poll,
            "apply" => Part::Apply,
            "disk" => Part::Disk,
            "network" => Part::Network,
            other => panic!("no such part: {other}"),
        }
    }

    /// The configuration of a member, with the options of this command.
    pub(super) fn config(&self, member: u64) -> Config {
        let mut config = config(member);
        for (name, value) in &self.options {
            match *name {
                "snapshot-count" => config.snapshot_count = number(value),
                "catch-up-entries" => config.catch_up_entries = number(value),
                "catch-up-bytes" => config.catch_up_bytes_max = number(value),
                "unsafe-disk" => config.unsafe_disk = value.parse().unwrap(),
                other => panic!("no such option: {other}"),
            }
        }
        config
    }

    /// Reads `MEMBER ID DATA` or `MEMBER FIRST..LAST DATA`; data of `*N` is N bytes long.
    pub(super) fn proposals(&self) -> Vec<Proposal> {
        let ids = self.word(1);
        let (first, last) = ids.split_once("..").unwrap_or((ids, ids));
        let data = match self.word(2).strip_prefix('*') {
            Some(length) => Bytes::from(vec![b'x'; length.parse().unwrap()]),
            None => Bytes::copy_from_slice(self.word(2).as_bytes()),
        };
        let proposal = |id| Proposal {
            id: RequestId(id),
            data: data.clone(),
        };
        (number(first)..=number(last)).map(proposal).collect()
    }

    /// Returns `None` if the command is not a consensus input.
    pub(super) fn input(&self) -> Option<Input> {
        let input = match self.verb {
            "propose" => Input::Propose(self.proposals()),
            "read" => Input::Read(ReadToken(self.number(1))),
            "campaign" => Input::Campaign,
            "transfer" => Input::TransferLeader(MemberId(self.number(1))),
            "applied" => Input::Applied(LogIndex(self.number(1))),
            "change" => Input::ProposeConfChange(self.conf_change()),
            "changed" => Input::ConfChanged {
                index: LogIndex(self.number(3)),
                change: self.conf_change(),
            },
            "snapshot-sent" => Input::SnapshotSent {
                number: SnapshotNumber(self.number(1)),
                received: self.word(2) == "received",
            },
            "peer" => Input::PeerRecord(MemberId(self.number(1)), self.peer_record()),
            "history" => Input::History(self.history()),
            "message" => {
                let message = Box::new(self.message());
                match message.snapshot {
                    Some(_) => Input::Snapshot(message),
                    None => Input::Message(message),
                }
            }
            _ => return None,
        };
        Some(input)
    }

    /// Parses `MEMBER KIND NODE [id=REQUEST]`. `KIND` may be a number.
    fn conf_change(&self) -> raftpb::ConfChange {
        let name = format!("ConfChange{}", self.word(1));
        let kind = raftpb::ConfChangeType::from_str_name(&name);
        let id = self.options.iter().find(|(name, _)| *name == "id");
        raftpb::ConfChange {
            id: id.map(|(_, id)| number(id)),
            r#type: Some(kind.map_or_else(|| self.number(1) as i32, |kind| kind as i32)),
            node_id: Some(self.number(2)),
            context: None,
        }
    }

    fn peer_record(&self) -> PeerRecord {
        match self.word(2) {
            "unreachable" => PeerRecord::Unreachable,
            "not-started" => PeerRecord::NotStarted,
            "started" => PeerRecord::Started,
            other => panic!("no such record: {other}"),
        }
    }

    fn history(&self) -> History {
        match self.word(1) {
            "fits" => History::Fits(MemberId(self.number(2))),
            "differs" => History::Differs(LogIndex(self.number(2))),
            "compared" => History::Compared,
            other => panic!("no such history: {other}"),
        }
    }

    /// Reads `TO TYPE` and fields as options. Entries and snapshots are `INDEX/TERM`.
    fn message(&self) -> raftpb::Message {
        let kind = raftpb::MessageType::from_str_name(self.word(1));
        let mut message = raftpb::Message {
            r#type: Some(kind.map_or_else(|| self.number(1) as i32, |kind| kind as i32)),
            to: Some(self.number(0)),
            ..Default::default()
        };
        for (name, value) in &self.options {
            match *name {
                "to" => message.to = Some(number(value)),
                "from" => message.from = Some(number(value)),
                "term" => message.term = Some(number(value)),
                "index" => message.index = Some(number(value)),
                "log-term" => message.log_term = Some(number(value)),
                "commit" => message.commit = Some(number(value)),
                "entry" => message.entries.push(entry(value)),
                "snapshot" => message.snapshot = Some(snapshot(value)),
                other => panic!("no such field: {other}"),
            }
        }
        message
    }
}

fn number<T: FromStr<Err: std::fmt::Debug>>(word: &str) -> T {
    word.parse().unwrap()
}

fn place(word: &str) -> (Option<u64>, Option<u64>) {
    let (index, term) = word.split_once('/').unwrap();
    (Some(number(index)), Some(number(term)))
}

fn entry(word: &str) -> raftpb::Entry {
    let (index, term) = place(word);
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryNormal as i32),
        index,
        term,
        data: None,
    }
}

fn snapshot(word: &str) -> raftpb::Snapshot {
    let (index, term) = place(word);
    let conf_state = raftpb::ConfState {
        voters: FOUNDERS.to_vec(),
        ..Default::default()
    };
    raftpb::Snapshot {
        data: None,
        metadata: Some(raftpb::SnapshotMetadata {
            conf_state: Some(conf_state),
            index,
            term,
        }),
    }
}
