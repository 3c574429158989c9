//! Keeps the Helm chart from founding an empty cluster beside its own backup. The server has the same guard.

use std::io;

use kvorum_backup::Founders;
use kvorum_backup_store::{Bucket, Location};
use kvorum_member::cluster::identity::{cluster_id, initial_member_id};

/// Returns the folder of a chain with data of the cluster that the member at `peer_url` would found alone. Blocks for a few
/// seconds at most.
///
/// # Errors
/// The backup has not answered, which proves nothing.
pub fn find_earlier_chain(url: &str, peer_url: &str, token: &str) -> io::Result<Option<String>> {
    let bucket = Bucket::new(&url.parse::<Location>().map_err(io::Error::other)?)?;
    let found = bucket.find_earlier_chain(&only_founder(peer_url, token))?;
    Ok(found.map(|it| it.folder()))
}

pub(super) fn only_founder(peer_url: &str, token: &str) -> Founders {
    let founder = initial_member_id(&[peer_url.to_owned()], token);
    Founders {
        cluster: cluster_id([founder]),
        members: vec![founder],
    }
}
