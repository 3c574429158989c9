//! Logs the progress of long conversions. The core has no clock, so the lines follow the bytes.

/// A second or two of importing small records, which is the slowest step.
const BYTES_PER_LINE: u64 = 128 << 20;

/// Adds `bytes` to `done`, and logs the sum when a line is due. Returns whether it was.
pub(crate) fn log_progress(step: &str, done: &mut u64, bytes: usize) -> bool {
    let is_due = *done % BYTES_PER_LINE + bytes as u64 >= BYTES_PER_LINE;
    *done += bytes as u64;
    if is_due {
        tracing::info!(done_bytes = *done, "{step}");
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::log_progress;

    #[test]
    fn progress_is_logged_once_per_interval() {
        let mut done = 0;
        let logged =
            [0, 127, 1, 1, 300, 1].map(|mib: usize| log_progress("", &mut done, mib << 20));
        assert_eq!(logged, [false, false, true, false, true, false]);
    }
}
