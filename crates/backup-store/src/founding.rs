//! The question that a member asks its backup before it founds an empty cluster.

use std::io;
use std::time::Duration;

use kvorum_backup::{ChainId, Founders};

use crate::bucket::Bucket;

/// A new cluster must start although its bucket is down, or its share hangs.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

impl Bucket {
    /// Returns a chain with data of the cluster that these `founders` would found. Blocks for a few seconds at most, and
    /// must not be called on a runtime's thread.
    ///
    /// # Errors
    /// The backup has not answered, which proves nothing.
    pub fn find_earlier_chain(self, founders: &Founders) -> io::Result<Option<ChainId>> {
        self.run_once(ANSWER_TIME_MAX, self.find_chain_of(founders))
    }

    /// Runs one request on a runtime of its own, and gives up after `limit`. Its connections end with that runtime.
    ///
    /// # Errors
    /// The request has failed, or has taken too long.
    pub fn run_once<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let result = runtime.block_on(async { tokio::time::timeout(limit, request).await });
        // A thread that hangs on a share cannot be joined.
        runtime.shutdown_background();
        result.map_err(|_| io::Error::other(format!("no answer within {limit:?}")))?
    }
}
