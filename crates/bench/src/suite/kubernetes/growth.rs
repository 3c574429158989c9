//! Decides whether memory and disk use have settled.
//!
//! Both rise and fall with each fault, so only whole passes are compared. The first third of a run is its warm-up.

use crate::results::RoundOutcome;

/// A trend up to this counts as noise.
const TREND_MAX: f64 = 1.05;

/// Returns the mean of the last third of the passes, relative to the third before it. Needs three passes.
pub(super) fn trend(points: &[(f64, f64)], passes: u32, pass_seconds: f64) -> Option<f64> {
    let third = passes / 3;
    let mean_from = |pass: u32| {
        let seconds = f64::from(pass) * pass_seconds..f64::from(pass + third) * pass_seconds;
        let within = points.iter().filter(|it| seconds.contains(&it.0));
        let values: Vec<f64> = within.map(|it| it.1).collect();
        (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
    };
    Some(mean_from(passes - third)? / mean_from(passes - 2 * third)?)
}

/// Names the trends that are too high, if there are any.
pub(super) fn describe_growth(outcome: &RoundOutcome) -> Option<String> {
    let growing: Vec<String> = outcome
        .figures
        .iter()
        .filter(|(name, ratio)| name.ends_with("_trend") && **ratio > TREND_MAX)
        .map(|(name, ratio)| format!("{name} is {ratio:.3}, above {TREND_MAX}"))
        .collect();
    (!growing.is_empty()).then(|| format!("usage has not settled: {}", growing.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::{describe_growth, trend};
    use crate::results::RoundOutcome;

    fn grows(passes: u32, usage: fn(f64) -> f64) -> Option<bool> {
        let seconds = (0..passes * 100).map(f64::from);
        let points: Vec<_> = seconds.map(|at| (at, usage(at))).collect();
        let ratio = trend(&points, passes, 100.0)?;
        let outcome = RoundOutcome::default().with_figure("disk_trend", ratio);
        Some(describe_growth(&outcome).is_some())
    }

    #[test]
    fn leak_counts_as_growth_but_warm_up_and_faults_do_not() {
        assert_eq!(grows(6, |at| 2000.0 + at), Some(true));
        assert_eq!(grows(6, |at| at.min(200.0)), Some(false));
        assert_eq!(grows(4, |at| at % 100.0), Some(false));
        assert_eq!(grows(2, |at| at), None);
    }
}
