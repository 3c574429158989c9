//! Admits a member without usable data to a running cluster (`--kvorum-join`, `--kvorum-replace-lost`).
//!
//! The *applicant* picks a new member ID and repeats its [`JoinRequest`]. The leader keeps no state: each step follows
//! from the membership ([`LeaderView::decide`]). It removes the *predecessor*, which is the member listed at the
//! applicant's peer URL, adds the applicant as a learner, and later promotes it. These are ordinary membership changes,
//! so followers need not know about any of this.
//!
//! # Why no write is lost
//!
//! - An ID belongs to one WAL. It is stored nowhere else, so an applicant that restarts or loses its disk again picks
//!   another. Forgotten votes and acknowledgments thus belong to an ID that never speaks again.
//! - The predecessor's removal is committed by a quorum of the old membership without it.
//! - Old data is moved only after that, and never deleted. Data of another [history](crate::history) is not even moved.

mod applicant;
mod files;
mod leader;
mod messages;

pub use applicant::{Applicant, ApplicantAction, DataOrigin, JoinFlags, OldData};
pub(crate) use files::{ARCHIVE_PREFIX, RESTORE_RECORD, RESTORE_SCRATCH};
pub use files::{AdmissionRecord, AdmissionStage};
pub use leader::{AdmissionPolicy, LeaderDecision, LeaderView};
pub use messages::{DEFAULT_TOKEN, JoinAnswer, JoinRequest, JoinStep};

#[cfg(test)]
mod tests;
