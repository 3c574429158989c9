//! The commands that use Kvorum's Insight service, and their fallbacks for servers without it.

mod du;
mod du_objects;
mod history;
mod members;
mod times;
mod top;

pub(crate) use du::du;
pub(crate) use history::{find_in_versions, history, with_author_flag};
pub(super) use times::revision_at;
pub(crate) use top::top;

/// Kvorum hides its v2 data under this prefix, but official members of a mixed cluster list it.
const RESERVED_PREFIX: &[u8] = &[0xff; 16];

fn u32_flag(line: &kvorum_cli::ParsedArgs, name: &str) -> u32 {
    line.uint_flag(name).try_into().unwrap_or(u32::MAX)
}

/// The value of `--limit`, where 0 means all.
fn row_limit(line: &kvorum_cli::ParsedArgs) -> usize {
    match u32_flag(line, "limit") {
        0 => usize::MAX,
        limit => limit as usize,
    }
}
