//! Formats error chains for the log.

use std::error::Error;

/// Formats an error followed by its sources, skipping any that the message already includes.
pub fn with_causes(error: &dyn Error) -> String {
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

    use super::with_causes;

    #[derive(Debug, thiserror::Error)]
    #[error("open x: {source}")]
    struct Repeats {
        source: io::Error,
    }

    #[test]
    fn causes_are_told_once() {
        let cause = || io::Error::from(io::ErrorKind::NotFound);
        let repeated = anyhow::Error::from(Repeats { source: cause() });
        assert_eq!(with_causes(&*repeated), "open x: entity not found");
        let outer = Err::<(), _>(repeated).context("no start").unwrap_err();
        assert_eq!(with_causes(&*outer), "no start: open x: entity not found");
    }
}
