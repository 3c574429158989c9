//! Reads a time as people type it, or copy it from a log.

use chrono::{
    DateTime, Datelike as _, FixedOffset, Month, NaiveDate, NaiveTime, TimeDelta, TimeZone, Weekday,
};

const EXPECTED: &str =
    r#"expected a time such as "2027-01-10 11:58", "2027-01-10T11:58:30Z", "11:58" or "10m ago""#;

/// The names that `date` prints, with their offsets in minutes. Other zones are printed as numbers.
#[rustfmt::skip]
const ZONES: [(&str, &[i32]); 26] = [
    ("WET", &[0]), ("CET WEST WAT BST", &[60]), ("CEST EET CAT SAST", &[120]), ("EEST MSK EAT IDT", &[180]),
    ("PKT", &[300]), ("WIB", &[420]), ("HKT AWST WITA", &[480]), ("JST KST WIT", &[540]), ("ACST", &[570]),
    ("AEST", &[600]), ("ACDT", &[630]), ("AEDT", &[660]), ("NZST", &[720]), ("NZDT", &[780]),
    ("NDT", &[-150]), ("NST", &[-210]), ("ADT", &[-180]), ("AST EDT", &[-240]), ("EST", &[-300]), ("MDT", &[-360]),
    ("MST PDT", &[-420]), ("HST", &[-600]),
    ("CST", &[-360, -300, 480]), ("CDT", &[-300, -240]), ("PST", &[-480, 480]), ("IST", &[60, 120, 330]),
];

/// Parses a time. Without a zone, it is in the zone of `now`. Without a date, it is today.
///
/// # Errors
/// The time is malformed, ambiguous or later than `now`.
pub fn parse_time<Z: TimeZone>(
    text: &str,
    now: &DateTime<Z>,
) -> Result<DateTime<FixedOffset>, String> {
    let time = parse_any_time(text, now)?;
    // Usually the zone is wrong, and the newest state would include the very mistake that is to be undone.
    if time > *now {
        return Err(format!(
            "{time} is in the future; check the date and the time zone"
        ));
    }
    Ok(time)
}

/// Like [`parse_time`], but also for the future.
///
/// # Errors
/// The time is malformed or ambiguous.
pub fn parse_any_time<Z: TimeZone>(
    text: &str,
    now: &DateTime<Z>,
) -> Result<DateTime<FixedOffset>, String> {
    let text = text
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .to_ascii_uppercase();
    let text = (rewrite_output_of_date(&text))
        .or_else(|| rewrite_journal_stamp(&text, now.date_naive()))
        .unwrap_or(text);
    let text = match text.strip_prefix("YESTERDAY") {
        Some("") => "1D AGO".to_owned(),
        Some(clock) => format!("{}{clock}", now.date_naive().pred_opt().ok_or(EXPECTED)?),
        None => text,
    };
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
    Ok(time)
}

/// Turns `SUN JAN 10 11:58:30 AM CET 2027` and `SUN, 10 JAN 2027 11:58:30 +0100` into a form with the year first.
fn rewrite_output_of_date(text: &str) -> Option<String> {
    let mut words: Vec<_> = text.split([' ', ',']).filter(|it| !it.is_empty()).collect();
    let weekday: Weekday = words.first()?.parse().ok()?;
    words.remove(0);
    let mut take = |read: &dyn Fn(&str) -> Option<u32>| {
        let (at, number) = (0..words.len()).find_map(|at| Some((at, read(words[at])?)))?;
        words.remove(at);
        Some(number)
    };
    let digits = |it: &str| it.parse().ok().filter(|_| !it.starts_with('+'));
    let month = take(&|it| Some(it.parse::<Month>().ok()?.number_from_month()))?;
    let day = take(&|it| digits(it).filter(|_| it.len() <= 2))?;
    let year = take(&|it| digits(it).filter(|_| it.len() == 4))?;
    let date = NaiveDate::from_ymd_opt(year as i32, month, day)?;
    (date.weekday() == weekday).then(|| format!("{date} {}", words.join(" ")))
}

