//! Renders reports from the raw results alone, so that they can be regenerated.

mod chart;
mod charts;
mod features;
mod overload;
mod table;

pub(crate) use charts::all_charts as charts;
pub(crate) use table::{
    format_floor_table, format_run_summary, render_report as markdown, replace_results_section,
};

#[cfg(test)]
mod tests;
