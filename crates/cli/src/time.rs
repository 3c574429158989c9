//! Reads a time as people type it, or copy it from a log.

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveTime, TimeDelta, TimeZone};

const EXPECTED: &str =
    r#"expected a time such as "2027-01-10 11:58", "2027-01-10T11:58:30Z", "11:58" or "10m ago""#;

/// Parses a time. Without a zone, it is in the zone of `now`. Without a date, it is today.
///
/// # Errors
/// The time is malformed, ambiguous or later than `now`.
pub fn parse_time<Z: TimeZone>(
    text: &str,
    now: &DateTime<Z>,
) -> Result<DateTime<FixedOffset>, String> {
    let text = text
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .to_ascii_uppercase();
    let time = if let Some(span) = text.strip_suffix("AGO") {
        parse_span(span)
            .and_then(|span| now.fixed_offset().checked_sub_signed(span))
            .ok_or(EXPECTED)?
    } else if let Some(seconds) = text.strip_prefix('@') {
        DateTime::parse_from_str(seconds, "%s%.f").map_err(|_| EXPECTED)?
    } else if text == "NOW" {
        now.fixed_offset()
    } else {
        parse_calendar_time(&text, now)?
    };
    // Usually the zone is wrong, and the newest state would include the very mistake that is to be undone.
    if time > *now {
        return Err(format!(
            "{time} is in the future; check the date and the time zone"
        ));
    }
    Ok(time)
}

