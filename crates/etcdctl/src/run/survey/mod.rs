//! Gathers the facts for `doctor` and `status`: `probe` asks each member for all that it will tell, and `facts` combines
//! the answers.

pub(super) mod facts;
pub(super) mod probe;
