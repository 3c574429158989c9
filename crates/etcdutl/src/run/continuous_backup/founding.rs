//! Keeps the Helm chart from founding an empty cluster beside its own backup. The server has the same guard.

use std::io;

use kvorum_backup_store::{Bucket, Location};
use kvorum_member::cluster::identity::{cluster_id, initial_member_id};

/// Returns the folder of a chain with data of the cluster that the member at `peer_url` would found alone. Blocks for a few
/// seconds at most.
///
/// # Errors
/// The backup has not answered, which proves nothing.
pub fn find_earlier_chain(url: &str, peer_url: &str, token: &str) -> io::Result<Option<String>> {
    let bucket = Bucket::new(&url.parse::<Location>().map_err(io::Error::other)?)?;
    let founder = initial_member_id(&[peer_url.to_owned()], token);
    let found = bucket.find_earlier_chain(cluster_id([founder]), &[founder])?;
    Ok(found.map(|it| it.folder()))
}
