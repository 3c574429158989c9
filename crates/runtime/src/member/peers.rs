//! Access to a member's peer connections.

use kvorum_proto::ids::MemberId;

use super::Member;
use crate::peer::{Dialer, Links};

impl Member {
    /// The links to the peers; `None` only while the member is starting.
    pub(crate) fn links(&self) -> Option<&Links> {
        self.0.links.get()
    }

    pub(crate) fn set_links(&self, links: Links) {
        // Called once.
        let _ = self.0.links.set(links);
    }

    /// Whether the link to a peer works.
    #[must_use]
    pub fn reaches(&self, peer: MemberId) -> bool {
        self.links()
            .is_some_and(|links| links.active_since(peer).is_some())
    }

    /// Returns the dialer for peer connections. During startup it has no TLS settings.
    pub fn dialer(&self) -> Dialer {
        let links = self.links();
        links
            .map(|links| links.local().dialer.clone())
            .unwrap_or_default()
    }
}
