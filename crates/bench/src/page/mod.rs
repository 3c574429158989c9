//! Renders reports from the raw results alone, so that they can be regenerated.

mod chart;
mod charts;
mod table;

pub(crate) use charts::all as charts;
pub(crate) use table::{results as markdown, run};

#[cfg(test)]
mod tests;
