//! `export` and `import`, which move keys as JSON lines. `line` has the format.

mod export;
mod import;
mod line;

pub(super) use export::export;
pub(super) use import::import;
