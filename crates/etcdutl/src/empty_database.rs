//! A database file without data. Restoring it creates a new cluster offline.

use kvorum_storage::bolt::{BoltWriteError, BoltWriter, LayoutPlanner, schema};

/// Returns the smallest file that `snapshot restore --skip-hash-check` accepts.
#[must_use]
pub fn empty_database() -> Vec<u8> {
    encode_buckets(&[schema::KEY, schema::META])
        .expect("the names ascend, and the output is memory")
}

fn encode_buckets(names: &[&[u8]]) -> Result<Vec<u8>, BoltWriteError> {
    let mut planner = LayoutPlanner::new();
    for name in names {
        planner.begin_bucket(name)?;
    }
    let mut writer = BoltWriter::new(Vec::new(), planner.finish()?)?;
    for name in names {
        writer.begin_bucket(name)?;
    }
    writer.finish()
}
