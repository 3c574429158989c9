//! Reads keys by the names of Kubernetes, from a cluster or from saved data.

mod documents;
mod filter;
mod get;
mod listing;

pub(super) use documents::Documents;
pub(crate) use filter::{ObjectFilter, listed_names};
pub(crate) use get::get;
pub(crate) use listing::{Listing, Scope};