/// Rewrites the stamps of `journalctl`: `JAN 10 11:58:30`, `SUN 2027-01-10 11:58:30 CET` and `1799582310.250000`.
fn rewrite_journal_stamp(text: &str, today: NaiveDate) -> Option<String> {
    let Some((first, rest)) = text.split_once(' ') else {
        // The seconds since the boot have fewer digits.
        let (seconds, _) = text.split_once('.')?;
        return (seconds.len() == 10 && seconds.parse::<u64>().is_ok()).then(|| format!("@{text}"));
    };
    if let Ok(weekday) = first.parse::<Weekday>() {
        let (date, _) = NaiveDate::parse_and_remainder(rest, "%Y-%m-%d").ok()?;
        return (date.weekday() == weekday).then(|| rest.to_owned());
    }
    let month = first.parse::<Month>().ok()?.number_from_month();
    let (day, clock) = rest.split_once(' ')?;
    let day = day.parse().ok()?;
    // The closest year, so that a stamp from a zone that is a day ahead is refused, instead of going back by a year.
    let years = today.year() - 1..=today.year() + 1;
    let dates = years.filter_map(|year| NaiveDate::from_ymd_opt(year, month, day));
    let date = dates.min_by_key(|date| (*date - today).abs())?;
    Some(format!("{date} {clock}"))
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
    // `date -Ins` writes a decimal comma.
    let rest = &*rest.replacen(',', ".", 1);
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
        zone => {
            match parse_zone(zone).or_else(|| find_zone(zone, in_zone(date, clock, now).ok())) {
                Some(offset) => in_zone(date, clock, &now.with_timezone(&offset)),
                None => Err(format!(
                    "{zone:?} is not a time of day, UTC, or an offset such as +01:00"
                )),
            }
        }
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

/// Looks up the name of a zone. One with several meanings, such as CST, must be that of the `local` time.
fn find_zone(name: &str, local: Option<DateTime<FixedOffset>>) -> Option<FixedOffset> {
    let (_, meanings) = ZONES
        .iter()
        .find(|(names, _)| names.split(' ').any(|it| it == name))?;
    let mut offsets = meanings
        .iter()
        .filter_map(|minutes| FixedOffset::east_opt(minutes * 60));
    offsets.find(|it| meanings.len() == 1 || local.is_some_and(|local| local.offset() == it))
}

/// Reads an offset. Go prints a name after it.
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
            ("Sun Jan 10 11:58:30 UTC 2027", "10 11:58:30"),
            ("Sat Jan  9 01:58:30 PM CET 2027", "09 12:58:30"),
            ("Sun 10 Jan 2027 11:58:30 AM IST", "10 10:58:30"),
            ("Sun Jan 10 11:58:30 +03 2027", "10 08:58:30"),
            ("Sun, 10 Jan 2027 11:58:30 +0100", "10 10:58:30"),
            ("2027-01-10T11:58:30,250000000+00:00", "10 11:58:30.250"),
            ("Jan 09 11:58:30", "09 10:58:30"),
            ("Jan  9 11:58:30.250000", "09 10:58:30.250"),
            ("Dec 31 23:59:59", "31 22:59:59"),
            ("Sun 2027-01-10 11:58:30 CET", "10 10:58:30"),
            ("Sun 2027-01-10 11:58:30.250000 UTC", "10 11:58:30.250"),
            ("2027-01-10T11:58:30+0100", "10 10:58:30"),
            ("1799582310.250000", "10 11:58:30.250"),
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
            ("Mon Jan 10 11:58:30 UTC 2027", "expected a time"),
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
            ("Mon 2027-01-10 11:58:30 CET", "expected a time"),
            ("86401.250000", "expected a time"),
            ("Jan 11 00:30:00", "in the future"),
            ("2027-01-10 14:30Z", "in the future"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
