//! Parses script commands and converts them to consensus inputs.

use std::str::FromStr;

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use kvorum_proto::raftpb;

use super::super::{
    ConsensusInput, HistoryCheck, Proposal, RaftConfig, ReadToken, SnapshotNumber,
    StartStatusAtPeer,
};
use super::member::{FOUNDERS, PausableComponent, config};

/// A test script command: a verb, positional arguments, and `NAME=VALUE` options.
pub(super) struct ScriptCommand<'a> {
    pub(super) verb: &'a str,
    words: Vec<&'a str>,
    options: Vec<(&'a str, &'a str)>,
}

impl<'a> ScriptCommand<'a> {
    pub(super) fn new(line: &'a str) -> Self {
        let mut words = line.split_whitespace();
        let verb = words.next().unwrap();
        let (options, words) = words.partition::<Vec<_>, _>(|word| word.contains('='));
        let options = options.iter().filter_map(|word| word.split_once('='));
        ScriptCommand {
            verb,
            words,
            options: options.collect(),
        }
    }

    pub(super) fn argument(&self, at: usize) -> &'a str {
        let word = self.words.get(at);
        word.unwrap_or_else(|| panic!("{} needs more arguments", self.verb))
    }

    pub(super) fn numeric_argument(&self, at: usize) -> u64 {
        parse_number(self.argument(at))
    }

    pub(super) fn numeric_argument_or_one(&self, at: usize) -> u64 {
        self.words.get(at).map_or(1, |word| parse_number(word))
    }

    pub(super) fn numeric_arguments(&self) -> Vec<u64> {
        self.words.iter().map(|word| parse_number(word)).collect()
    }

    pub(super) fn parse_component(&self) -> PausableComponent {
        match self.argument(1) {
            "poll" => PausableComponent::Poll,
            "apply" => PausableComponent::Apply,
            "disk" => PausableComponent::Disk,
            "network" => PausableComponent::Network,
            other => panic!("no such part: {other}"),
        }
    }

    /// A member's Raft configuration, with this script command's options applied.
    pub(super) fn config(&self, member: u64) -> RaftConfig {
        let mut config = config(member);
        for (name, value) in &self.options {
            match *name {
                "snapshot-count" => config.snapshot_count = parse_number(value),
                "catch-up-entries" => config.catch_up_entries = parse_number(value),
                "catch-up-bytes" => config.catch_up_bytes_max = parse_number(value),
                "keeps-log-for-absent" => config.keeps_log_for_absent = value.parse().unwrap(),
                "unapplied-bytes" => config.unapplied_bytes_max = parse_number(value),
                "in-flight-bytes" => config.in_flight_bytes_max = parse_number(value),
                "disk-timeout" => config.disk_timeout_ticks = parse_number(value),
                "unsafe-disk" => config.unsafe_disk = value.parse().unwrap(),
                other => panic!("no such option: {other}"),
            }
        }
        config
    }

    /// Parses proposals from `MEMBER ID DATA` or `MEMBER FIRST..LAST DATA`; data of `*N` is N bytes long.
    pub(super) fn parse_proposals(&self) -> Vec<Proposal> {
        let ids = self.argument(1);
        let (first, last) = ids.split_once("..").unwrap_or((ids, ids));
        let data = match self.argument(2).strip_prefix('*') {
            Some(length) => Bytes::from(vec![b'x'; length.parse().unwrap()]),
            None => Bytes::copy_from_slice(self.argument(2).as_bytes()),
        };
        let proposal = |id| Proposal {
            id: RequestId(id),
            data: data.clone(),
        };
        (parse_number(first)..=parse_number(last))
            .map(proposal)
            .collect()
    }

    /// Converts a test script command to a consensus input; `None` for other commands.
    pub(super) fn to_input(&self) -> Option<ConsensusInput> {
        let input = match self.verb {
            "propose" => ConsensusInput::Propose(self.parse_proposals()),
            "read" => ConsensusInput::Read(ReadToken(self.numeric_argument(1))),
            "removed" => {
                ConsensusInput::Removed(MemberId(0), crate::history::HistoryStamp::Unsupported)
            }
            "campaign" => ConsensusInput::Campaign,
            "transfer" => ConsensusInput::TransferLeader(MemberId(self.numeric_argument(1))),
            "applied" => ConsensusInput::Applied(LogIndex(self.numeric_argument(1))),
            "change" => ConsensusInput::ProposeConfChange(self.parse_conf_change()),
            "changed" => ConsensusInput::ConfChanged {
                index: LogIndex(self.numeric_argument(3)),
                change: self.parse_conf_change(),
            },
            "snapshot-sent" => ConsensusInput::SnapshotSent {
                number: SnapshotNumber(self.numeric_argument(1)),
                received: self.argument(2) == "received",
            },
            "peer" => ConsensusInput::PeerRecord(
                MemberId(self.numeric_argument(1)),
                self.parse_peer_record(),
            ),
            "history" => ConsensusInput::History(self.parse_history_check()),
            "message" => {
                let message = Box::new(self.parse_message());
                match message.snapshot {
                    Some(_) => ConsensusInput::Snapshot(message),
                    None => ConsensusInput::Message(message),
                }
            }
            _ => return None,
        };
        Some(input)
    }

    /// Parses a configuration change from `MEMBER KIND NODE [id=REQUEST]`. `KIND` may be a number.
    fn parse_conf_change(&self) -> raftpb::ConfChange {
        let name = format!("ConfChange{}", self.argument(1));
        let kind = raftpb::ConfChangeType::from_str_name(&name);
        let id = self.options.iter().find(|(name, _)| *name == "id");
        raftpb::ConfChange {
            id: id.map(|(_, id)| parse_number(id)),
            r#type: Some(kind.map_or_else(|| self.numeric_argument(1) as i32, |kind| kind as i32)),
            node_id: Some(self.numeric_argument(2)),
            context: None,
        }
    }

    fn parse_peer_record(&self) -> StartStatusAtPeer {
        match self.argument(2) {
            "unreachable" => StartStatusAtPeer::Unreachable,
            "not-started" => StartStatusAtPeer::NotStarted,
            "started" => StartStatusAtPeer::Started,
            other => panic!("no such record: {other}"),
        }
    }

    fn parse_history_check(&self) -> HistoryCheck {
        match self.argument(1) {
            "fits" => HistoryCheck::Matches(MemberId(self.numeric_argument(2))),
            "differs" => HistoryCheck::Differs(LogIndex(self.numeric_argument(2))),
            "compared" => HistoryCheck::Compared,
            other => panic!("no such history: {other}"),
        }
    }

    /// Parses a Raft message from `TO TYPE`, with fields as options. Entries and snapshots are `INDEX/TERM`.
    fn parse_message(&self) -> raftpb::Message {
        let kind = raftpb::MessageType::from_str_name(self.argument(1));
        let mut message = raftpb::Message {
            r#type: Some(kind.map_or_else(|| self.numeric_argument(1) as i32, |kind| kind as i32)),
            to: Some(self.numeric_argument(0)),
            ..Default::default()
        };
        for (name, value) in &self.options {
            match *name {
                "to" => message.to = Some(parse_number(value)),
                "from" => message.from = Some(parse_number(value)),
                "term" => message.term = Some(parse_number(value)),
                "index" => message.index = Some(parse_number(value)),
                "log-term" => message.log_term = Some(parse_number(value)),
                "commit" => message.commit = Some(parse_number(value)),
                "entry" => message.entries.push(parse_entry(value)),
                "snapshot" => message.snapshot = Some(parse_snapshot(value)),
                other => panic!("no such field: {other}"),
            }
        }
        message
    }
}

fn parse_number<T: FromStr<Err: std::fmt::Debug>>(word: &str) -> T {
    word.parse().unwrap()
}

fn parse_index_and_term(word: &str) -> (Option<u64>, Option<u64>) {
    let (index, term) = word.split_once('/').unwrap();
    (Some(parse_number(index)), Some(parse_number(term)))
}

fn parse_entry(word: &str) -> raftpb::Entry {
    let (index, term) = parse_index_and_term(word);
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryNormal as i32),
        index,
        term,
        data: None,
    }
}

fn parse_snapshot(word: &str) -> raftpb::Snapshot {
    let (index, term) = parse_index_and_term(word);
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
