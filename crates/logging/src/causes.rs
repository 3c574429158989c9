//! Formats error chains for the log.

use std::error::Error;

/// Formats an error followed by its sources, skipping any that the message already includes.
pub fn format_error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        next = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use anyhow::Context as _;

    use super::format_error_chain;

    #[derive(Debug, thiserror::Error)]
    #[error("open x: {source}")]
    struct ErrorIncludingSource {
        source: io::Error,
    }

    #[test]
    fn error_chain_prints_each_cause_once() {
        let cause = || io::Error::from(io::ErrorKind::NotFound);
        let repeated = anyhow::Error::from(ErrorIncludingSource { source: cause() });
        assert_eq!(format_error_chain(&*repeated), "open x: entity not found");
        let outer = Err::<(), _>(repeated).context("no start").unwrap_err();
        assert_eq!(
            format_error_chain(&*outer),
            "no start: open x: entity not found"
        );
    }
}