fn parse_calendar_time<Z: TimeZone>(
    text: &str,
    now: &DateTime<Z>,
) -> Result<DateTime<FixedOffset>, String> {
    // Only the year first: `01/10/2027` means different days in different countries.
    let has_year = text.bytes().take_while(u8::is_ascii_digit).count() == 4;
    let date = ["%Y-%m-%d", "%Y/%m/%d"]
        .iter()
        .find_map(|format| NaiveDate::parse_and_remainder(text, format).ok());
    let date = date.filter(|_| has_year);
    let rest = date.map_or(text, |(_, rest)| rest.trim_start_matches(['T', ' ']));
    let formats = ["%I:%M:%S %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];
    let (clock, zone) = match formats
        .iter()
        .find_map(|format| NaiveTime::parse_and_remainder(rest, format).ok())
    {
        Some(found) => found,
        // `2027-01-10-11:58` is meant as a time, not as midnight at that offset.
        None if date.is_some() && rest.contains(|it: char| it.is_ascii_digit()) => {
            return Err(format!("{rest:?} is not a time of day; {EXPECTED}"));
        }
        None if date.is_some() => (NaiveTime::MIN, rest),
        None => return Err(EXPECTED.into()),
    };
    let date = date.map(|(date, _)| date);
    match zone.trim() {
        "" => in_zone(date, clock, now),
        zone => match parse_zone(zone) {
            Some(offset) => in_zone(date, clock, &now.with_timezone(&offset)),
            None => Err(format!(
                "{zone:?} is not a time of day, UTC, or an offset such as +01:00"
            )),
        },
    }
}

fn in_zone<Z: TimeZone>(
    date: Option<NaiveDate>,
    clock: NaiveTime,
    now: &DateTime<Z>,
) -> Result<DateTime<FixedOffset>, String> {
    let local = date.unwrap_or(now.date_naive()).and_time(clock);
    let time = now.timezone().from_local_datetime(&local).single();
    Ok(time
        .ok_or("the clocks were changed at that time; add an offset such as +01:00")?
        .fixed_offset())
}

/// Names such as CST are ambiguous, so they are accepted only after an offset, where Go prints them.
fn parse_zone(zone: &str) -> Option<FixedOffset> {
    let offset = zone
        .trim_start_matches("UTC")
        .trim_start_matches("GMT")
        .trim();
    if matches!(offset, "" | "Z") {
        return FixedOffset::east_opt(0);
    }
    let (offset, name) = offset.split_at(
        offset
            .trim_end_matches(|it: char| it.is_ascii_alphabetic())
            .len(),
    );
    let (hours, minutes) = offset.trim().split_once(':').unzip();
    // `1:30 +01:00 PM` must not lose its PM, nor `+1:2` become `+12`.
    if matches!(name, "AM" | "PM")
        || hours.is_some_and(|it| it.len() < 2)
        || minutes.is_some_and(|it| it.len() != 2)
    {
        return None;
    }
    let offset = offset.trim().replace(':', "");
    match offset.split_at_checked(1)? {
        (sign, hours) if matches!(hours.len(), 1 | 2) => {
            format!("{sign}{hours:0>2}00").parse().ok()
        }
        (sign, both) if matches!(both.len(), 3 | 4) => format!("{sign}{both:0>4}").parse().ok(),
        _ => None,
    }
}

/// Reads `1H30M` or `2 DAYS`.
fn parse_span(text: &str) -> Option<TimeDelta> {
    let (mut rest, mut seconds) = (text, 0.0);
    loop {
        let (number, after) = rest.split_at(rest.find(char::is_alphabetic)?);
        let (unit, after) = after.split_at(after.find(char::is_numeric).unwrap_or(after.len()));
        let unit = match unit.trim() {
            "MS" => 0.001,
            "S" | "SEC" | "SECS" | "SECOND" | "SECONDS" => 1.0,
            "M" | "MIN" | "MINS" | "MINUTE" | "MINUTES" => 60.0,
            "H" | "HR" | "HRS" | "HOUR" | "HOURS" => 3_600.0,
            "D" | "DAY" | "DAYS" => 86_400.0,
            "W" | "WEEK" | "WEEKS" => 604_800.0,
            _ => return None,
        };
        seconds += number.trim().parse::<f64>().ok()? * unit;
        if after.is_empty() {
            return TimeDelta::try_milliseconds((seconds * 1e3) as i64);
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, String> {
        let now = DateTime::parse_from_rfc3339("2027-01-10T15:00:00+01:00").unwrap();
        parse_time(text, &now).map(|time| time.to_utc().format("%d %T%.f").to_string())
    }

    #[test]
    fn times_parse_as_people_type_them() {
        for (text, utc) in [
            ("2027-01-10 11:58", "10 10:58:00"),
            (" 2027/1/9\u{a0} 9:05:07\r\n", "09 08:05:07"),
            ("2027-01-10t11:58:30.250z", "10 11:58:30.250"),
            ("2027-01-10 11:58 UTC", "10 11:58:00"),
            ("2027-01-10 11:58+05:30", "10 06:28:00"),
            ("2027-01-10 01:58:00 -0800 PST", "10 09:58:00"),
            ("2027-01-10 11:58 GMT+2", "10 09:58:00"),
            ("2027-01-10", "09 23:00:00"),
            ("2027-01-10 UTC", "10 00:00:00"),
            ("11:58", "10 10:58:00"),
            ("1:30 pm", "10 12:30:00"),
            ("10m ago", "10 13:50:00"),
            ("1h30m ago", "10 12:30:00"),
            ("1.5 days 1 second ago", "09 01:59:59"),
            ("@86401", "02 00:00:01"),
            ("now", "10 14:00:00"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(utc), "{text}");
        }
    }

    #[test]
    fn doubtful_times_are_refused_with_the_reason() {
        for (text, reason) in [
            ("", "expected a time"),
            ("ago", "expected a time"),
            ("10m", "expected a time"),
            ("01/10/27 11:58", "expected a time"),
            ("2027-02-30 11:58", "expected a time"),
            ("99999999999999999999 days ago", "expected a time"),
            ("2027-01-10 25:00", "not a time of day"),
            ("2027-01-10 11:58:61", "not a time of day"),
            ("2027-01-10-11:58", "not a time of day"),
            ("2027-01-10-1158", "not a time of day"),
            ("2027-01-10-11", "not a time of day"),
            ("2027-01-10 UTC-11:58", "not a time of day"),
            ("2027-01-10 1:30 +01:00 pm", "or an offset"),
            ("2027-01-10 11:58 +1:2", "or an offset"),
            ("2027-01-10 11:58 +:12", "or an offset"),
            ("2027-01-10 11:58 CST", "\"CST\""),
            ("2027-01-10 14:30Z", "in the future"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
