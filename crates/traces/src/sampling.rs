//! Decides which calls are traced: the caller's `traceparent` if it has one, else the sampling rate.
//!
//! Source: W3C Trace Context, section 3.

use kvorum_transport::Metadata;

use crate::otlp::OtlpSpan;

/// Longest `tracestate` that is passed on.
const TRACE_STATE_BYTES_MAX: usize = 512;

/// Returns a span that has only the call's trace context, or `None`, without allocating, if it is not sampled.
pub(crate) fn context_if_sampled(
    metadata: &Metadata,
    samples_per_million: u64,
) -> Option<OtlpSpan> {
    let Some((trace, parent, is_sampled)) =
        metadata.get_str("traceparent").and_then(parse_traceparent)
    else {
        return (fastrand::u64(..1_000_000) < samples_per_million).then(|| OtlpSpan {
            trace_id: fastrand::u128(1..).to_be_bytes().into(),
            ..OtlpSpan::default()
        });
    };
    let state = metadata
        .get_str("tracestate")
        .filter(|state| state.len() <= TRACE_STATE_BYTES_MAX);
    is_sampled.then(|| OtlpSpan {
        trace_id: trace.to_be_bytes().into(),
        parent_id: parent.to_be_bytes().into(),
        trace_state: state.unwrap_or_default().to_owned(),
        ..OtlpSpan::default()
    })
}

/// Returns the trace id, parent id and sampled flag of a valid `traceparent`.
pub(crate) fn parse_traceparent(header: &str) -> Option<(u128, u64, bool)> {
    let mut fields = header.split('-');
    let mut hex = |digits: usize| {
        let field = fields.next().filter(|field| field.len() == digits)?;
        let is_hex = field
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        u128::from_str_radix(field, 16).ok().filter(|_| is_hex)
    };
    let (version, trace, parent, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    // Later versions of the `traceparent` format may append fields.
    let has_valid_end = version > 0 || fields.next().is_none();
    (version != 0xff && trace != 0 && parent != 0 && has_valid_end).then_some((
        trace,
        parent as u64,
        flags & 1 == 1,
    ))
}

#[cfg(test)]
mod tests {
    use super::{Metadata, context_if_sampled, parse_traceparent};

    const IDS: &str = "000000000000000000000000000000ab-0000000000000002";

    #[test]
    fn invalid_traceparent_headers_are_ignored() {
        assert_eq!(
            parse_traceparent(&format!("00-{IDS}-01")),
            Some((0xab, 2, true))
        );
        assert_eq!(
            parse_traceparent(&format!("01-{IDS}-02-more")),
            Some((0xab, 2, false))
        );
        let valid = format!("00-{IDS}-01");
        for (old, new) in [
            ("00-", "ff-"),
            ("ab", "AB"),
            ("ab", "00"),
            ("2", "0"),
            ("ab", "a"),
            ("-01", "-+1"),
            ("-01", "-01-more"),
            ("-01", ""),
        ] {
            assert_eq!(
                parse_traceparent(&valid.replace(old, new)),
                None,
                "{old} to {new}"
            );
        }
    }

    #[test]
    fn traceparent_overrides_the_sampling_rate() {
        fastrand::seed(1);
        let sampled = |parent: &str, rate| {
            let metadata = Metadata::from_pairs(&[("traceparent", parent)]);
            (0..10_000)
                .filter_map(|_| context_if_sampled(&metadata, rate))
                .count()
        };
        assert_eq!(sampled(&format!("00-{IDS}-01"), 0), 10_000);
        assert_eq!(sampled(&format!("00-{IDS}-00"), 1_000_000), 0);
        assert_eq!(sampled("", 0), 0);
        assert_eq!(sampled("", 1_000_000), 10_000);
        assert!((800..1200).contains(&sampled("", 100_000)));
    }
}
