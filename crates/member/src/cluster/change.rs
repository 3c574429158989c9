//! Membership changes and their encoding in log entries.

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use prost::Message as _;

use super::ClusterMember;
use super::member::ConfChangeContext;

/// A change to the cluster's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a voter or learner.
    Add(ClusterMember),
    /// Promotes a learner to a voter.
    Promote(MemberId),
    /// Updates a member's peer URLs. Raft's configuration is unaffected.
    Update(ClusterMember),
    /// Removes a member. Its ID can never be reused.
    Remove(MemberId),
}

/// Reasons a configuration change is malformed.
#[derive(Debug, thiserror::Error)]
pub enum InvalidConfChange {
    /// The configuration change has an unknown type.
    #[error("unknown raft configuration change type {0}")]
    Kind(i32),
    /// The configuration change's context is not the JSON of a member.
    #[error("the context of a raft configuration change is not a valid member in JSON: {0}")]
    Context(#[from] serde_json::Error),
    /// The context and the change have different member IDs.
    #[error(
        "configuration change for member {change} has a different member ID in its context: {context}"
    )]
    IdMismatch {
        /// The member ID in the configuration change itself.
        change: MemberId,
        /// The member ID in the configuration change's JSON context.
        context: MemberId,
    },
}

impl MembershipChange {
    /// Returns the change in `entry`, or `None` if it has none or a malformed one.
    pub(crate) fn from_entry(entry: &Entry) -> Option<Self> {
        let data = (entry.r#type() == EntryType::EntryConfChange).then(|| entry.data())?;
        Self::from_wire(&ConfChange::decode(data).ok()?).ok()
    }

    /// Returns the change in `entry` if it adds a learner in etcd's form, to which apply holds `--max-learners`.
    pub(crate) fn limited_learner(entry: &Entry) -> Option<ConfChange> {
        let data = (entry.r#type() == EntryType::EntryConfChange).then(|| entry.data())?;
        let change = ConfChange::decode(data).ok()?;
        let context: ConfChangeContext = serde_json::from_slice(change.context()).ok()?;
        let adds_learner = change.r#type() == ConfChangeType::ConfChangeAddLearnerNode;
        (adds_learner && context.is_promote.is_none()).then_some(change)
    }

    /// Whether this change adds a learner.
    pub fn adds_learner(&self) -> bool {
        matches!(self, Self::Add(member) if member.is_learner)
    }

    /// Like [`Self::to_wire`], but encodes the addition of a learner as etcd does. Every member then applies
    /// `--max-learners` to it, as a member that runs etcd will in any case.
    pub fn to_wire_beside_etcd(&self, request: u64, membership: &super::Membership) -> ConfChange {
        let mut wire = self.to_wire(request, membership);
        if let (Self::Add(member), true) = (self, self.adds_learner()) {
            wire.context = Some(member.to_json().into());
        }
        wire
    }

    /// Decodes a membership change from a log entry.
    ///
    /// # Errors
    /// [`InvalidConfChange`], which means that the log is invalid.
    pub fn from_wire(change: &ConfChange) -> Result<Self, InvalidConfChange> {
        let id = MemberId(change.node_id());
        let number = change.r#type.unwrap_or_default();
        let kind = ConfChangeType::try_from(number).map_err(|_| InvalidConfChange::Kind(number))?;
        // A removal has no context to decode.
        if kind == ConfChangeType::ConfChangeRemoveNode {
            return Ok(Self::Remove(id));
        }
        let context: ConfChangeContext = serde_json::from_slice(change.context())?;
        let mut member = context.member;
        if member.id() != id {
            return Err(InvalidConfChange::IdMismatch {
                change: id,
                context: member.id(),
            });
        }
        Ok(match kind {
            ConfChangeType::ConfChangeUpdateNode => Self::Update(member),
            // Raft has no type for a promotion, which is logged as the addition of a voter with this mark.
            _ if context.is_promote == Some(true) => Self::Promote(id),
            _ => {
                member.is_learner = kind == ConfChangeType::ConfChangeAddLearnerNode;
                Self::Add(member)
            }
        })
    }

    /// Encodes the membership change for the Raft log, with the request ID `request`.
    pub fn to_wire(&self, request: u64, membership: &super::Membership) -> ConfChange {
        let (kind, context) = match self {
            Self::Add(member) if member.is_learner => (
                ConfChangeType::ConfChangeAddLearnerNode,
                member.conf_change_context(false),
            ),
            Self::Add(member) => (
                ConfChangeType::ConfChangeAddNode,
                member.conf_change_context(false),
            ),
            Self::Promote(id) => {
                let mut member = membership
                    .member(*id)
                    .cloned()
                    .unwrap_or_else(|| ClusterMember::new(*id, Vec::new(), false));
                member.is_learner = false;
                (
                    ConfChangeType::ConfChangeAddNode,
                    member.conf_change_context(true),
                )
            }
            Self::Update(member) => (ConfChangeType::ConfChangeUpdateNode, member.to_json()),
            Self::Remove(_) => (ConfChangeType::ConfChangeRemoveNode, Vec::new()),
        };
        ConfChange {
            id: Some(request),
            r#type: Some(kind as i32),
            node_id: Some(self.member_id().0),
            context: (!context.is_empty()).then(|| context.into()),
        }
    }

    /// The member that the membership change affects.
    pub fn member_id(&self) -> MemberId {
        match self {
            Self::Add(member) | Self::Update(member) => member.id(),
            Self::Promote(id) | Self::Remove(id) => *id,
        }
    }
}
