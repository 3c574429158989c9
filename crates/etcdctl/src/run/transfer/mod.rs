//! `export` and `import`, which move keys as JSON lines. `line` has the format.

mod export;
mod import;
mod input;
mod line;
mod output;

pub(crate) use export::export;
pub(crate) use import::import;
